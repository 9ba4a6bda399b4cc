//! `ostrakon-etcd`, the etcd gateway: serves the store to etcd v3 clients. `ostrakon etcd` starts it.
//!
//! It is a non-voting client of the store, and has no durable state of its own. Its async tasks share one
//! thread, and blocking work runs on a pool. It is a separate process because the leader's event loop has
//! real-time priority and locked memory, and a large response or a panic there would get the host fenced.
//!
//! It gets its options from `ostrakon-cli`, and its store from the client in `ostrakon-host`.
//! A module imports only from the rows below its own:
//!
//! | module | responsibility |
//! |---|---|
//! | `serve`, `copy` | serving clients; importing from etcd |
//! | `http` | listeners, gRPC, JSON and health probes |
//! | `api` | the semantics of each RPC |
//! | `watch` | the shared change feed, and each watch's position in it |
//! | `compaction` | automatic compaction |
//! | `auth` | users, roles, passwords and tokens |
//! | `snapshot` | etcd's snapshot file format |
//! | `store`, `wire` | the store connection and its request slots; message encoding |
//! | `proto`, `error`, `limits`, `meters`, `log`, `tls` | messages, errors, quotas, metrics, logs, TLS |

#![forbid(unsafe_code)]

mod api;
mod auth;
mod compaction;
mod copy;
mod error;
mod http;
mod limits;
mod log;
mod meters;
mod proto;
mod serve;
mod snapshot;
mod store;
mod tls;
mod watch;
mod wire;

use std::process::ExitCode;

use ostrakon_cli::Exit;
use ostrakon_cli::front::{self, Job};

/// Runs the gateway with the arguments of this process.
pub fn main() -> ExitCode {
    let job = match front::begin() {
        Ok(job) => job,
        Err(exit) => return exit.into(),
    };
    match run(job) {
        Ok(()) => Exit::Done.into(),
        Err(why) => front::fail(why).into(),
    }
}

fn run(job: Job) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot create an event queue: {error}"))?;

    let done = match job {
        Job::Serve(settings, target) => runtime.block_on(serve::run(settings, target)),
        Job::Examine(settings) => tls::examine(&settings),
        Job::Copy(source, url) => runtime.block_on(copy::run(&source, &url)),
        Job::Load { checks_hash } => copy::load(checks_hash).map_err(|error| error.to_string()),
    };

    // Do not wait for blocking tasks: a reconnect may be stuck on a hung device.
    runtime.shutdown_background();
    done
}
