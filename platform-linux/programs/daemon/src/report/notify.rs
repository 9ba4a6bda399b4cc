//! Reports readiness, status and watchdog heartbeats to systemd, as datagrams to `$NOTIFY_SOCKET`.
//! The `sd_notify` protocol is simple enough to need no dependency.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use ostrakon_core::Event;
use ostrakon_host::{HostEvent, Notice, Part};

use super::Description;

/// How many times `READY=1` is retried while the manager's queue is full.
const READY_TRIES: u32 = 500;
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// Reports the state of this service to the service manager, if there is one.
#[derive(Debug)]
pub(crate) struct Notify(Option<UnixDatagram>);

impl Notify {
    /// Uses the socket that the environment names.
    pub(crate) fn from_environment() -> Self {
        Self(std::env::var_os("NOTIFY_SOCKET").and_then(connect))
    }

    pub(crate) const fn has_manager(&self) -> bool {
        self.0.is_some()
    }

    /// Sends a message, and returns `false` only if the manager's queue is full. Never blocks, because
    /// any user can fill that queue.
    pub(crate) fn send(&self, text: &str) -> bool {
        let full = |error: std::io::Error| error.kind() == ErrorKind::WouldBlock;
        !self
            .0
            .as_ref()
            .is_some_and(|socket| socket.send(text.as_bytes()).is_err_and(full))
    }

    /// Reports an event. `is_ending` says that the process will not mount again.
    pub(crate) fn event(&self, event: &HostEvent, description: &Description, is_ending: bool) {
        use HostEvent::{Mount, Notice as Host};

        if self.0.is_none() {
            return;
        }

        let text = match event {
            // Every user can read the status, and a fence agent may print a password.
            Host(
                Notice::Fence(_)
                | Notice::NotFenceable(_)
                | Notice::Fitness(_)
                | Notice::FenceSelfTest(_)
                | Notice::Impaired(Part::Setup, Some(_)),
            )
            | Mount(Event::FenceFailed { .. }) => "(see the log)",
            _ => &description.text,
        };
        let status = format!("STATUS={} {text}", description.event.replace('_', " "));

        let (text, tries) = match event {
            // These notices are background information, and must not replace the node's state in the status.
            Host(Notice::Silencing(_) | Notice::SetUp(_) | Notice::Host(..) | Notice::Successors(_)) => {
                return;
            }
            // Report ready as soon as the volume is open. Electing a leader needs a quorum, and the other
            // hosts may boot only after this one is ready.
            Mount(Event::Started) => (format!("READY=1\n{status}"), READY_TRIES),
            // Not before a remount: the manager kills a process that keeps running after `STOPPING=1`.
            Mount(Event::Unmounting) if is_ending => (format!("STOPPING=1\n{status}"), 0),
            _ => (status, 0),
        };

        let mut tries = 0..tries;
        while !self.send(&text) && tries.next().is_some() {
            std::thread::sleep(RETRY_PAUSE);
        }
    }
}

/// The interval for `WATCHDOG=1` messages: half the manager's timeout. `None` if its watchdog is off.
pub(crate) fn heartbeat_interval() -> Option<Duration> {
    // A watchdog that names another process was only inherited, and is not meant for this one.
    let pid = std::env::var("WATCHDOG_PID").ok();
    if pid.is_some_and(|pid| pid != std::process::id().to_string()) {
        return None;
    }
    let us: u64 = std::env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    Some(Duration::from_micros(us / 2)).filter(|interval| !interval.is_zero())
}

fn connect(name: OsString) -> Option<UnixDatagram> {
    let socket = UnixDatagram::unbound().ok()?;
    socket.set_nonblocking(true).ok()?;
    // A leading `@` names a socket in Linux's abstract namespace.
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(&name),
    };
    socket.connect_addr(&address.ok()?).ok()?;
    Some(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use HostEvent::Mount;

    #[test]
    fn notifies_path_and_abstract_sockets() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let by_path = UnixDatagram::bind(&path).unwrap();
        let name = format!("ostrakon-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let by_name = UnixDatagram::bind_addr(&address).unwrap();
        for (named, socket) in [
            (path.into_os_string(), by_path),
            (format!("@{name}").into(), by_name),
        ] {
            let notify = Notify(connect(named));
            let heard = |event, name, is_ending| {
                let told = Description {
                    event: name,
                    fields: serde_json::Map::new(),
                    text: "server 1".to_owned(),
                };
                notify.event(&event, &told, is_ending);
                let mut bytes = [0; 100];
                let length = socket.recv(&mut bytes).unwrap();
                String::from_utf8(bytes[..length].to_vec()).unwrap()
            };
            assert_eq!(
                heard(Mount(Event::Started), "started", false),
                "READY=1\nSTATUS=started server 1"
            );
            assert_eq!(
                heard(Mount(Event::Unmounting), "unmounting", false),
                "STATUS=unmounting server 1"
            );
            assert_eq!(
                heard(Mount(Event::Unmounting), "unmounting", true),
                "STOPPING=1\nSTATUS=unmounting server 1"
            );
            assert_eq!(
                heard(Mount(Event::PlainClient), "plain_client", false),
                "STATUS=plain client server 1"
            );
            for secret in [Notice::NotFenceable(String::new()), Notice::Fitness(Vec::new())] {
                assert_eq!(
                    heard(HostEvent::Notice(secret), "x", false),
                    "STATUS=x (see the log)"
                );
            }
        }
        assert!(connect("/nonexistent/notify".into()).is_none());
    }

    #[test]
    fn reports_send_failure_on_full_queue() {
        let name = format!("ostrakon-full-{}", std::process::id());
        let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        let notify = Notify(connect(format!("@{name}").into()));
        assert!((0..100_000).any(|_| !notify.send("WATCHDOG=1")));
        manager.recv(&mut [0; 100]).unwrap();
        assert!(notify.send("WATCHDOG=1"));
        assert!(Notify(None).send("nobody listens"));
    }
}
