//! The C guide on the archives of `cargo xtask c-archives`, outside the checkout and without Rust.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use ostrakon_harness::cargo::{cargo, target_dir, workspace};
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::processes::{output, succeed};
use ostrakon_harness::wait::retry;

const CORTEX_M4: &str = "thumbv7em-none-eabi";
const CORTEX_M4F: &str = "thumbv7em-none-eabihf";

const TEST_CPU_TIME_MAX_S: u32 = 60;
/// How much larger an elector may be than one that is built from source.
const GROWTH_PERCENT_MAX: u64 = 5;

pub(crate) fn check() -> Result<()> {
    let archives = output(cargo("xtask c-archives").stderr(Stdio::inherit()))?;
    let dir = tempfile::tempdir().during("creating a directory")?;

    let mut has_tried_cortex_m4 = false;
    for archive in archives.lines().filter(|line| line.ends_with(".tar.gz")) {
        let root = unpack(Path::new(archive), dir.path())?;
        let target = sh(&root, "pkg-config --variable=rust_target ostrakon")?;
        match target.as_str() {
            "" => try_host(&root),
            CORTEX_M4 => try_cortex_m4(&root),
            CORTEX_M4F => check_float_abi(&root, "hard", "soft"),
            _ => Ok(()),
        }
        .during(archive)?;
        has_tried_cortex_m4 |= target == CORTEX_M4;
        println!("{archive}: ok");
    }

    ensure(has_tried_cortex_m4, || {
        format!("{CORTEX_M4} is not installed (rustup target add {CORTEX_M4})")
    })
}

/// A shell in an unpacked archive. Its PATH has no directory with Rust's tools.
fn shell(root: &Path, script: &str) -> Command {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has_rust = |dir: &PathBuf| dir.join("cargo").exists() || dir.join("rustc").exists();
    let path = std::env::split_paths(&path).filter(|dir| !has_rust(dir));

    let mut command = Command::new("/bin/sh");
    command.current_dir(root).args(["-ec", script]).env_clear();
    command.env("PATH", std::env::join_paths(path).unwrap_or_default());
    command.env("PKG_CONFIG_PATH", root.join("lib/pkgconfig"));
    command
}

fn sh(root: &Path, script: &str) -> Result<String> {
    output(&mut shell(root, script))
}

/// The first block of shell commands in this page of the archive's manual that has these words.
fn from_manual(root: &Path, page: &str, words: &str) -> Result<String> {
    let text = fs::read_to_string(root.join(page)).during(page)?;
    let mut blocks = text.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    let block = blocks.find(|block| block.contains(words));
    block
        .map(str::to_owned)
        .ok_or_else(|| Failure::new(format!("{page} has no command with {words}")))
}

/// Returns the archive's root, after a check of what each archive has.
fn unpack(archive: &Path, dir: &Path) -> Result<PathBuf> {
    succeed(Command::new("tar").arg("-xf").arg(archive).current_dir(dir))?;
    let name = archive.file_name().unwrap_or_default().to_string_lossy();
    let root = dir.join(name.trim_end_matches(".tar.gz"));

    sh(
        &root,
        "test -s LICENSE-MIT; test -s LICENSE-APACHE; grep -q '^== curve25519-dalek' THIRD-PARTY
         pkg-config --exists ostrakon ostrakon-store
         readelf -sW lib/libostrakon_c.a | grep -q ' ostrakon_kit_run$'
         readelf -sW lib/libostrakon_c_store.a | grep -q ' ostrakon_kv_put$'",
    )?;
    Ok(root)
}

fn try_host(root: &Path) -> Result<()> {
    // A limit on CPU time does not depend on the machine's load.
    let commands = from_manual(root, "docs/firmware/testing.md", "ctest")?;
    let report = sh(root, &format!("ulimit -t {TEST_CPU_TIME_MAX_S}\n{commands}"))?;
    ensure(report.contains("0 tests failed out of 1"), || {
        format!("expected one passed test, found:\n{report}")
    })?;

    sh(
        root,
        &from_manual(root, "docs/firmware/testing.md", "pkg-config")?,
    )?;
    sh(
        root,
        "cmake -S examples/settings -B settings; cmake --build settings",
    )?;

    // CI cuts the power only once for these.
    let tests = workspace().join("core/c/sim/tests/sim");
    for file in ["store.c", "pin_board.c"] {
        fs::copy(tests.join(file), root.join(file)).during(file)?;
        let flags = "-DBUS=I2C $(pkg-config --cflags --libs ostrakon-sim)";
        sh(
            root,
            &format!("cc {file} {flags} -o test.so; bin/ostrakon-sim test.so --write-cache --runs 3"),
        )?;
    }
    Ok(())
}

