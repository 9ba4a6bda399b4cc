//! Entry point of the `ostrakon` command. The implementation is in the library's `cli` module.

#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    ostrakon_linux::cli::main()
}
