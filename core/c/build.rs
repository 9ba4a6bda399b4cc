//! Warns if the static library is built without `tools/archive.rs`, which hides the Rust runtime symbols
//! that would otherwise override those of the C program.

use std::env::var_os;

fn main() {
    println!("cargo::rerun-if-env-changed=OSTRAKON_ARCHIVE");
    // Only a static library has the panic handler.
    if var_os("CARGO_FEATURE_PANIC_HANDLER").is_some() && var_os("OSTRAKON_ARCHIVE").is_none() {
        println!(
            "cargo::warning=this static library exports Rust's memcpy, sqrt and more, which replace those \
             of your program. Build it with CMake, or with tools/archive.rs: see docs/firmware/c.md#build-from-source"
        );
    }
}
