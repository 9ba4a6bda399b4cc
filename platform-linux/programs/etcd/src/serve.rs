//! The gateway's startup and shutdown. It opens the listeners, connects to the store, and runs the
//! background tasks.
//!
//! stdin is a socket to the parent, `ostrakon etcd`. The gateway sends heartbeats on it, and stops at EOF.
//! So it never outlives the voter, which restarts a dead gateway.
//!
//! At shutdown the gateway empties its accept queues, closes its ports, and waits for all connections to
//! end. An HTTP/2 connection ends after GOAWAY, a ping, and the responses to all requests that preceded the
//! ping's acknowledgement. A keep-alive stream first responds to all that it received, and a snapshot or
//! `RangeStream` completes.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use ostrakon_cli::front::{Audience, REQUEST_BYTES_MAX, Settings, Target, Url, ignores_hangups, log};
use ostrakon_offline::store::limit::Limit;
use ostrakon_placement::Heartbeat;
use tokio::net::UnixStream;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::api::admission::refused_client;
use crate::api::{Caller, Gateway, auth, cluster};
use crate::compaction;
use crate::http::{Port, ServedApis, Server};
use crate::limits::{self, CONNECTIONS_MAX, RESERVED_FILES};
use crate::store::Link;
use crate::tls::{Acceptor, keep_reporting};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(mut settings: Settings, target: Target) -> Result<(), String> {
    let tls = Acceptor::new(&settings)?;
    let local_uids = settings.local_uids()?;
    let ports = open_ports(&mut settings, tls.as_ref()).await?;
    let mut stop = ShutdownSignal::new()
        .map_err(|error| format!("cannot monitor the parent process, `ostrakon etcd`: {error}"))?;

    let link =
        Link::open(target.device.clone(), target.term, target.layout).map_err(|error| error.to_string())?;
    let gateway = Arc::new(Gateway::new(settings, &target, link));
    let server = Server::new(Arc::clone(&gateway), local_uids);
    for port in ports {
        tokio::spawn(port.serve(Arc::clone(&server)));
    }
    log_startup(&gateway.settings, &target);

    let itself = Caller::internal(Arc::clone(&gateway));
    // The background tasks run within this `select!`, so the shutdown trigger cancels them all.
    tokio::select! {
        () = cluster::keep_registered(&itself) => {}
        () = auth::publish_token_uses(&itself) => {}
        () = gateway.store.link.supervise(gateway.settings.no_leader_timeout) => {}
        () = compaction::run(&gateway.store, &itself.account, gateway.settings.retention()) => {}
        () = keep_reporting(&gateway.settings, target.voter, tls, gateway.is_auth_off(), refused_client) => {}
        () = stop.wait(&gateway) => {}
    }

    server.stop().await;
    gateway.store.link.close().await;
    Ok(())
}

/// Replaces each port 0 in `settings` by the one that the kernel has chosen.
async fn open_ports(settings: &mut Settings, tls: Option<&Arc<Acceptor>>) -> Result<Vec<Port>, String> {
    // As in etcd, separate HTTP listeners leave only gRPC on the main client ports.
    let main_apis = if settings.listen_client_http_urls.is_empty() {
        ServedApis::All
    } else {
        ServedApis::Grpc
    };

    let open = async |urls: &[Url], apis: ServedApis| -> Result<(Vec<Url>, Vec<Port>), String> {
        let mut urls = urls.to_vec();
        let mut ports = Vec::new();
        for url in &mut urls {
            let audience = settings.audience(url);
            let port = Port::open(url, apis, audience, tls).await;
            ports.push(port.map_err(|error| cannot_listen(url, &error))?);
        }
        Ok((urls, ports))
    };
    let (client_urls, mut ports) = open(&settings.listen_client_urls, main_apis).await?;
    let (http_urls, http_ports) = open(&settings.listen_client_http_urls, ServedApis::Json).await?;
    let (metrics_urls, metrics_ports) = open(&settings.listen_metrics_urls, ServedApis::Probes).await?;

    settings.listen_client_urls = client_urls;
    settings.listen_client_http_urls = http_urls;
    settings.listen_metrics_urls = metrics_urls;
    ports.extend(http_ports.into_iter().chain(metrics_ports));
    Ok(ports)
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
    for url in settings.client_urls() {
        let audience = settings.audience(url);
        let note = match audience.opened_by() {
            Some(option) => {
                format!(". While authentication is off, {option} lets anyone who can connect change any key")
            }
            None if audience == Audience::LocalUsers && !url.is_local() => {
                ". While authentication is off, clients of other hosts are refused".to_owned()
            }
            None => String::new(),
        };
        log(format_args!("serving clients at {url}{note}"));
    }

    let connections = limits::connections_max();
    if connections < CONNECTIONS_MAX {
        log(format_args!(
            "the limit on open files allows only {connections} connections. For {CONNECTIONS_MAX}, raise it \
             to {}",
            CONNECTIONS_MAX + RESERVED_FILES
        ));
    }

    let allowed = target.layout.request_bytes();
    let needed = Limit::Request.needed_for(REQUEST_BYTES_MAX, &target.layout);
    // Warn only about the default limit, with which clients expect what etcd allows.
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

    async fn wait(&mut self, gateway: &Arc<Gateway>) {
        let line_ends = async {
            self.parent.writable().await?;
            loop {
                // The first byte signals readiness, and later ones are heartbeats.
                let heartbeat = if gateway.awaits_import() {
                    Heartbeat::AwaitsImport
                } else {
                    Heartbeat::Serves
                };
                let _ = self.parent.try_write(&[heartbeat as u8]);

                let Ok(ready) = tokio::time::timeout(HEARTBEAT_INTERVAL, self.parent.readable()).await else {
                    continue;
                };
                ready?;
                // The socket can be reported readable when it is not. Any other result ends the wait.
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
