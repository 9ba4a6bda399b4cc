//! What the etcd gateway, `ostrakon-etcd`, shares with this library apart from its options: logging, limits,
//! local users, and the handling of files that exceed memory. Not for other programs.

mod log;

pub use self::log::{format_date, log, warn};

/// The default of `--max-request-bytes`, as in etcd. The store may allow less.
pub const REQUEST_BYTES_MAX: usize = 1536 * 1024;
