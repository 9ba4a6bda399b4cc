//! A clean-stop check for failed iSCSI and NBD connections that can still deliver a write.
//!
//! When a connection fails, the kernel shuts its socket down and fails its commands. But TCP keeps
//! sending what is queued, until `iscsid` closes the socket too. sysfs shows the connection as `failed`
//! both before and after that, so only the socket reveals the difference.
//!
//! NBD shuts its socket down in the same way, and nobody withdraws the data. The kernel does not
//! tell which socket that is. So every outgoing connection counts on a host that has used NBD.

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use crate::inspect::{self, entries};

/// The usual port of a target. It also counts if no session has named it.
const USUAL_PORT: u16 = 3260;

/// TCP states after a shutdown, in which data may be queued: `FIN_WAIT1`, `LAST_ACK`, `CLOSING`.
const SHUT_DOWN: [u8; 3] = [4, 9, 11];

/// TCP states before a shutdown: `ESTABLISHED`, `CLOSE_WAIT`.
const OPEN: [u8; 2] = [1, 8];

/// The ports that the kernel gives to outgoing connections.
const OUTGOING_PORTS: &str = "proc/sys/net/ipv4/ip_local_port_range";

/// The connections of a host to its disks.
pub(crate) struct DiskSockets {
    /// The directory that contains `sys` and `proc`.
    root: PathBuf,
    /// The ports of all targets that were seen. A socket may outlive its session.
    ports: BTreeSet<u16>,
    /// Whether an NBD device was seen in use. A socket may outlive its device.
    has_nbd: bool,
}

struct Connection {
    port: Option<u16>,
    has_failed: bool,
}

struct Socket {
    own_port: u16,
    /// The port of the other end.
    port: u16,
    state: u8,
    /// Bytes that the peer has not acknowledged. The FIN counts as one.
    queued: u32,
}

impl DiskSockets {
    pub(crate) fn of_this_host() -> Self {
        Self::below("/".into())
    }

    fn below(root: PathBuf) -> Self {
        let mut new = Self {
            root,
            ports: [USUAL_PORT].into(),
            has_nbd: false,
        };
        new.scan_disks();
        new
    }

    /// Describes a failed connection whose socket still has data to send.
    pub(crate) fn unsent(&mut self) -> Option<String> {
        let connections = self.scan_disks();
        if connections.is_none() && !self.has_nbd {
            return None;
        }

        match self.sockets() {
            Ok(sockets) => connections
                .and_then(|connections| self.unsent_by_iscsi(&connections, &sockets))
                .or_else(|| self.unsent_by_nbd(&sockets)),
            Err(error) => Some(format!("cannot check the iSCSI and NBD sockets: {error}")),
        }
    }

    /// Notes what is in use now, and returns the [`connections`](Self::connections) of iSCSI.
    fn scan_disks(&mut self) -> Option<Vec<Connection>> {
        self.has_nbd |= entries(&self.root.join("sys/class/block")).any(|disk| {
            let stat = || inspect::read_to_string(disk.join("stat")).unwrap_or_default();
            inspect::name(&disk).starts_with("nbd") && stat().split_whitespace().any(|count| count != "0")
        });

        let connections = self.connections()?;
        self.ports
            .extend(connections.iter().filter_map(|connection| connection.port));
        Some(connections)
    }

    fn unsent_by_nbd(&self, sockets: &[Socket]) -> Option<String> {
        if !self.has_nbd {
            return None;
        }

        let outgoing = self.outgoing_ports().unwrap_or(0..=u16::MAX);
        // A socket with one queued byte has only its FIN left to send.
        let socket = sockets.iter().find(|socket| {
            socket.queued > 1 && SHUT_DOWN.contains(&socket.state) && outgoing.contains(&socket.own_port)
        })?;
        Some(format!(
            "a closed connection to port {} may still deliver an NBD write (check the path to the NBD \
             server)",
            socket.port
        ))
    }

    fn outgoing_ports(&self) -> Option<RangeInclusive<u16>> {
        let range = inspect::read_to_string(self.root.join(OUTGOING_PORTS)).ok()?;
        let (first, last) = range.trim().split_once('\t')?;
        Some(first.parse().ok()?..=last.parse().ok()?)
    }

    fn unsent_by_iscsi(&self, connections: &[Connection], sockets: &[Socket]) -> Option<String> {
        // Addresses are not compared, because a target may redirect a login to another one.
        let sockets: Vec<_> = sockets
            .iter()
            .filter(|socket| self.ports.contains(&socket.port))
            .collect();

        // Some kernels do not shut a failed connection's socket down. There are then more open sockets than
        // working connections. It is unknown which socket has failed, so every open one counts.
        let working = connections
            .iter()
            .filter(|connection| !connection.has_failed)
            .count();
        let open = sockets
            .iter()
            .filter(|socket| OPEN.contains(&socket.state))
            .count();
        let is_left_open = working < connections.len() && working < open;

        let has_failed = |state| SHUT_DOWN.contains(state) || (is_left_open && OPEN.contains(state));
        let socket = sockets
            .iter()
            .find(|socket| socket.queued > 1 && has_failed(&socket.state))?;
        Some(format!(
            "a failed iSCSI connection to port {} may still deliver a write (check that iscsid works)",
            socket.port
        ))
    }

