//! Decides who is served while authentication is off: a client with a verified certificate, on a Unix socket,
//! or on loopback as an admitted user. Each connection is judged once, and `access` applies the result.
//!
//! A loopback client takes one `sock_diag` lookup. Only an established socket with an inode counts, because
//! the kernel shows a closed one as root's. A UID that the gateway's user namespace does not map is
//! unknown.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;

use ostrakon_cli::front::Audience;
use ostrakon_sys::local_users::{user_name, user_of_client};
use ostrakon_sys::problem::Problem;
use tokio::net::TcpStream;

use super::refused_users::RefusedUsers;
use crate::error::{Error, Result};
use crate::log::RateLimitedLog;

/// Whether a connection is served while authentication is off. It holds the refusal, or `None` if it is.
#[derive(Clone)]
pub(crate) struct Admission(Option<Arc<Refusal>>);

struct Refusal {
    peer: SocketAddr,
    cause: Cause,
    /// Made at the first refused call, which never comes while authentication is on.
    message: OnceLock<Arc<str>>,
}

enum Cause {
    Remote,
    User(u32),
    UnknownUser(io::Error),
}

impl Admission {
    pub(crate) const GRANTED: Self = Self(None);

    pub(crate) fn of_tcp(
        socket: &TcpStream,
        peer: SocketAddr,
        audience: Audience,
        uids: &BTreeSet<u32>,
    ) -> Self {
        let cause = if audience != Audience::LocalUsers {
            return Self::GRANTED;
        } else if !peer.ip().to_canonical().is_loopback() {
            Cause::Remote
        } else {
            match local_user(socket, peer) {
                Ok(uid) if uids.contains(&uid) => return Self::GRANTED,
                Ok(uid) => Cause::User(uid),
                Err(error) => Cause::UnknownUser(error),
            }
        };

        Self(Some(Arc::new(Refusal {
            peer,
            cause,
            message: OnceLock::new(),
        })))
    }

    pub(super) const fn is_granted(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn demand(&self) -> Result<()> {
        match &self.0 {
            None => Ok(()),
            Some(refusal) => {
                if let Cause::User(uid) = refusal.cause {
                    refused_users().note_call(uid, Instant::now());
                }

                let message = refusal.message.get_or_init(|| refusal.explain().into());
                Err(Error::NotAdmitted(Arc::clone(message)))
            }
        }
    }
}

fn refused_users() -> MutexGuard<'static, RefusedUsers> {
    static USERS: Mutex<RefusedUsers> = Mutex::new(RefusedUsers::NONE);
    USERS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The finding for `ostrakon status`, if a local user keeps calling in vain. A client on the network never
/// counts, because anybody there could then degrade the verdict.
pub(crate) fn refused_client() -> Option<Problem> {
    let uid = refused_users().persistent(Instant::now())?;
    let name = user_name(uid);
    Some(Problem::new(
        format!("the etcd gateway keeps refusing the local user {name}, because authentication is off"),
        format!("Add {name} to allow-local-users, and restart the gateway. Or stop that client"),
    ))
}

fn local_user(socket: &TcpStream, peer: SocketAddr) -> io::Result<u32> {
    let uid = user_of_client(peer, socket.local_addr()?)?;
    // This fails after a reset, when the client's port may already belong to somebody else.
    socket.peer_addr()?;
    Ok(uid)
}

impl Refusal {
    fn explain(&self) -> String {
        let peer = self.peer;
        let (client, remedy) = match &self.cause {
            Cause::Remote => (
                format!("the client at {peer}, which has no certificate"),
                "Use --trusted-ca-file, or admit everybody with --allow-any-client".to_owned(),
            ),
            Cause::User(uid) => {
                let name = user_name(*uid);
                (
                    format!("the local user {name} (UID {uid})"),
                    format!("Admit it with --allow-local-users {name}"),
                )
            }
            Cause::UnknownUser(why) => (
                format!("the client at {peer}, whose user is unknown: {why}"),
                "Use a Unix socket, or admit everybody with --allow-any-client".to_owned(),
            ),
        };
        format!("while authentication is off, this gateway does not serve {client}. {remedy}")
    }
}

/// Logs the error with which a call has ended, if it says that the client is not admitted.
pub(crate) fn log_refusal(error: &Error) {
    static REFUSALS: RateLimitedLog = RateLimitedLog::for_connections();
    if let Error::NotAdmitted(why) = error {
        REFUSALS.log(format_args!("refused a call: {why}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_open_loopback_socket_of_a_listed_user_is_admitted() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, local) = listener.accept().await.unwrap();
        let remote: SocketAddr = "192.0.2.1:1".parse().unwrap();
        let own = rustix::process::geteuid().as_raw();
        let refusal = |peer, audience, uids: &[u32]| {
            let admission = Admission::of_tcp(&socket, peer, audience, &uids.iter().copied().collect());
            admission
                .demand()
                .err()
                .map(|error| error.status().message().to_owned())
        };

        assert_eq!(refusal(local, Audience::LocalUsers, &[own]), None);
        assert_eq!(refusal(remote, Audience::Verified, &[]), None);
        assert!(
            refusal(local, Audience::LocalUsers, &[])
                .unwrap()
                .contains("--allow-local-users")
        );
        assert!(
            refusal(remote, Audience::LocalUsers, &[own])
                .unwrap()
                .contains("192.0.2.1")
        );

        drop(client);
        assert!(
            refusal(local, Audience::LocalUsers, &[0, own])
                .unwrap()
                .contains("no open socket")
        );
    }
}
