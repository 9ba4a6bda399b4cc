//! The gateway's startup and shutdown. It opens the listeners, connects to the store, and runs the
//! background tasks.
//!
//! stdin is a socket to the parent, `ostrakon etcd`. The gateway sends heartbeats on it, and stops at EOF.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use ostrakon_linux::cli::front::{Settings, Target, Url, ignores_hangups};
use ostrakon_linux::gateway_support::{Limit, REQUEST_BYTES_MAX, log};
use tokio::net::UnixStream;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::api::{Caller, Gateway, Origin, auth, cluster};
use crate::compaction;
use crate::http::{Port, ServedApis, Server};
use crate::store::Link;
use crate::tls::{Acceptor, keep_reporting};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(mut settings: Settings, target: Target) -> Result<(), String> {
    let tls = Acceptor::new(&settings)?;
    let mut ports = Vec::new();
    let main_apis = if settings.listen_client_http_urls.is_empty() {
        ServedApis::All
    } else {
        ServedApis::Grpc
    };
    for (urls, apis) in [
        (&mut settings.listen_client_urls, main_apis),
        (&mut settings.listen_client_http_urls, ServedApis::Json),
        (&mut settings.listen_metrics_urls, ServedApis::Probes),
    ] {
        for url in urls {
            let port = Port::open(url, apis, tls.as_ref()).await;
            ports.push(port.map_err(|error| cannot_listen(url, &error))?);
        }
    }
    let mut stop = ShutdownSignal::new()
        .map_err(|error| format!("cannot monitor the parent process, `ostrakon etcd`: {error}"))?;
    let link =
        Link::open(target.device.clone(), target.term, target.layout).map_err(|error| error.to_string())?;
    let gateway = Arc::new(Gateway::new(settings, &target, link));
    let server = Server::new(Arc::clone(&gateway));
    for port in ports {
        tokio::spawn(port.serve(Arc::clone(&server)));
    }
    log_startup(&gateway.settings, &target);
    let itself = Caller::new(Arc::clone(&gateway), Origin::Unix, None);
    tokio::select! {
        () = cluster::keep_registered(&itself) => {}
        () = auth::publish_token_uses(&itself) => {}
        () = gateway.store.link.supervise(gateway.settings.no_leader_timeout) => {}
        () = compaction::run(&gateway.store, &itself.account, gateway.settings.retention()) => {}
        () = keep_reporting(&gateway.settings, target.voter, tls) => {}
        () = stop.wait() => {}
    }
    server.stop().await;
    gateway.store.link.close().await;
    Ok(())
}

fn cannot_listen(url: &Url, error: &io::Error) -> String {
    let remedy = match error.kind() {
        io::ErrorKind::AddrInUse => {
            ". Stop the program that is using this port, such as etcd, or choose another port"
        }
        io::ErrorKind::AddrNotAvailable => ". Choose an address from `ip address`",
        _ => "",
    };
    format!("cannot listen at {url}: {error}{remedy}")
}

fn log_startup(settings: &Settings, target: &Target) {
    for url in &settings.listen_metrics_urls {
        log(format_args!("serving metrics at {url}"));
    }
    for url in settings
        .listen_client_urls
        .iter()
        .chain(&settings.listen_client_http_urls)
    {
        let has_mtls = url.scheme.has_tls() && settings.trusted_ca_file.is_some();
        let warning = if url.is_local() || has_mtls {
            ""
        } else {
            ". Without client certificates or users, anyone who can connect can change any key"
        };
        log(format_args!("serving clients at {url}{warning}"));
    }
    let allowed = target.layout.request_bytes();
    let needed = Limit::Request.needed_for(REQUEST_BYTES_MAX, &target.layout);
    if settings.max_request_bytes == REQUEST_BYTES_MAX && allowed < needed {
        log(format_args!(
            "this store limits requests to {allowed} bytes, while etcd allows 1.5 MiB. {}",
            Limit::Request.remedy(&target.layout, needed)
        ));
    }
}

/// The shutdown triggers: EOF on the socket to the parent, or a signal.
struct ShutdownSignal {
    parent: UnixStream,
    signals: Vec<Signal>,
}

impl ShutdownSignal {
    fn new() -> io::Result<Self> {
        let parent = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        parent.set_nonblocking(true)?;
        let kinds = [
            SignalKind::terminate(),
            SignalKind::interrupt(),
            SignalKind::quit(),
        ];
        let kinds = kinds
            .into_iter()
            .chain((!ignores_hangups()).then(SignalKind::hangup));
        Ok(Self {
            signals: kinds.map(signal).collect::<io::Result<_>>()?,
            parent: UnixStream::from_std(parent)?,
        })
    }

    async fn wait(&mut self) {
        let line_ends = async {
            self.parent.writable().await?;
            loop {
                // The first byte signals readiness, and later ones are heartbeats.
                let _ = self.parent.try_write(&[1]);
                let Ok(ready) = tokio::time::timeout(HEARTBEAT_INTERVAL, self.parent.readable()).await else {
                    continue;
                };
                ready?;
                match self.parent.try_read(&mut [0]) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    ended => return ended,
                }
            }
        };
        tokio::select! {
            _ = line_ends => {}
            _ = select_all(self.signals.iter_mut().map(|signal| Box::pin(signal.recv()))) => {}
        }
    }
}