    /// `None` if the kernel has not loaded iSCSI.
    fn connections(&self) -> Option<Vec<Connection>> {
        let class = self.root.join("sys/class/iscsi_connection");
        let connections = entries(&class).map(|dir| {
            let text = |name| inspect::read_to_string(dir.join(name)).unwrap_or_default();
            Connection {
                // The file `port` cannot be read after a failure.
                port: text("persistent_port").trim().parse().ok(),
                has_failed: ["failed", "down"].contains(&text("state").trim()),
            }
        });
        inspect::exists(&class).then(|| connections.collect())
    }

    fn sockets(&self) -> io::Result<Vec<Socket>> {
        let table = |name| inspect::read_to_string(self.root.join("proc/net").join(name));
        let ipv6 = match table("tcp6") {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read?,
        };
        Ok(table("tcp")?
            .lines()
            .chain(ipv6.lines())
            .filter_map(Socket::parse)
            .collect())
    }
}

impl Socket {
    /// Parses a line of `/proc/net/tcp`.
    fn parse(line: &str) -> Option<Self> {
        let fields: Vec<_> = line.split_whitespace().collect();
        let [_, own, remote, state, queues, ..] = fields[..] else {
            // The columns are a serial number, two `address:port` pairs, the state, and the lengths of the
            // queues as `send:receive`. Ports, state and lengths are hexadecimal.
            return None;
        };

        let port = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();
        Some(Self {
            own_port: port(own)?,
            port: port(remote)?,
            state: u8::from_str_radix(state, 16).ok()?,
            queued: u32::from_str_radix(queues.split_once(':')?.0, 16).ok()?,
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::fs;

    use super::*;

    /// A directory in place of sysfs and procfs, with one connection to port 3261.
    pub(crate) struct Host(tempfile::TempDir);

    impl Host {
        pub(crate) fn new(state: &str) -> Self {
            let host = Self(tempfile::tempdir().unwrap());
            host.connection(1, state);
            host.sockets("tcp", &[]);
            host
        }

        pub(crate) fn disk_sockets(&self) -> DiskSockets {
            DiskSockets::below(self.0.path().to_owned())
        }

        fn connection(&self, number: u8, state: &str) {
            let folder = format!("sys/class/iscsi_connection/connection{number}:0");
            self.write(&format!("{folder}/state"), state);
            self.write(&format!("{folder}/persistent_port"), "3261");
        }

        /// Each socket is a port, a state, and the queued bytes.
        pub(crate) fn sockets(&self, table: &str, sockets: &[(u16, u8, u32)]) {
            let mut text = "  sl  local_address rem_address   st tx_queue rx_queue".to_owned();
            for (port, state, queued) in sockets {
                text += &format!(
                    "\n   0: 0F03000A:A1B2 0203000A:{port:04X} {state:02X} {queued:08X}:00000000 01:00000123"
                );
            }
            self.write(&format!("proc/net/{table}"), &text);
        }

        fn write(&self, path: &str, text: &str) {
            let path = self.0.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
    }

    #[test]
    fn unsent_data_counts_only_on_failed_iscsi_connection() {
        for (case, state, socket, counts) in [
            ("a busy connection", "up", (3261, 1, 560), false),
            ("iscsid hangs", "failed", (3261, 4, 561), true),
            ("the target has closed too", "failed", (3261, 9, 561), true),
            ("no shutdown", "failed", (3261, 1, 560), true),
            ("a session that was logged out", "up", (3260, 4, 561), true),
            ("only the shutdown is queued", "failed", (3261, 4, 1), false),
            ("iscsid connects again", "failed", (3261, 2, 1), false),
            ("iscsid logs in again", "bound", (3261, 1, 500), false),
            ("another service", "failed", (443, 4, 561), false),
        ] {
            for table in ["tcp", "tcp6"] {
                let host = Host::new(state);
                host.sockets(table, &[socket]);
                assert_eq!(host.disk_sockets().unsent().is_some(), counts, "{case}, {table}");
            }
        }
    }

    #[test]
    fn ignores_unsent_data_on_healthy_path() {
        let host = Host::new("failed");
        host.connection(2, "up");
        host.sockets("tcp", &[(3261, 1, 560), (3261, 2, 1)]);
        assert_eq!(host.disk_sockets().unsent(), None);
    }

    #[test]
    fn nbd_checks_all_outgoing_connections_for_unsent_data() {
        for (case, stat, outgoing_ports, counts) in [
            ("a device in use", "4 0 32 1", "32768\t60999", true),
            ("the module is only loaded", "0 0 0 0", "32768\t60999", false),
            ("a client of this host is gone", "4 0 32 1", "50000\t60999", false),
        ] {
            let host = Host::new("up");
            host.write("sys/class/block/nbd0/stat", stat);
            host.write(OUTGOING_PORTS, outgoing_ports);
            host.sockets("tcp", &[(443, 4, 561)]);
            assert_eq!(host.disk_sockets().unsent().is_some(), counts, "{case}");
        }
    }

    #[test]
    fn unreadable_socket_table_matters_only_with_iscsi() {
        let host = Host::new("up");
        fs::remove_dir_all(host.0.path().join("proc")).unwrap();
        assert!(host.disk_sockets().unsent().is_some());
        fs::remove_dir_all(host.0.path().join("sys")).unwrap();
        assert_eq!(host.disk_sockets().unsent(), None);
    }
}
