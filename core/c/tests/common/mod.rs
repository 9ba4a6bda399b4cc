//! Shared helpers for the tests that build C.

#![allow(dead_code, reason = "each program of tests uses a part")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::{target_dir, workspace};
use ostrakon_harness::processes::is_installed;
use ostrakon_harness::skipped;

pub(crate) const SOURCE: &str = env!("CARGO_MANIFEST_DIR");

/// Runs a command, and returns all its output.
pub(crate) fn succeed(command: &mut Command) -> String {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {text}");
    text.into_owned()
}

/// Notes the test as skipped if a program is missing.
pub(crate) fn has_programs(test: &str, programs: &[&str], packages: &str) -> bool {
    let missing = programs.iter().find(|program| !is_installed(program));
    let reason = missing.map(|program| format!("no {program} here (on Debian: apt-get install {packages})"));
    reason.inspect(|reason| skipped::note(test, reason)).is_none()
}

/// Notes the test as skipped if Rust lacks the target.
pub(crate) fn has_target(test: &str, target: &str) -> bool {
    let reason = skipped::without_target(target).unwrap();
    reason.inspect(|reason| skipped::note(test, reason)).is_none()
}

/// The option of CMake by which all tests share their builds.
pub(crate) fn cargo_folder() -> String {
    format!("-DOSTRAKON_CARGO_TARGET_DIR={}", target_dir().display())
}

/// The first block of code in this language that has these words, in the guide or the examples' README.
pub(crate) fn from_guide(language: &str, words: &str) -> String {
    let pages = ["docs/firmware/c.md", "core/c/examples/README.md"];
    let read = |page| fs::read_to_string(workspace().join(page)).unwrap();
    let guide = pages.map(read).concat();
    let start = format!("{language}\n");
    let mut blocks = guide
        .split("\n```")
        .filter_map(|block| block.strip_prefix(&start));
    blocks
        .find(|block| block.contains(words))
        .expect(words)
        .to_owned()
        + "\n"
}

/// Builds the library into `folder` without CMake, as the guide does.
pub(crate) fn build_archive(folder: &Path, options: &[&str]) -> PathBuf {
    build_archive_with(folder, options, &[])
}

/// The same, with these variables in the environment.
pub(crate) fn build_archive_with(folder: &Path, options: &[&str], variables: &[(&str, &str)]) -> PathBuf {
    let tool = folder.join("archive");
    let archive = folder.join("libostrakon_c.a");
    let commands = from_guide("sh", "tools/archive.rs");
    let (rustc, _) = commands.split_once(" -o ").unwrap();
    let mut compile = Command::new("rustc");
    compile.current_dir(workspace()).args(rustc.split(' ').skip(1));
    succeed(compile.arg("-o").arg(&tool));
    succeed(
        Command::new(tool)
            .current_dir(workspace())
            .envs(variables.iter().copied())
            .args(options)
            .arg(&archive),
    );
    archive
}

pub(crate) fn assert_exports_only_the_interface(archive: &Path) {
    let table = succeed(Command::new("readelf").arg("-sW").arg(archive));
    let exported = table.lines().filter_map(|line| {
        let words: Vec<_> = line.split_whitespace().collect();
        let is_exported = matches!(words.get(4), Some(&"GLOBAL" | &"WEAK")) && !words.contains(&"UND");
        is_exported.then(|| words[words.len() - 1])
    });
    let (ours, foreign): (Vec<_>, Vec<_>) = exported.partition(|name| name.starts_with("ostrakon_"));
    assert!(
        ours.contains(&"ostrakon_run") && foreign.is_empty(),
        "{foreign:?}"
    );
}

/// Checks the symbol tables of two programs.
pub(crate) fn assert_only_the_mount_has_cryptography(mount: &str, elector: &str) {
    // All crates share one instance of this generic copy, and its symbol names the crate that made it.
    let elector: String = elector
        .lines()
        .filter(|line| !line.contains("copy_from_slice_impl"))
        .collect();
    for name in ["25519", "blake2", "chacha", "poly1305"] {
        assert!(mount.contains(name) && !elector.contains(name), "{name}");
    }
}

/// A formatted image of 1 MiB.
pub(crate) fn new_volume(clients_max: u32) -> Vec<u8> {
    format_image(256, clients_max)
}

/// Formats an image in memory, with a quorum of one.
#[allow(unsafe_code, reason = "this calls the interface as C does")]
pub(crate) fn format_image(blocks: usize, clients_max: u32) -> Vec<u8> {
    const BLOCK: usize = ostrakon_c::OSTRAKON_BLOCK_BYTES;
    unsafe extern "C" fn write(image: *mut std::ffi::c_void, at: u64, block: *const u8) -> u32 {
        // SAFETY: the context is the image, and `block` has a block.
        let (image, block) = unsafe { (&mut *image.cast::<Vec<u8>>(), &*block.cast::<[u8; BLOCK]>()) };
        image[at as usize * BLOCK..][..BLOCK].copy_from_slice(block);
        0
    }
    let volume = ostrakon_c::ostrakon_new_volume {
        id: [1; _],
        key: [2; _],
        device_blocks: blocks as u64,
        clients_max,
        quorum_count: 1,
        reserved: 0,
    };
    let mut image = vec![0; blocks * BLOCK];
    let mut block = [0; BLOCK];
    // SAFETY: all pointers are valid during the call.
    let error = unsafe {
        ostrakon_c::ostrakon_format(&volume, block.as_mut_ptr(), (&raw mut image).cast(), Some(write))
    };
    assert_eq!(error, ostrakon_c::ostrakon_error::None);
    image
}
