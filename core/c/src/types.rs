//! The C API's plain data types: the configuration, and disk, network and fence requests. Values from C
//! are integers rather than enums, so that they can be validated. A *mount* is one node.

use crate::{OSTRAKON_FENCE_PARAM_BYTES, ostrakon_service};

/// Identifies one candidacy or leadership. Ordered by term, then rid. All 0 means none. The term is the
/// fencing token.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ostrakon_ballot {
    /// The election number.
    pub term: u64,
    /// The candidate's node ID.
    pub rid: u64,
}

/// An IP address and a port.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ostrakon_address {
    /// In network order; the first four bytes for IPv4.
    pub ip: [u8; 16],
    /// Scope of an IPv6 address, else 0.
    pub scope: u32,
    /// Port, in host byte order.
    pub port: u16,
    /// 4, 6, or 0 for none.
    pub family: u8,
    /// 0.
    pub reserved: u8,
}

/// The configuration of one mount. Initialize it with `ostrakon_config_default`. Times are in microseconds.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_config {
    /// `sizeof(ostrakon_config)`. The library does not read it.
    pub size: u32,
    /// Maximum blocks per disk request, 1 to 128. Each disk buffer must hold this many.
    pub transfer_blocks: u32,
    /// This mount's node ID: random, nonzero and never reused.
    pub rid: u64,
    /// 32 random bytes, not all 0 and never reused. All session keys are derived from them.
    pub seed: [u8; 32],
    /// This machine's ID, or 0 if it has none.
    pub host: u64,
    /// The ID of this boot, or all 0 if it has none.
    pub boot: [u8; 16],
    /// W: the longest that a write from a live process may stay in flight.
    pub write_time_max_us: u64,
    /// The failure-detection time, which also sets the heartbeat and disk polling intervals. A leader
    /// that stalls for half of it may be fenced.
    pub silence_max_us: u64,
    /// A known client is evicted if it does not reconnect within this time.
    pub recovery_time_us: u64,
    /// Timeout of a clean shutdown, or 0 for none. After it the mount ends, and its client record stays.
    /// If it cannot stop leading within this time plus W, its ballot stays too.
    pub unmount_time_max_us: u64,
    /// Time allowed for stepping down after a resignation or unmount. A deposed leader has 2 s plus W.
    pub step_down_time_us: u64,
    /// Voters: the leader's lease duration, counted from each renewing disk read. 0 for no lease.
    pub lease_us: u64,
    /// Voters with a lease: the watchdog's worst-case time to reset a frozen leader. 0 without one.
    pub linger_us: u64,
    /// Voters: the timeout for fencing a predecessor, after which another voter may try.
    pub fence_time_max_us: u64,
    /// Voters: the maximum clock drift of any host, in parts per million.
    pub clock_error_ppm: u32,
    /// 1 for a voter, 0 for a plain client. A voter also needs `server_addr`, and `can_fence` or `lease_us`.
    pub voter: u8,
    /// Voters: 1 if this platform can fence others.
    pub can_fence: u8,
    /// 0.
    pub reserved: [u8; 2],
    /// Voters: the address to listen on as leader.
    pub server_addr: ostrakon_address,
    /// Voters: the value that others use to fence this machine.
    pub fence_param: [u8; OSTRAKON_FENCE_PARAM_BYTES],
    /// The request handler to run as leader, or null. The struct is copied, but its context is not.
    pub service: *const ostrakon_service,
}

/// The kind of a disk request.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_disk_kind {
    /// Read `count` blocks from `first_block`.
    Read = 0,
    /// Write `count` blocks from `first_block`.
    Write = 1,
    /// Make every completed write durable.
    Flush = 2,
}

/// A disk request. Complete it with `ostrakon_handle_disk` within `limit_us`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_disk_request {
    /// The kind of the request.
    pub kind: ostrakon_disk_kind,
    /// Identifies the request until it completes.
    pub id: u32,
    /// First block.
    pub first_block: u64,
    /// The timeout.
    pub limit_us: u64,
    /// Blocks, 1 to `transfer_blocks`.
    pub count: u32,
    /// 1 if a write must be durable when it completes; 0 if it may wait for the next flush.
    pub durable: u32,
}

/// How a disk request ended.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_disk_outcome {
    /// The request succeeded.
    Done = 0,
    /// The device reported a medium error.
    Medium = 1,
    /// The request timed out. A write may still take effect, up to `write_time_max_us` after submission.
    TimedOut = 2,
    /// Any other error.
    Failed = 3,
}

/// The kind of a network request.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_net_kind {
    /// Accept connections at `address`.
    Listen = 0,
    /// Close the listener.
    Unlisten = 1,
    /// Open connection `conn` to `address`. Report the result with `ostrakon_handle_connected` or
    /// `ostrakon_handle_closed`.
    Connect = 2,
    /// Close connection `conn` now, and report nothing. Bytes already passed to `send` should still be sent.
    Close = 3,
}

/// A network request.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_net_request {
    /// The kind of the request.
    pub kind: ostrakon_net_kind,
    /// The connection, for CONNECT and CLOSE.
    pub conn: u32,
    /// The address, for LISTEN and CONNECT.
    pub address: ostrakon_address,
}

/// A request to fence a node, the victim, so that it can issue no more writes. The
/// `ostrakon_fence_outcome` says whether earlier writes may still be in flight.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_fence_request {
    /// The victim's ballot.
    pub victim: ostrakon_ballot,
    /// The victim's machine ID.
    pub host: u64,
    /// The victim's boot ID.
    pub boot: [u8; 16],
    /// The victim's `server_addr`.
    pub address: ostrakon_address,
    /// The fencing parameter that the victim published.
    pub fence_param: [u8; OSTRAKON_FENCE_PARAM_BYTES],
    /// 1 for the first try.
    pub attempt: u32,
    /// 0.
    pub reserved: u32,
}

/// The outcome of a fence request.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_fence_outcome {
    /// In progress. Report the outcome later with `ostrakon_handle_fence`.
    Pending = 0,
    /// The victim can never write again. The storage may still apply an in-flight write within W.
    Done = 1,
    /// The fence was refused or not confirmed, so the victim may still write.
    Failed = 2,
    /// Like DONE, and no write is in flight from the victim or from any leader that it fenced.
    Drained = 3,
}
