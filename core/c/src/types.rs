//! The structures of the interface. Values from C are plain integers, so that they can be checked.

use crate::{OSTRAKON_FENCE_PARAM_BYTES, ostrakon_service};

/// One candidacy: ordered by term, then rid. Both 0 where there is none. The term is the fencing
/// token.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ostrakon_ballot {
    /// Number of the election.
    pub term: u64,
    /// The mount that was elected.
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

/// The choices of a platform for one mount. Fill it with `ostrakon_config_default` first. Times are
/// microseconds.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_config {
    /// `sizeof(ostrakon_config)`.
    pub size: u32,
    /// Blocks that one disk request may span, 1 to 128. A disk buffer has room for as many.
    pub transfer_blocks: u32,
    /// Identity of this mount: random, not 0, never used before.
    pub rid: u64,
    /// 32 bytes of the platform's entropy, not all 0, never used before: the keys of every
    /// connection come from them.
    pub seed: [u8; 32],
    /// This machine; 0 if it has no identity.
    pub host: u64,
    /// This boot of the machine; all 0 if it has no identity.
    pub boot: [u8; 16],
    /// W: the longest time that a write of a living process may take.
    pub write_time_max_us: u64,
    /// The failure-detection time, which the heartbeat and the doorbell follow. See
    /// docs/firmware/failover.md.
    pub silence_max_us: u64,
    /// A client that is known and does not return within this time is evicted.
    pub recovery_time_us: u64,
    /// After this time without an answer, a mount that leaves ends, and its record stays. If it
    /// cannot stop leading within the same time plus W, its ballot stays, too. 0 waits for ever.
    pub unmount_time_max_us: u64,
    /// How long the platform of a leader that resigns or leaves has to step down. A deposed leader
    /// has 2 s plus W.
    pub step_down_time_us: u64,
    /// A voter: how long one look gives the right to act; 0 promises no lease.
    pub lease_us: u64,
    /// A voter under a lease: the longest time until the watchdog resets a frozen leader. 0 if
    /// there is none.
    pub linger_us: u64,
    /// A voter: how long a predecessor's fence may take. After that, another voter may try.
    pub fence_time_max_us: u64,
    /// A voter: largest rate error of a host's clock, in parts per million.
    pub clock_error_ppm: u32,
    /// 1 for a voter, 0 for a plain client.
    pub voter: u8,
    /// A voter: 1 if this platform can fence others.
    pub can_fence: u8,
    /// 0.
    pub reserved: [u8; 2],
    /// A voter: where it listens when it serves.
    pub server_addr: ostrakon_address,
    /// A voter: what others need to fence it.
    pub fence_param: [u8; OSTRAKON_FENCE_PARAM_BYTES],
    /// A service of the server beyond electing, or null. The struct is copied, its context is not.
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

/// A disk request. It must be answered by `ostrakon_handle_disk` within `limit_us`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_disk_request {
    /// The kind of the request.
    pub kind: ostrakon_disk_kind,
    /// Names the request until it is answered.
    pub id: u32,
    /// First block.
    pub first_block: u64,
    /// Microseconds within which it must be answered.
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
    /// The device itself says that the medium is bad there.
    Medium = 1,
    /// No answer within the limit. A write may still land, up to `write_time_max_us` after it was
    /// given out.
    TimedOut = 2,
    /// Anything else.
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
    /// Open connection `conn` to `address`. Answered by `ostrakon_handle_connected` or
    /// `ostrakon_handle_closed`.
    Connect = 2,
    /// Close connection `conn` at once, without an answer. Bytes already passed to `send` should
    /// still go out.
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

/// A mount to be fenced: it must issue no write any more. `ostrakon_fence_outcome` says what may
/// still be under way.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_fence_request {
    /// The victim's ballot.
    pub victim: ostrakon_ballot,
    /// The machine it runs on.
    pub host: u64,
    /// The boot of that machine.
    pub boot: [u8; 16],
    /// Where it listens, or would.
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
    /// Not known yet: `ostrakon_handle_fence` takes the outcome.
    Pending = 0,
    /// The victim is silent for good. The storage may still carry out its last write, within W.
    Done = 1,
    /// The fence was refused or not confirmed, so the victim may still write.
    Failed = 2,
    /// Like DONE, and no write of the victim is under way any more. The same must hold for the
    /// leaders that the victim had fenced.
    Drained = 3,
}
