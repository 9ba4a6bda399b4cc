//! Builds `libostrakon_c.a`. CMake runs this program, and so do builds without CMake.
//!
//! Cargo's static library also exports Rust's `memcpy`, `sqrt`, `__aeabi_dmul` and hundreds more, which
//! would override those of the C program. So this tool partially links the library into one object, and
//! localizes every symbol without the `ostrakon_` prefix.
//!
//! It uses only `std`, so that `rustc` alone can build it.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, io};

const USAGE: &str = "\
usage: archive [--target TARGET] [--features LIST] [--target-dir DIR] OUTPUT

Builds the static library of ostrakon-c as the file OUTPUT. Run it in the checkout, or in the crate.

  --target      the Rust target, such as thumbv7em-none-eabi. The default is the host
  --features    any of kit, store, durable and platform-checksum, separated by commas
  --target-dir  cargo's build directory. The default is CARGO_TARGET_DIR, or target

The variables CARGO, RUSTC, OSTRAKON_LD and OSTRAKON_OBJCOPY override rustup's tools.";

const CARGO_SETTINGS: &str = include_str!("../cmake/firmware.toml");

type Outcome<T = ()> = Result<T, String>;

struct Options {
    target: Option<String>,
    features: String,
    target_dir: PathBuf,
    output: PathBuf,
}

