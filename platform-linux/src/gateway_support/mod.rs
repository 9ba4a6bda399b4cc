//! What the etcd gateway, `ostrakon-etcd`, shares with this library apart from its options: logging, limits,
//! local users, and the handling of files that exceed memory. Not for other programs.

mod log;

pub use self::log::{format_date, log, warn};

/// The default of `--max-request-bytes`, as in etcd. The store may allow less.
pub const REQUEST_BYTES_MAX: usize = 1536 * 1024;

/// The byte that the gateway sends to its voter every second. It may arrive in the middle of a line of JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Heartbeat {
    /// It takes calls.
    Serves = 1,
    /// It refuses calls, because the store has an unfinished import.
    AwaitsImport = 2,
}
