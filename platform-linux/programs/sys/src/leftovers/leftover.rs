//! The result of a failed clean-stop check: what a former leader has left on this host, the message for
//! the operator, and what must be recorded for the next node on this host.

use std::fmt;
use std::net::IpAddr;

use ostrakon_core::Rid;

use super::OpenDevice;
use crate::problem::Problem;

/// Something from a former leadership that is, or may be, still active.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Leftover {
    /// A floating IP of the service could not be removed.
    StuckAddress(String),
    /// An IP address has appeared since the program started.
    NewAddress(IpAddr),
    /// The addresses cannot be read, with this error.
    UnknownAddresses(String),
    /// The OCF agent or systemd has not confirmed the stop.
    NotStopped(String),
    /// A device that the program or a hook had mounted is still held.
    Mounted(String),
    /// The program's supervisor process may have missed a mount.
    UnseenMounts,
    /// The supervisor process was killed, or has failed.
    Unwatched,
    /// A dead node's hook is still running, with this pid.
    HookRuns(i32),
    HookFailed(String),
    /// A process or the kernel still uses a disk.
    DiskUser(String),
    /// A write in a cache, a queue or a socket.
    Write(String),
    OpenDevice(OpenDevice),
}

/// How a leftover is made known to the next node on this host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RemountAction {
    /// Remove the lock file. A free lock would wrongly suggest that this host is quiesced.
    RemoveLock,
    /// Record that writes were pending, which the next node can check again.
    NoteWrites,
    /// The existing marker files already say what to check.
    Nothing,
}

impl Leftover {
    pub(super) const fn remount_action(&self) -> RemountAction {
        match self {
            Self::StuckAddress(_)
            | Self::NewAddress(_)
            | Self::NotStopped(_)
            | Self::Mounted(_)
            | Self::UnseenMounts
            | Self::DiskUser(_)
            | Self::OpenDevice(_) => RemountAction::RemoveLock,
            Self::Write(_) => RemountAction::NoteWrites,
            Self::UnknownAddresses(_) | Self::Unwatched | Self::HookRuns(_) | Self::HookFailed(_) => {
                RemountAction::Nothing
            }
        }
    }

    /// The message and remedy, if this is a leftover of the dead node `rid`.
    pub fn of_dead_node(&self, rid: Rid) -> String {
        let confirm = format!("run `ostrakon fence DEVICE {rid} --confirmed`");
        let rest = match self {
            Self::Mounted(held) => {
                format!("but a device that its program or hook mounted was not released: {held}")
            }
            Self::NotStopped(why) => {
                format!(
                    "and {why}. Another host must fence this one. Or stop the resource manually, then \
                     {confirm}"
                )
            }
            Self::HookRuns(_) => format!("and {self}: wait for it to exit, or kill it"),
            Self::HookFailed(error) => {
                format!("and --on-deposed failed: {error}. Perform its steps manually, then {confirm}")
            }
            Self::NewAddress(_) => format!(
                "and {self} was added while its program ran. Remove the address. If it is not the program's, {confirm}"
            ),
            Self::UnknownAddresses(error) => format!("and an address may still be assigned: {error}"),
            _ => return self.to_string(),
        };
        format!("the former leader died on this host, {rest}")
    }

    /// The message and remedy, if this prevents a node from registering its reservation key.
    pub fn before_registering(&self) -> Problem {
        let remedy = match self {
            Self::OpenDevice(OpenDevice::Noted(note)) => format!(
                "Reboot this host. If you have closed that device, remove {} instead",
                note.display()
            ),
            _ => "Stop whatever uses them, or reboot this host".to_owned(),
        };
        Problem::new(
            format!(
                "{self}; this host cannot register its reservation key while anything on this host could \
                 write to the disks"
            ),
            remedy,
        )
    }
}

impl fmt::Display for Leftover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StuckAddress(words)
            | Self::NotStopped(words)
            | Self::Mounted(words)
            | Self::HookFailed(words)
            | Self::DiskUser(words)
            | Self::Write(words) => f.write_str(words),
            Self::NewAddress(address) => write!(f, "address {address}"),
            Self::UnknownAddresses(error) => write!(f, "cannot check for leftovers of the program: {error}"),
            Self::UnseenMounts => f.write_str("its mounts could not all be checked in time"),
            Self::Unwatched => {
                f.write_str("the program's supervisor was killed, so its filesystems may still be mounted")
            }
            Self::HookRuns(process) => write!(f, "its hook is still running as process {process}"),
            Self::OpenDevice(OpenDevice::Seen) => {
                f.write_str("a device that it opened is still open, possibly with a write in flight")
            }
            Self::OpenDevice(OpenDevice::Noted(_)) => f.write_str(
                "an earlier program on this host left a device open, possibly with a write in flight",
            ),
        }
    }
}
