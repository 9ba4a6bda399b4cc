//! The test binaries, and the resources that each needs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use ostrakon_harness::cargo::{BINARY_VARIABLE, build_with_gateway, cargo, target_dir, workspace};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::{Wrapper, output, run};
use ostrakon_harness::skipped;
use serde_json::Value;

use super::{Extent, INCLUDE_IGNORED};

/// What a suite needs. The suites of one class run one after the other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Class {
    /// CPU only.
    Computing,
    /// CPU only, in virtual time, so that it passes at any priority.
    Simulating,
    /// Real processes, which mostly wait for timeouts.
    Plain,
    /// The same, in smaller suites.
    Light,
    /// Optimized builds of the C library, for several targets.
    Compiling,
    /// Block devices and filesystems.
    Root,
    /// The whole machine.
    Timed,
}

/// The suites that are not [`Class::Computing`], by name prefix.
const CLASSES: [(&str, Class); 21] = [
    ("core/c/sim:", Class::Simulating),
    ("tests/boards:", Class::Simulating),
    ("tests/mirror:", Class::Simulating),
    ("tests/model:", Class::Simulating),
    ("tests/simulator:", Class::Simulating),
    ("tests/store:", Class::Simulating),
    ("tests/clusters: plain", Class::Plain),
    ("tests/clusters: root", Class::Root),
    ("tests/clusters: timed", Class::Timed),
    ("platform-linux/programs/", Class::Light),
    ("platform-linux/shim:", Class::Light),
    ("tests/etcd: etcd", Class::Light),
    ("tests/harness", Class::Light),
    ("tests/own-service", Class::Light),
    ("tests/released", Class::Light),
    ("core: example", Class::Light),
    ("core/c: archive", Class::Compiling),
    ("core/c: package", Class::Compiling),
    ("core/c: pair", Class::Timed),
    ("core/c: settings", Class::Timed),
    ("core/c: two_controllers", Class::Timed),
];

/// In any suite, the tests in a module of this name belong to [`Class::Timed`].
const TIMED_MODULE: &str = "timed::";

/// In any suite, the tests in a module of this name run only with `--all`. They keep their class.
const SLOW_MODULE: &str = "slow::";

const SCALE_VARIABLE: &str = "OSTRAKON_SCALE";

/// The scale of each search without `--all`, unless the user sets one. A simulator scenario then runs three
/// seeds and two power cuts.
const QUICK_SCALE: &str = "0.25";

impl Class {
    fn of(name: &str) -> Self {
        let found = CLASSES.iter().find(|(start, _)| name.starts_with(start));
        found.map_or(Self::Computing, |&(_, class)| class)
    }

    /// Whether only `--all` runs it.
    fn needs_all(self) -> bool {
        matches!(self, Self::Compiling | Self::Root | Self::Timed)
    }

    /// How many tests run at once. `None` is one for each processor.
    fn threads(self) -> Option<usize> {
        match self {
            Self::Computing | Self::Simulating | Self::Compiling => None,
            Self::Plain => Some(6),
            Self::Light => Some(4),
            Self::Root => Some(3),
            Self::Timed => Some(1),
        }
    }
}

/// One test binary, or the part of it that belongs to one class.
#[derive(Clone)]
pub(super) struct Suite {
    /// The directory of its package, and its target.
    pub(super) name: String,
    pub(super) class: Class,
    /// The arguments of `cargo test` that select its program.
    pub(super) selector: String,
    /// The arguments of its program that select its tests.
    filter: Vec<&'static str>,
    folder: PathBuf,
    /// `None` for doctests, which only cargo can run.
    program: Option<PathBuf>,
}

