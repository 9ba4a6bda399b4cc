//! C entry points for hardware failure detection in a controller pair. A liveness signal from the peer
//! speeds up failover and can reduce heartbeat writes. Safety never depends on it.

use ostrakon_core::{Instant, PeerSignal};

use crate::convert::{Outcome, read_bool};
use crate::{elector, memory, ostrakon_elector, ostrakon_error, ostrakon_mount};

/// The peer's state according to a power-good pin or heartbeat wire. Safety never depends on it.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ostrakon_peer_signal {
    /// There is no signal. This is the default.
    Unknown = 0,
    /// The peer is running.
    Alive = 1,
    /// The peer has failed. After ALIVE, this starts a failover at once. A leader that still responds
    /// on the disk is not fenced.
    Down = 2,
    /// Two independent lines show that the other controller of a pair is off or in reset. After ALIVE, this starts an
    /// election without any check on the disk, so a wrong STOPPED gets a healthy leader fenced.
    Stopped = 3,
}

pub(crate) fn read_signal(signal: u32) -> Outcome<PeerSignal> {
    match signal {
        unknown if unknown == ostrakon_peer_signal::Unknown as u32 => Ok(PeerSignal::Unknown),
        alive if alive == ostrakon_peer_signal::Alive as u32 => Ok(PeerSignal::Alive),
        down if down == ostrakon_peer_signal::Down as u32 => Ok(PeerSignal::Down),
        stopped if stopped == ostrakon_peer_signal::Stopped as u32 => Ok(PeerSignal::Stopped),
        _ => Err(ostrakon_error::UnknownValue),
    }
}

/// Sets the `ostrakon_peer_signal` of a voter. With a kit, use `ostrakon_kit_set_peer_signal`.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_set_peer_signal(
    mount: *mut ostrakon_mount,
    now_us: u64,
    level: u32,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        memory::enter(mount, |mount| {
            mount.set_peer_signal(Instant(now_us), read_signal(level)?);
            Ok(())
        })
    }
}

/// Like `ostrakon_set_peer_signal`.
///
/// # Safety
/// `elector` is null or comes from `ostrakon_elector_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_set_peer_signal(
    elector: *mut ostrakon_elector,
    now_us: u64,
    level: u32,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        elector::enter(elector, |elector| {
            elector.set_peer_signal(Instant(now_us), read_signal(level)?);
            Ok(())
        })
    }
}

/// With 1, a leader writes its heartbeat only every 5 s while its peer signal is ALIVE. A failure that
/// the standby's signal misses then takes 12 s to detect. Each start resets this to 0.
///
/// # Safety
/// `elector` is null or comes from `ostrakon_elector_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_allow_slow_heartbeat(
    elector: *mut ostrakon_elector,
    allowed: u8,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        elector::enter(elector, |elector| {
            elector.allow_slow_heartbeat(read_bool(allowed)?);
            Ok(())
        })
    }
}