fn main() -> ExitCode {
    let Some(options) = read_options(env::args_os().skip(1)) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    match build(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn read_options(mut args: impl Iterator<Item = OsString>) -> Option<Options> {
    let mut target = None;
    let mut features = "panic-handler".to_owned();
    let mut output = None;
    let mut target_dir = env_or("CARGO_TARGET_DIR", "target");

    while let Some(word) = args.next() {
        match word.to_str() {
            Some("--target") => target = Some(args.next()?.into_string().ok()?),
            Some("--features") => features = features + "," + args.next()?.to_str()?,
            Some("--target-dir") => target_dir = args.next()?.into(),
            Some(word) if word.starts_with('-') => return None,
            _ => {
                if output.is_some() {
                    return None;
                }
                output = Some(word.into());
            }
        }
    }

    Some(Options {
        target,
        features,
        target_dir,
        output: output?,
    })
}

fn env_or(name: &str, default: impl Into<PathBuf>) -> PathBuf {
    let value = env::var_os(name).filter(|value| !value.is_empty());
    value.map_or_else(|| default.into(), PathBuf::from)
}

fn build(options: &Options) -> Outcome {
    let target = options.target.as_deref();
    let target_options: Vec<_> = target
        .into_iter()
        .flat_map(|target| ["--target", target])
        .collect();

    let profile_dir = (options.target_dir.join(target.unwrap_or_default())).join("firmware");
    let work = profile_dir.join("ostrakon-archive");
    fs::create_dir_all(&work).map_err(error_at(&work))?;

    // Builds with other features write the same files.
    let lock = File::create(work.join("lock")).map_err(error_at(&work))?;
    lock.lock().map_err(error_at(&work))?;

    let settings = work.join("firmware.toml");
    write_if_changed(&settings, CARGO_SETTINGS.as_bytes())?;
    run(Command::new(env_or("CARGO", "cargo"))
        // Without this variable, the crate's build script warns that the library exports Rust's routines.
        .env("OSTRAKON_ARCHIVE", "1")
        .args(["rustc", "--locked", "--package", "ostrakon-c", "--lib"])
        .args(["--crate-type", "staticlib", "--profile", "firmware"])
        .args(["--features", &options.features])
        .args(&target_options)
        .arg("--config")
        .arg(settings)
        .arg("--target-dir")
        .arg(&options.target_dir))?;

    let archive = profile_dir.join("libostrakon_c.a");
    let cfg = rustc_print("cfg", &target_options)?;
    let has = |line: &str| cfg.lines().any(|found| found == line);
    if has("target_vendor=\"apple\"") || has("windows") || has("target_family=\"wasm\"") {
        eprintln!("warning: the target does not use ELF, so the archive also exports Rust's own routines");
    } else {
        // Bare-metal Arm C libraries lack `.note.GNU-stack`, and GNU ld warns if only some objects have it.
        let drops_stack_note = has("target_arch=\"arm\"") && has("target_os=\"none\"");
        let hidden = localize_symbols(&archive, &work, drops_stack_note)?;
        // Replace cargo's output too, in case a build links it directly. Cargo keeps its own copy.
        fs::rename(hidden, &archive).map_err(error_at(&archive))?;
    }

    write_if_changed(&options.output, &fs::read(&archive).map_err(error_at(&archive))?)
}

/// Creates an archive in `work` with a single object that exports only the API's symbols.
fn localize_symbols(archive: &Path, work: &Path, drops_stack_note: bool) -> Outcome<PathBuf> {
    let object = work.join("ostrakon.o");
    let hidden = work.join("libostrakon_c.a");

    let mut link = tool("LD", "rust-lld", "ld.lld")?;
    if Path::new(link.get_program()).file_stem() == Some("rust-lld".as_ref()) {
        link.args(["-flavor", "gnu"]);
    }
    // After LTO, one member has the whole interface. `--unique` keeps the sections apart, so that
    // `--gc-sections` can still drop each function.
    // `-r` links partially. `-u` pulls that member out of the archive, by naming one of its symbols.
    link.args(["-r", "--unique", "-u", "ostrakon_error_text", "-o"]);
    run(link.arg(&object).arg(archive)).map_err(|error| error + ". Set OSTRAKON_LD to the target's ld")?;

    let member = fs::read(&object).map_err(error_at(&object))?;
    fs::write(&hidden, archive_of(&member)).map_err(error_at(&hidden))?;

    let mut copy = tool("OBJCOPY", "rust-objcopy", "llvm-objcopy")?;
    copy.args(["--wildcard", "--keep-global-symbol=ostrakon_*", "--strip-debug"])
        // A C linker with a plugin for LTO would try to read the bitcode.
        .args(["--remove-section=.llvmbc", "--remove-section=.llvmcmd"])
        .args(drops_stack_note.then_some("--remove-section=.note.GNU-stack"));
    run(copy.arg(&hidden)).map_err(|error| error + ". Set OSTRAKON_OBJCOPY to the target's objcopy")?;

    Ok(hidden)
}

/// Builds a one-member `ar` archive, because rustup ships no `ar`. objcopy fills in the empty index.
fn archive_of(object: &[u8]) -> Vec<u8> {
    let mut archive = b"!<arch>\n".to_vec();
    // The member "/" is the symbol index, and its four zero bytes are a symbol count of 0.
    for (name, bytes) in [("/", &[0; 4][..]), ("ostrakon.o/", object)] {
        let date = 0;
        let user = 0;
        let group = 0;
        let mode = 644;
        let size = bytes.len();
        archive.extend(format!("{name:<16}{date:<12}{user:<6}{group:<6}{mode:<8}{size:<10}`\n").bytes());
        archive.extend(bytes);
        // The format aligns each member to two bytes.
        archive.resize(archive.len().next_multiple_of(2), b'\n');
    }
    archive
}

/// Locates a tool, where `name` is `LD` or `OBJCOPY`. The search order is `$OSTRAKON_<name>`, Rust's
/// bundled tool, LLVM's in `PATH`, `$<name>`, and the host's.
fn tool(name: &str, rust_tool: &str, llvm_tool: &str) -> Outcome<Command> {
    let libraries = PathBuf::from(rustc_print("target-libdir", &[])?.trim());
    let file = |dir: PathBuf, name: &str| dir.join(format!("{name}{}", env::consts::EXE_SUFFIX));
    let path = file(libraries.with_file_name("bin"), rust_tool);
    let search = env::var_os("PATH").unwrap_or_default();
    let in_search = env::split_paths(&search).map(|dir| file(dir, llvm_tool));
    let found = [path.clone()]
        .into_iter()
        .chain(in_search)
        .find(|file| file.is_file());

    // In a cross build, the variable may also contain flags.
    let usual = env::var(name).unwrap_or_default();
    let usual = usual.split(" -").next().filter(|usual| !usual.is_empty());
    let usual = usual.map_or_else(|| name.to_lowercase(), |usual| usual.trim().to_owned());

    let chosen = env_or(&format!("OSTRAKON_{name}"), found.unwrap_or(usual.into()));
    let mut command = Command::new(&chosen);
    if chosen == path {
        // Rust's bundled tools need its LLVM shared library, which only rustc finds on its own.
        let root = PathBuf::from(rustc_print("sysroot", &[])?.trim());
        let (list, dir) = match env::consts::OS {
            "windows" => ("PATH", "bin"),
            "macos" => ("DYLD_FALLBACK_LIBRARY_PATH", "lib"),
            _ => ("LD_LIBRARY_PATH", "lib"),
        };
        command.env(list, root.join(dir));
    }
    Ok(command)
}

fn rustc_print(what: &str, target_options: &[&str]) -> Outcome<String> {
    let rustc = env_or("RUSTC", "rustc");
    let mut command = Command::new(&rustc);
    let output = command.args(["--print", what]).args(target_options).output();
    match output.map_err(error_at(&rustc))? {
        output if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        output => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}

fn run(command: &mut Command) -> Outcome {
    let program = PathBuf::from(command.get_program());
    match command.status().map_err(error_at(&program))? {
        status if status.success() => Ok(()),
        status => Err(format!("{} failed ({status})", program.display())),
    }
}

/// Leaves an unchanged file's timestamp alone, to avoid a relink.
fn write_if_changed(path: &Path, bytes: &[u8]) -> Outcome {
    if fs::read(path).is_ok_and(|found| found == bytes) {
        return Ok(());
    }
    // The old file may be a hard link to one of cargo's files.
    let _ = fs::remove_file(path);
    fs::write(path, bytes).map_err(error_at(path))
}

fn error_at(path: &Path) -> impl FnOnce(io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}