/// Builds all tests. Returns the program `ostrakon` and the suites.
pub(super) fn build() -> Result<(PathBuf, Vec<Suite>)> {
    let mut command = cargo("test --workspace --no-run --message-format=json-render-diagnostics");
    let mut suites: Vec<Suite> = Vec::new();
    for line in output(command.stderr(Stdio::inherit()))?.lines() {
        let message: Value = serde_json::from_str(line).during("reading cargo's messages")?;
        let path = |field: &str| message[field].as_str().map(PathBuf::from);
        let (Some(program), Some(manifest)) = (path("executable"), path("manifest_path")) else {
            continue;
        };

        let target = message["target"]["name"].as_str().unwrap_or_default();
        if message["profile"]["test"] == true {
            let selector = match message["target"]["kind"][0].as_str() {
                Some(kind @ ("test" | "bin" | "example")) => format!("--{kind} {target}"),
                _ => "--lib".to_owned(),
            };
            let suite = Suite::new(&manifest, target, &selector, Some(program));

            // The parts are selected by name filters, so verify that each test is in exactly one part.
            let whole = suite.count()?;
            let mut in_parts: usize = 0;
            for part in suite.split() {
                let count = part.count()?;
                in_parts += count;
                part.check_ignored()?;
                if count > 0 {
                    suites.push(part);
                }
            }
            ensure(in_parts == whole, || {
                format!("the classes of {target} have {in_parts} tests, expected {whole}")
            })?;
        }
    }

    suites.sort_by(|one, other| one.name.cmp(&other.name));
    suites.push(Suite::new(
        &workspace().join("Cargo.toml"),
        "documentation",
        "--doc",
        None,
    ));
    // `cargo test` builds a package's programs only if it has integration tests, and theirs has none.
    Ok((build_with_gateway(false)?, suites))
}

impl Suite {
    fn new(manifest: &Path, target: &str, selector: &str, program: Option<PathBuf>) -> Self {
        let folder = manifest.with_file_name("");
        let name = match folder.strip_prefix(workspace()).unwrap_or(&folder) {
            package if package.as_os_str().is_empty() => target.to_owned(),
            package => format!("{}: {target}", package.display()),
        };
        Self {
            class: Class::of(&name),
            name,
            selector: selector.to_owned(),
            filter: Vec::new(),
            folder,
            program,
        }
    }

    /// Separates the tests of its `timed` modules from the others.
    fn split(self) -> [Self; 2] {
        let timed = Self {
            name: format!("{}, timed", self.name),
            class: Class::Timed,
            filter: vec![TIMED_MODULE],
            ..self.clone()
        };
        let filter = vec!["--skip", TIMED_MODULE];
        [Self { filter, ..self }, timed]
    }

    /// The part of this suite that `extent` runs, if any.
    pub(super) fn select(&self, extent: Extent) -> Option<Self> {
        match (extent, self.class) {
            (Extent::Quick, class) if class.needs_all() => None,
            (Extent::Merge, Class::Compiling) => None,
            (Extent::Quick | Extent::Merge, _) if self.program.is_some() => Some(Self {
                filter: [&self.filter[..], &["--skip", SLOW_MODULE]].concat(),
                ..self.clone()
            }),
            (Extent::Quick | Extent::Merge | Extent::All, _) => Some(self.clone()),
        }
    }

    /// The number of its tests that `selected`, a result of [`Self::select`], does not run.
    pub(super) fn count_left_out(&self, selected: Option<&Self>) -> Result<usize> {
        match selected {
            None => self.count(),
            // Listing the doctests would run rustdoc on every crate.
            Some(part) if part.filter == self.filter => Ok(0),
            Some(part) => Ok(self.count()? - part.count()?),
        }
    }

    /// Plain `cargo test` must omit the tests that need `--all`.
    fn check_ignored(&self) -> Result<()> {
        let all = output(self.command().arg("--list"))?;
        let ignored = output(self.command().args(["--list", "--ignored"]))?;
        let unmarked: Vec<&str> = all
            .lines()
            .filter(|line| (self.class.needs_all() || line.contains(SLOW_MODULE)) && !ignored.contains(line))
            .filter_map(|line| line.strip_suffix(": test"))
            .collect();

        ensure(unmarked.is_empty(), || {
            format!(
                "these tests of {} need #[ignore = \"reason\"]: {}",
                self.name,
                unmarked.join(", ")
            )
        })
    }

    fn command(&self) -> Command {
        let mut command = match &self.program {
            Some(program) => Command::new(program),
            None => cargo("test --workspace --doc --no-fail-fast --quiet --"),
        };
        command.args(&self.filter).current_dir(&self.folder);
        command
    }

    /// The number of its tests.
    fn count(&self) -> Result<usize> {
        let list = output(self.command().arg("--list"))?;
        Ok(list.lines().filter(|line| line.ends_with(": test")).count())
    }

