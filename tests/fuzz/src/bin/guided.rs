//! The libFuzzer program, built and run by `cargo xtask fuzz`. An environment variable names the
//! target.

#![allow(unsafe_code, reason = "the macro exports a symbol for libFuzzer")]
#![no_main]

use std::sync::OnceLock;

use ostrakon_fuzz::{Target, target};

static TARGET: OnceLock<&'static Target> = OnceLock::new();

fn chosen() -> &'static Target {
    let name = std::env::var("OSTRAKON_FUZZ_TARGET").unwrap_or_default();
    target(&name).unwrap_or_else(|| panic!("OSTRAKON_FUZZ_TARGET: unknown target {name:?}"))
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| TARGET.get_or_init(chosen).run(bytes));