fn try_cortex_m4(root: &Path) -> Result<()> {
    check_float_abi(root, "soft", "hard")?;
    sh(root, "make -C examples/guide")?;
    sh(
        root,
        "cmake -S examples/settings -B settings --toolchain $PWD/examples/pair/cortex-m4.cmake; cmake --build settings",
    )?;

    sh(root, &from_manual(root, "docs/firmware/c.md", "mkfifo")?)?;
    check_size(root)?;
    fail_over(root)
}

/// Links the guide's program beside newlib and libgcc, which must work only with the right ABI.
fn check_float_abi(root: &Path, right: &str, wrong: &str) -> Result<()> {
    let link = |abi: &str| {
        format!(
            "cd examples; arm-none-eabi-gcc -mcpu=cortex-m4 -mfloat-abi={abi} guide/elector.c guide/hal_qemu.c \
             pair/board.c pair/console.c $(pkg-config --cflags --libs ostrakon) -nostartfiles -Tpair/board.ld \
             -u memmove -u memcmp -u __aeabi_uldivmod -Wl,--gc-sections,--fatal-warnings 2>&1"
        )
    };
    sh(root, &link(right))?;

    let errors = sh(root, &(link(wrong) + " || true"))?;
    ensure(errors.contains("uses VFP register arguments"), || {
        format!("expected the linker to refuse the {wrong} float ABI, found:\n{errors}")
    })
}

fn check_size(root: &Path) -> Result<()> {
    let mut configure = Command::new("cmake");
    configure
        .current_dir(root)
        .arg(workspace().join("core/c/examples/pair"));
    configure.args(["-B", "from-source", "-DCMAKE_TOOLCHAIN_FILE=cortex-m4.cmake"]);
    let cargo_dir = workspace().join(target_dir());
    output(configure.arg(format!("-DOSTRAKON_CARGO_TARGET_DIR={}", cargo_dir.display())))?;
    output(
        Command::new("cmake")
            .args(["--build", "from-source"])
            .current_dir(root),
    )?;

    let flash_bytes = |build: &str| -> Result<u64> {
        let script = format!("arm-none-eabi-size {build}/guide.elf | awk 'NR == 2 {{ print $1 + $2 }}'");
        sh(root, &script)?.parse().during("reading a size")
    };
    let (linked, built) = (flash_bytes("pair")?, flash_bytes("from-source")?);
    println!("the guide's elector has {linked} bytes from the archive, and {built} from source");
    ensure(linked * 100 <= built * (100 + GROWTH_PERCENT_MAX), || {
        format!("expected at most {GROWTH_PERCENT_MAX} % more from the archive")
    })
}

/// QEMU, which is killed when this is dropped.
struct Board {
    process: Child,
    console: PathBuf,
}

impl Board {
    fn power_on(root: &Path, slot: &str) -> Result<Self> {
        let console = root.join(format!("{slot}.log"));
        let qemu = from_manual(root, "docs/firmware/c.md", "qemu-system-arm")?;
        let mut command = shell(root, &format!("cd pair; SLOT={slot}; exec {qemu}"));
        command.stdin(Stdio::piped()).stderr(Stdio::null());
        command.stdout(File::create(&console).during("creating a log")?);

        let process = command.spawn().during("starting QEMU")?;
        Ok(Self { process, console })
    }

    fn console(&self) -> Result<String> {
        fs::read_to_string(&self.console).during("reading the console")
    }

    fn wait_for(&self, start: &str) -> Result<()> {
        retry(&format!("the line `{start}`"), || {
            let text = self.console()?;
            ensure(text.lines().any(|line| line.starts_with(start)), || text.clone())
        })
    }
}

impl Drop for Board {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn fail_over(root: &Path) -> Result<()> {
    let first = Board::power_on(root, "A")?;
    first.wait_for("active")?;
    let mut second = Board::power_on(root, "B")?;
    second.wait_for("event: ")?;

    drop(first);
    second.wait_for("type y when you have switched off A")?;
    let console = second.console()?;
    ensure(!console.lines().any(|line| line == "active"), || {
        format!("the standby is active before its fence:\n{console}")
    })?;

    let keyboard = second
        .process
        .stdin
        .as_mut()
        .ok_or_else(|| Failure::new("no console"))?;
    keyboard.write_all(b"y").during("typing")?;
    second.wait_for("active")
}
