//! Entry point of the etcd gateway, which `ostrakon etcd` starts. The implementation is in `ostrakon-etcd`.

#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    ostrakon_etcd::main()
}
