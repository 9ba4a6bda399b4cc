//! Tests of the Debian package: its files, and whether the installed program works.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::{binary_under_test, workspace};
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::processes::Wrapper;
use ostrakon_harness::skipped;

/// All files with their modes, except the man pages and the manual.
const FILES: [&str; 27] = [
    "-rw-r--r-- ./usr/lib/udev/rules.d/61-ostrakon.rules",
    "drwx------ ./etc/ostrakon/",
    "-rw-r--r-- ./etc/needrestart/conf.d/ostrakon.conf",
    "-rwxr-xr-x ./usr/bin/ostrakon",
    "-rwxr-xr-x ./usr/bin/ostrakon-etcd",
    "-rw-r--r-- ./usr/lib/systemd/system/ostrakon-etcd@.service",
    "-rw-r--r-- ./usr/share/doc/ostrakon/README.md",
    "-rw-r--r-- ./usr/share/doc/ostrakon/CHANGELOG.md",
    "-rw-r--r-- ./usr/share/doc/ostrakon/examples/alerts.yml",
    "-rw-r--r-- ./usr/share/doc/ostrakon/examples/Containerfile",
    "-rw-r--r-- ./usr/share/doc/ostrakon/examples/ostrakon-etcd.yaml",
    "-rw-r--r-- ./usr/share/doc/ostrakon/examples/upstream-etcd.toml",
    "-rw-r--r-- ./usr/share/doc/ostrakon/examples/pg.toml",
    "-rw-r--r-- ./usr/share/doc/ostrakon/examples/samba.toml",
    "-rw-r--r-- ./usr/share/doc/ostrakon/examples/smb.conf",
    "-rw-r--r-- ./usr/lib/systemd/system/ostrakon-run@.service",
    "-rw-r--r-- ./usr/lib/systemd/system/ostrakon@.service",
    "-rw-r--r-- ./usr/share/bash-completion/completions/ostrakon",
    "-rw-r--r-- ./usr/share/doc/ostrakon/ARCHITECTURE.md",
    "-rw-r--r-- ./usr/share/doc/ostrakon/CONTRIBUTING.md",
    "-rw-r--r-- ./usr/share/doc/ostrakon/SECURITY.md",
    "-rw-r--r-- ./usr/share/doc/ostrakon/LICENSE-APACHE",
    "-rw-r--r-- ./usr/share/doc/ostrakon/LICENSE-MIT",
    "-rw-r--r-- ./usr/share/doc/ostrakon/THIRD-PARTY.gz",
    "-rw-r--r-- ./usr/share/fish/vendor_completions.d/ostrakon.fish",
    "-rw-r--r-- ./usr/share/man/man1/ostrakon.1.gz",
    "-rw-r--r-- ./usr/share/zsh/vendor-completions/_ostrakon",
];

fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The commands that `--help` names below this one, as in `kv-get`. Each must have a man page.
fn subcommands(fixture: &Fixture, above: &[&str]) -> Vec<String> {
    let help = fixture.expect(0, &[above, &["--help"]].concat()).0;
    help.split("\n\n")
        .filter_map(|section| section.split_once(":\n"))
        .filter(|(heading, _)| heading.to_lowercase().ends_with("commands"))
        .flat_map(|(_, list)| list.lines())
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !name.is_empty() && *name != "help")
        .map(|name| [above, &[name]].concat())
        .flat_map(|path| subcommands(fixture, &path).into_iter().chain([path.join("-")]))
        .collect()
}

fn package(dir: &Path) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../platform-linux/packaging/build-deb.sh");
    let program = binary_under_test().to_str().unwrap();
    // To compress a build with debug information takes a minute.
    let mut build = Command::new("sh");
    output_of(
        build
            .arg(script)
            .arg(dir)
            .arg(program)
            .env("DPKG_DEB_COMPRESSOR_TYPE", "none"),
    );
    let built = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut packages: Vec<_> = built
        .filter(|path| path.extension().is_some_and(|ext| ext == "deb"))
        .collect();
    assert_eq!(packages.len(), 1, "{packages:?}");
    packages.remove(0)
}

/// The units in the package, and the subcommands that they run.
const UNITS: [(&str, &str); 3] = [
    (
        "mount",
        include_str!("../../../../platform-linux/packaging/ostrakon@.service"),
    ),
    (
        "run",
        include_str!("../../../../platform-linux/packaging/ostrakon-run@.service"),
    ),
    (
        "etcd",
        include_str!("../../../../platform-linux/packaging/ostrakon-etcd@.service"),
    ),
];

#[test]
fn units_do_not_restart_on_usage_error() {
    let fixture = Fixture::formatted("1");
    for (verb, unit) in UNITS {
        let wrong = [verb, "IMAGE", "--server-addr", "nowhere"];
        let (_, error) = fixture.expect(2, &wrong);
        assert!(error.contains("nowhere"), "{error}");
        for line in ["Type=notify", "RestartPreventExitStatus=2"] {
            assert!(unit.lines().any(|found| found == line), "{verb}: {line}");
        }
    }
}

/// Highest accepted result of `systemd-analyze security`, times ten. A service without limits has
/// 100.
const EXPOSURE_MAX: &str = "--threshold=39";

#[test]
fn unit_meets_systemd_exposure_limit() {
    if Command::new("systemd-analyze").arg("--version").output().is_err() {
        return skipped::note("the bounds of the unit", "systemd-analyze is not installed");
    }
    let fixture = Fixture::empty();
    let dir = fixture.image().with_file_name("root");
    fixture.expect(0, &["generate", dir.to_str().unwrap()]);
    for name in ["ostrakon", "ostrakon-etcd"] {
        let unit = dir.join(format!("usr/lib/systemd/system/{name}@x.service"));
        fs::rename(unit.with_file_name(format!("{name}@.service")), &unit).unwrap();
        let mut validate = Command::new("systemd-analyze");
        validate.args(["security", "--no-pager", "--offline=true", EXPOSURE_MAX]);
        output_of(validate.arg(&unit));
    }
}

