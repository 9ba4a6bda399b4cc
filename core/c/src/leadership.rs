//! The leadership state passed to the C `follow` callback, which starts and stops the leader's work. Also
//! the entry points that influence who leads: resignation, election priority and reachability.

use ostrakon_core::{Eagerness, Instant, Leadership, Remains};

use crate::convert::{Outcome, read_bool};
use crate::guard::enter_body;
use crate::memory::{MountBody, enter};
use crate::{ostrakon_ballot, ostrakon_error, ostrakon_mount};

/// Whether this machine must lead or step down.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_leadership_kind {
    /// This machine is not the leader. Earlier leader work can still be running only if the mount ended
    /// as FORCED or NOT_STEPPED_DOWN. In that case, reset the machine.
    None = 0,
    /// Act as leader under `ballot`.
    Lead = 1,
    /// Stop all leader work, and return NOTHING from `follow` by `by_us`.
    StepDown = 2,
}

/// The leadership state. Start and stop services based on this state, never on events.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ostrakon_leadership {
    /// Lead, step down, or neither.
    pub kind: ostrakon_leadership_kind,
    /// 0.
    pub reserved: u32,
    /// The leader's ballot. Its term only grows, so it can serve as a fencing token.
    pub ballot: ostrakon_ballot,
    /// Lease expiry, which later calls may extend. All leader work must stop on its own by then.
    /// `UINT64_MAX` without a lease.
    pub until_us: u64,
    /// STEP_DOWN: the deadline for completing it.
    pub by_us: u64,
}

impl From<Leadership> for ostrakon_leadership {
    fn from(leadership: Leadership) -> Self {
        use ostrakon_leadership_kind as Kind;
        let (kind, ballot, until, by) = match leadership {
            Leadership::None => (Kind::None, ostrakon_ballot::default(), Instant(0), Instant(0)),
            Leadership::Lead { ballot, until } => (Kind::Lead, ballot.into(), until, Instant(0)),
            Leadership::StepDown { ballot, by, until } => (Kind::StepDown, ballot.into(), until, by),
        };
        Self {
            kind,
            reserved: 0,
            ballot,
            until_us: until.0,
            by_us: by.0,
        }
    }
}

/// The result of `follow` for STEP_DOWN: whether any leader work is left on this machine.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_remains {
    /// Still stopping. `follow` is called again in the next turn.
    Unknown = 0,
    /// Everything has stopped: no process, mounted file system, address or pending write is left.
    Nothing = 1,
    /// Something cannot be stopped. The mount ends with NOT_STEPPED_DOWN, as it does if the result is
    /// still UNKNOWN two seconds after `by_us`. The next leader fences this machine, or waits for its
    /// lease to expire.
    Something = 2,
}

/// Converts the `follow` callback's result. An invalid value counts as UNKNOWN.
pub(crate) const fn read_remains(remains: u32) -> Option<Remains> {
    match remains {
        nothing if nothing == ostrakon_remains::Nothing as u32 => Some(Remains::Nothing),
        something if something == ostrakon_remains::Something as u32 => Some(Remains::Something),
        _ => None,
    }
}

/// Gives up leadership cleanly, and refrains from candidacy for a while. The mount keeps running.
/// STEP_DOWN follows if this machine leads.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_resign(mount: *mut ostrakon_mount, now_us: u64) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            mount.resign(Instant(now_us));
            Ok(())
        })
    }
}

/// Election priority: how soon a voter becomes a candidate when there is no leader. It still votes for
/// others.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_eagerness {
    /// After the default delay.
    Usual = 0,
    /// Immediately, if the leader stopped cleanly. Use it on a switchover target. It also cancels the
    /// hold-off after a resignation.
    Invited = 1,
    /// Only if no other voter has become a candidate for 2 s.
    Reluctant = 2,
    /// Never. If all voters choose this, there is no leader.
    Unwilling = 3,
}

pub(crate) fn read_eagerness(eagerness: u32) -> Outcome<Eagerness> {
    match eagerness {
        usual if usual == ostrakon_eagerness::Usual as u32 => Ok(Eagerness::Usual),
        invited if invited == ostrakon_eagerness::Invited as u32 => Ok(Eagerness::Invited),
        late if late == ostrakon_eagerness::Reluctant as u32 => Ok(Eagerness::Reluctant),
        never if never == ostrakon_eagerness::Unwilling as u32 => Ok(Eagerness::Unwilling),
        _ => Err(ostrakon_error::UnknownValue),
    }
}

/// Sets the `ostrakon_eagerness` for later elections. Does not end a leadership or a candidacy.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_set_eagerness(
    mount: *mut ostrakon_mount,
    eagerness: u32,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            mount.set_eagerness(read_eagerness(eagerness)?);
            Ok(())
        })
    }
}

/// Sets whether this leader does useful work even if no other mount reaches it. With 1, the leader
/// does not yield because its `server_addr` may be wrong. The default is 0.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_set_useful_alone(mount: *mut ostrakon_mount, useful: u8) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            mount.set_useful_alone(read_bool(useful)?);
            Ok(())
        })
    }
}

/// Sets whether this voter's link is up and it has its address. The default is 1. With 0, a leader
/// resigns as soon as a reachable voter can take over, and a standby leads only if no reachable voter
/// does.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_set_reachable(
    mount: *mut ostrakon_mount,
    now_us: u64,
    reachable: u8,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    let outcome = unsafe { enter_body(mount, |body| set_reachable(body, Instant(now_us), reachable)) };
    outcome.flatten().err().unwrap_or(ostrakon_error::None)
}

fn set_reachable(body: &mut MountBody, now: Instant, reachable: u8) -> Outcome {
    let is_reachable = read_bool(reachable)?;
    // A kit sets the reachability on every poll, and takes it from here.
    #[cfg(feature = "kit")]
    {
        body.is_reachable = is_reachable;
    }
    body.mount.set_reachable(now, is_reachable);
    Ok(())
}
