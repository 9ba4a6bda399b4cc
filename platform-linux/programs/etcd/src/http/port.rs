//! The TCP or Unix listener for one configured URL. It spawns a task per accepted connection, up to the
//! global connection limit.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use ostrakon_cli::front::{Audience, Url};
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket, UnixListener};

use super::connection::{self, Accepted};
use super::{ServedApis, Server};
use crate::api::Origin;
use crate::api::admission::Admission;
use crate::log::RateLimitedLog;
use crate::tls::Acceptor;

/// How long to retry binding. The gateway of a voter that was just killed may still hold the port.
const BIND_TIME: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const BACKLOG: u32 = 4096;

/// TCP keepalive detects dead clients, so that their watches and lock waits end.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

static TOO_MANY: RateLimitedLog = RateLimitedLog::for_connections();
static CANNOT_ACCEPT: RateLimitedLog = RateLimitedLog::new();

pub(crate) struct Port {
    listener: Listener,
    /// Who may use this port while authentication is off.
    audience: Audience,
    config: PortConfig,
}

/// The settings for a listener's connections.
#[derive(Clone)]
pub(super) struct PortConfig {
    pub(super) apis: ServedApis,
    pub(super) tls: Option<Arc<Acceptor>>,
}

enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

fn listen_tcp(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = if addr.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;

    // Each connection inherits these.
    socket.set_nodelay(true)?;
    socket.set_keepalive(true)?;
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_INTERVAL)?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

/// Replaces a stale socket file, but neither a live one nor any other kind of file.
fn listen_unix(path: &Path) -> io::Result<UnixListener> {
    let is_dead = || {
        let connected = std::os::unix::net::UnixStream::connect(path);
        connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    };
    match path.symlink_metadata() {
        Ok(file) if !file.file_type().is_socket() => {
            return Err(io::Error::other("the file exists and is not a socket"));
        }
        Ok(_) if is_dead() => std::fs::remove_file(path)?,
        _ => {}
    }
    UnixListener::bind(path)
}

impl Listener {
    /// Port 0 in `url` is replaced by the port that the kernel has chosen.
    fn open(url: &mut Url) -> io::Result<Self> {
        if let Some(path) = url.path() {
            return listen_unix(path).map(Self::Unix);
        }

        let listener = listen_tcp(url.addr().expect("`ostrakon etcd` has checked the URL"))?;
        url.port = listener.local_addr()?.port();
        Ok(Self::Tcp(listener))
    }
}

impl Port {
    pub(crate) async fn open(
        url: &mut Url,
        apis: ServedApis,
        audience: Audience,
        tls: Option<&Arc<Acceptor>>,
    ) -> io::Result<Self> {
        let began = Instant::now();
        let tls = if url.scheme.has_tls() { tls.cloned() } else { None };
        loop {
            match Listener::open(url) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && began.elapsed() < BIND_TIME => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                listener => {
                    return Ok(Self {
                        listener: listener?,
                        audience,
                        config: PortConfig { apis, tls },
                    });
                }
            }
        }
    }

    async fn accept(&self, server: &Server) -> io::Result<Accepted> {
        Ok(match &self.listener {
            Listener::Unix(listener) => Accepted {
                socket: Box::new(listener.accept().await?.0),
                origin: Origin::Unix,
                admission: Admission::GRANTED,
            },
            Listener::Tcp(listener) => {
                let (socket, peer) = listener.accept().await?;
                let reached = socket.local_addr()?.ip().to_canonical();
                Accepted {
                    admission: Admission::of_tcp(&socket, peer, self.audience, &server.local_uids),
                    origin: Origin::Tcp { peer, reached },
                    socket: Box::new(socket),
                }
            }
        })
    }

    /// Accepts connections until the server stops.
    pub(crate) async fn serve(self, server: Arc<Server>) {
        // Closing the listener would reset the connections in its queue, so a shutdown still accepts those.
        // The count ends the loop after one full queue, even if new clients keep arriving.
        let mut late_accepts: u32 = 0;
        while late_accepts < BACKLOG {
            let accepted = tokio::select! {
                biased;
                accepted = self.accept(&server) => accepted,
                () = server.gateway.stopping() => return,
            };
            late_accepts += u32::from(server.gateway.is_stopping());

            match (accepted, Arc::clone(&server.connections).try_acquire_owned()) {
                (Ok(client), Ok(permit)) => {
                    let served = connection::serve(Arc::clone(&server), client, self.config.clone());
                    tokio::spawn(served.map(|()| drop(permit)));
                }
                (Ok(client), Err(_)) => TOO_MANY.log(format_args!(
                    "refused a connection from {}: the limit of {} connections is reached",
                    client.origin, server.connections_max
                )),
                (Err(error), _) => {
                    CANNOT_ACCEPT.log(format_args!("cannot accept a connection: {error}"));
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}