/// Any user can take a port from 1024 on before the service starts, and so keep the host from
/// voting.
#[test]
fn unit_can_bind_privileged_port() {
    if !rustix::process::geteuid().is_root() || Command::new("setpriv").arg("--version").output().is_err() {
        return skipped::note("the ports of the unit", "it takes root and setpriv");
    }
    let (_, unit) = UNITS[0];
    let granted = unit
        .lines()
        .find_map(|line| line.strip_prefix("CapabilityBoundingSet="));
    let granted = granted
        .unwrap()
        .replace("CAP_", "+")
        .replace(' ', ",")
        .to_lowercase();
    let fixture = Fixture::formatted("1");
    let ip = free_addr().parse::<SocketAddr>().unwrap().ip();
    let addr = SocketAddr::new(ip, 340).to_string();
    let mount = fixture.command(&[
        "mount",
        "IMAGE",
        "--json",
        "--server-addr",
        &addr,
        "--fence",
        "agent:true",
    ]);
    let mut bounded = Command::new("setpriv");
    bounded
        .args(["--bounding-set", &format!("-all,{granted}")])
        .wrap(&mount);
    let mut mount = Node::start(bounded);
    mount.wait("serving");
}

#[test]
fn units_have_no_ordering_cycle_with_cluster_share() {
    let packaging = workspace().join("platform-linux/packaging");
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
    for unit in ["ostrakon@", "ostrakon-run@", "ostrakon-etcd@"] {
        let text = fs::read_to_string(packaging.join(format!("{unit}.service"))).unwrap();
        write(
            &format!("{unit}.service"),
            &text.replace("/usr/bin/ostrakon", "/bin/true"),
        );
        // systemd orders a network filesystem before remote-fs.target.
        write(
            "mnt-share.mount",
            &format!(
                "[Unit]\nAfter={unit}a.service\n[Mount]\nWhat=//server/share\nWhere=/mnt/share\nType=cifs\n"
            ),
        );
        write(
            "boot.target",
            &format!("[Unit]\nWants=remote-fs.target mnt-share.mount {unit}a.service\n"),
        );
        let mut verify = Command::new("systemd-analyze");
        verify
            .args(["verify", "--man=no"])
            .arg(directory.path().join("boot.target"));
        let Ok(output) = verify.output() else {
            return skipped::note("the order of the units", "it takes systemd-analyze");
        };
        let report = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            output.status.success() && !report.contains("cycle"),
            "{unit}: {report}"
        );
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn debian_package_has_expected_contents() {
        for tool in ["dpkg-deb", "strip", "objdump", "gzip"] {
            if Command::new(tool).arg("--version").output().is_err() {
                return skipped::note("the Debian package", &format!("{tool} is not installed"));
            }
        }
        let fixture = Fixture::empty();
        let dir = fixture.image().with_file_name("debian");
        let package = package(&dir);
        let listed = output_of(Command::new("dpkg-deb").arg("--contents").arg(&package));
        let mut found: Vec<String> = listed
            .lines()
            .map(|line| {
                let words: Vec<_> = line.split_whitespace().collect();
                assert_eq!(words[1], "root/root", "{line}");
                format!("{} {}", words[0], words[words.len() - 1])
            })
            .filter(|entry| !entry.starts_with("drwxr-xr-x "))
            .collect();
        let pages = subcommands(&fixture, &[]);
        assert!(pages.len() > 5, "{pages:?}");
        let pages = pages
            .iter()
            .map(|name| format!("-rw-r--r-- ./usr/share/man/man1/ostrakon-{name}.1.gz"));
        let mut expected: Vec<String> = FILES.map(str::to_owned).into_iter().chain(pages).collect();
        let mut manual = Command::new("find");
        manual.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
        let manual = output_of(manual.args(["docs", "-name", "*.md", "-o", "-name", "*.svg"]));
        assert!(manual.contains("docs/firmware/porting.md"), "{manual}");
        let installed_as = |page| format!("-rw-r--r-- ./usr/share/doc/ostrakon/{page}");
        expected.extend(manual.lines().map(installed_as));
        found.sort();
        expected.sort();
        assert_eq!(found, expected);

        let installed = dir.join("installed");
        output_of(
            Command::new("dpkg-deb")
                .arg("--extract")
                .arg(&package)
                .arg(&installed),
        );
        let notices = installed.join("usr/share/doc/ostrakon/THIRD-PARTY.gz");
        let notices = output_of(
            Command::new("gzip")
                .args(["--decompress", "--stdout"])
                .arg(notices),
        );
        for words in [
            "== clap-",
            "== curve25519-dalek-",
            "Redistributions in binary form must reproduce",
        ] {
            assert!(notices.contains(words), "{words}");
        }
        let version = output_of(Command::new(installed.join("usr/bin/ostrakon")).arg("--version"));
        let field = |name: &str| output_of(Command::new("dpkg-deb").arg("--field").arg(&package).arg(name));
        assert_eq!(version, format!("ostrakon {}", field("Version")));
        let needs = field("Depends");
        assert!(needs.starts_with("libc6 (>= 2."), "{needs}");
        let script = output_of(Command::new("dpkg-deb").arg("--info").arg(&package).arg("prerm"));
        assert!(
            script.contains("systemctl stop 'ostrakon@*.service' 'ostrakon-run@*.service'"),
            "{script}"
        );
    }
}
