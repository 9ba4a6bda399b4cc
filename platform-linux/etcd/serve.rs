//! The gateway's startup and shutdown. It opens the listeners, connects to the store, and runs the
//! background tasks.
//!
//! stdin is a socket to the parent, `ostrakon etcd`. The gateway sends heartbeats on it, and stops at EOF.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use ostrakon_linux::cli::front::{Limit, REQUEST_BYTES_MAX, Settings, Target, Url, ignores_hangups, log};
use tokio::net::UnixStream;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::api::{Caller, Front, Origin, auth, cluster};
use crate::http::{Offer, Port, Server};
use crate::store::Link;
use crate::tls::Acceptor;

const LIFE_SIGN_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(mut settings: Settings, target: Target) -> Result<(), String> {
    let tls = Acceptor::new(&settings)?;
    let mut ports = Vec::new();
    let main_offer = if settings.listen_client_http_urls.is_empty() {
        Offer::All
    } else {
        Offer::Grpc
    };
    for (urls, offer) in [
        (&mut settings.listen_client_urls, main_offer),
        (&mut settings.listen_client_http_urls, Offer::Json),
        (&mut settings.listen_metrics_urls, Offer::Probes),
    ] {
        for url in urls {
            let port = Port::open(url, offer, tls.as_ref()).await;
            ports.push(port.map_err(|error| cannot_listen(url, &error))?);
        }
    }
    let mut stop = Stop::new().map_err(|error| format!("cannot listen to `ostrakon etcd`: {error}"))?;
    let link =
        Link::open(target.device.clone(), target.term, target.layout).map_err(|error| error.to_string())?;
    let front = Arc::new(Front::new(settings, &target, link));
    let server = Server::new(Arc::clone(&front));
    for port in ports {
        tokio::spawn(port.serve(Arc::clone(&server)));
    }
    greet(&front.settings, &target);
    let itself = Caller::new(Arc::clone(&front), Origin::Unix, None);
    tokio::select! {
        () = cluster::tend(&itself) => {}
        () = auth::share_uses(&itself) => {}
        () = front.store.link.tend(front.settings.no_leader_timeout) => {}
        () = stop.wait() => {}
    }
    server.stop().await;
    front.store.link.close().await;
    Ok(())
}

fn cannot_listen(url: &Url, error: &io::Error) -> String {
    let remedy = match error.kind() {
        io::ErrorKind::AddrInUse => ". Stop the program that has this port, such as etcd, or choose another",
        io::ErrorKind::AddrNotAvailable => ". Choose an address from `ip address`",
        _ => "",
    };
    format!("cannot listen at {url}: {error}{remedy}")
}

fn greet(settings: &Settings, target: &Target) {
    for url in &settings.listen_metrics_urls {
        log(format_args!("serving metrics at {url}"));
    }
    for url in settings
        .listen_client_urls
        .iter()
        .chain(&settings.listen_client_http_urls)
    {
        let is_guarded = url.scheme.has_tls() && settings.trusted_ca_file.is_some();
        let warning = if url.is_local() || is_guarded {
            ""
        } else {
            ". Without client certificates or users, all who reach it may change all keys"
        };
        log(format_args!("serving clients at {url}{warning}"));
    }
    let allowed = target.layout.request_bytes();
    if settings.max_request_bytes == REQUEST_BYTES_MAX && allowed < REQUEST_BYTES_MAX {
        log(format_args!(
            "this store takes requests of {allowed} bytes, and etcd takes 1.5 MiB. {}",
            Limit::Request.remedy(&target.layout, REQUEST_BYTES_MAX)
        ));
    }
}

/// The shutdown triggers: EOF on the socket to the parent, or a signal.
struct Stop {
    line: UnixStream,
    signals: Vec<Signal>,
}

impl Stop {
    fn new() -> io::Result<Self> {
        let line = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        line.set_nonblocking(true)?;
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
            line: UnixStream::from_std(line)?,
        })
    }

    async fn wait(&mut self) {
        let line_ends = async {
            self.line.writable().await?;
            loop {
                // The first byte signals readiness, and later ones are heartbeats.
                let _ = self.line.try_write(&[1]);
                let Ok(ready) = tokio::time::timeout(LIFE_SIGN_INTERVAL, self.line.readable()).await else {
                    continue;
                };
                ready?;
                match self.line.try_read(&mut [0]) {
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
