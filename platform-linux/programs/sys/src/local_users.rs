//! Tells which local user has opened a loopback connection.

use std::io;
use std::net::SocketAddr;
use std::sync::LazyLock;

use ostrakon_linux_shim::untrusted::printable;

use crate::root::Root;
use crate::tcp::Connection;

/// The UID that stands for every user whom this user namespace does not map. `None` if it maps all.
static UNMAPPED: LazyLock<Option<u32>> = LazyLock::new(|| {
    const DEFAULT: u32 = 65_534;

    let root = Root::default();
    let map = root.text("/proc/self/uid_map");
    // A kernel without user namespaces has no such file.
    let maps_all = map.is_empty() || map.split_whitespace().eq(["0", "0", "4294967295"]);
    (!maps_all).then(|| {
        root.text("/proc/sys/kernel/overflowuid")
            .parse()
            .unwrap_or(DEFAULT)
    })
});

/// The UID of the client that has connected from `client` to `server`.
///
/// # Errors
/// If the kernel cannot tell, as when the client has already closed its socket.
pub fn user_of_client(client: SocketAddr, server: SocketAddr) -> io::Result<u32> {
    let canonical = |addr: SocketAddr| SocketAddr::new(addr.ip().to_canonical(), addr.port());
    let connection = Connection {
        local: canonical(client),
        peer: canonical(server),
    };

    match connection.owner()? {
        None => Err(io::Error::other(
            "the kernel shows no open socket for it: the client has closed it, a NAT rule has redirected it, or the \
             module tcp_diag is missing",
        )),
        Some(uid) if Some(uid) == *UNMAPPED => Err(io::Error::other(
            "its UID is not mapped in the gateway's user namespace",
        )),
        Some(uid) => Ok(uid),
    }
}

/// A user as `--allow-local-users` takes it: the name from `/etc/passwd`, or else the number. A directory
/// service is not asked, because it may hang.
pub fn user_name(uid: u32) -> String {
    let number = uid.to_string();
    let accounts = Root::default().text("/etc/passwd");
    let account = accounts
        .lines()
        .find(|line| line.split(':').nth(2) == Some(&number));
    account
        .and_then(|line| line.split(':').next())
        .map_or(number, printable)
}
