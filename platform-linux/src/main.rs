//! Entry point of the `ostrakon` command. The implementation is in `ostrakon-cli`.

#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    ostrakon_cli::main()
}