    /// The file with the output of its last run.
    pub(super) fn log(&self) -> PathBuf {
        let name = self.name.replace(' ', "").replace(['/', ':', ','], "-");
        target_dir().join(format!("test-logs/{name}.log"))
    }

    /// Runs the tests. Returns stdout and stderr as one text.
    pub(super) fn run(&self, extent: Extent, binary: &Path, reasons: &Path) -> Result<(ExitStatus, String)> {
        let mut command = self.command();
        // The filter selects the tests, and those that lack root or a tool are counted as skipped.
        command.arg(INCLUDE_IGNORED);
        if extent != Extent::All && std::env::var_os(SCALE_VARIABLE).is_none() {
            command.env(SCALE_VARIABLE, QUICK_SCALE);
        }
        command.args(
            self.class
                .threads()
                .map(|count| format!("--test-threads={count}")),
        );
        command
            .env(BINARY_VARIABLE, binary)
            .env(skipped::FILE_VARIABLE, reasons);

        // A new mount namespace of another suite would copy these tests' mounts, and keep their
        // disks in use.
        if self.class == Class::Root && run("unshare", &["--mount", "true"]).is_ok() {
            let inner = std::mem::replace(&mut command, Command::new("unshare"));
            command.arg("--mount").wrap(&inner).current_dir(&self.folder);
        }

        // Not a pipe: a process that a failed test leaves behind would keep it open.
        let path = self.log();
        let log = fs::create_dir_all(path.with_file_name("")).and_then(|()| File::create(&path));
        let log = log.during(format!("making {}", path.display()))?;
        let end = || log.try_clone().during("sharing a file");
        command.stdin(Stdio::null()).stdout(end()?).stderr(end()?);

        let status = command.status().during(format!("running {command:?}"))?;
        let bytes = fs::read(&path).during("reading the output")?;
        Ok((status, String::from_utf8_lossy(&bytes).into_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suite_is_classified_by_package_and_target() {
        let class = |package: &str, target| {
            Suite::new(
                &workspace().join(package).join("Cargo.toml"),
                target,
                "--lib",
                None,
            )
            .class
        };
        assert_eq!(class("tests/clusters", "root"), Class::Root);
        assert_eq!(class("tests/clusters", "plain"), Class::Plain);
        assert_eq!(class("platform-linux/shim", "failover"), Class::Light);
        assert_eq!(
            class("platform-linux/programs/fence", "ostrakon_fence"),
            Class::Light
        );
        assert_eq!(class("tests/model", "rules"), Class::Simulating);
        assert_eq!(class("core", "ostrakon_core"), Class::Computing);
    }

    #[test]
    fn suite_split_covers_each_test_once() {
        let whole = Suite::new(
            &workspace().join("Cargo.toml"),
            "own",
            "--lib",
            std::env::current_exe().ok(),
        );
        let [others, timed] = whole.clone().split();
        assert_eq!((others.class, timed.class), (Class::Computing, Class::Timed));
        assert_eq!(
            (others.count().unwrap(), timed.count().unwrap()),
            (whole.count().unwrap(), 0)
        );
    }

    /// How many of this program's tests a run omits, if they are in `class`.
    fn left_out(extent: Extent, class: Class) -> usize {
        let manifest = workspace().join("Cargo.toml");
        let suite = Suite {
            class,
            ..Suite::new(&manifest, "own", "--lib", std::env::current_exe().ok())
        };
        suite.count_left_out(suite.select(extent).as_ref()).unwrap()
    }

    #[test]
    fn merge_omits_only_slow_tests_and_builds_of_packages() {
        let all = left_out(Extent::Quick, Class::Root);
        assert!(all > 1);
        assert_eq!(left_out(Extent::Quick, Class::Plain), 1);

        for (class, expected) in [
            (Class::Plain, 1),
            (Class::Root, 1),
            (Class::Timed, 1),
            (Class::Compiling, all),
        ] {
            assert_eq!(left_out(Extent::Merge, class), expected, "{class:?}");
        }
    }

    mod slow {
        use super::*;

        /// Also the fixture of the test above: the only one of this program in a `slow` module.
        #[test]
        #[ignore = "slow"]
        fn full_run_omits_no_test() {
            for (_, class) in CLASSES {
                assert_eq!(left_out(Extent::All, class), 0);
            }
        }
    }
}
