//! Why a request fails, and the numbers that stand for that in frames and on the disk.

use core::fmt;

/// Why a request has failed. Unless stated otherwise, it has changed nothing.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Error {
    /// The application has rejected the request, with a code of its own.
    Rejected(u16),
    /// The request exceeds the limit for messages.
    RequestTooLarge,
    /// The response would exceed the limit for messages.
    ResponseTooLarge,
    /// The state would exceed its limit.
    StateTooLarge,
    /// This client's previous request is still outstanding.
    Busy,
    /// The volume belongs to an application with another name or version.
    WrongApplication,
    /// What this client held was reclaimed. The request may have been applied before that.
    Evicted,
    /// The leader cannot serve. A former leader may have applied the request.
    Unavailable(Problem),
    /// The application has fenced clients, and this one has not registered.
    NotRegistered,
    /// The leader has refused the registration, because it could not fence this client's host.
    NotFenceable,
    /// The leader has refused the registration, because its table of fenced clients is full.
    TooManyFencedClients,
}

/// Why a leader cannot serve. It then writes nothing to the application's area.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Problem {
    /// Neither copy of the state is intact.
    Corrupt,
    /// The area holds a store, another volume's state, or unknown data.
    Occupied,
    /// The volume has fewer than [`Spec::disk_blocks`](super::Spec::disk_blocks) reserved blocks.
    VolumeTooSmall,
    /// The leader does not run the volume's application, in its version and format.
    OtherApplication,
    /// The stored state, or its size after a reclaim, exceeds this leader's limits.
    LimitsTooSmall,
    /// This leader has less than [`Spec::memory_bytes`](super::Spec::memory_bytes).
    MemoryTooSmall,
    /// The leader has not admitted this client, because the volume's client table is full.
    ClientTableFull,
    /// The state was imported, and this leader lacks [`Application::restored`](super::Application::restored).
    RestoreUnsupported,
}

impl Problem {
    /// Whether the leader hands over. A volume may be large enough for a voter with lower limits.
    pub(super) const fn makes_unfit(self) -> bool {
        self.is_local() || matches!(self, Self::VolumeTooSmall)
    }

    /// Whether the fault is certainly with this voter, so that requests wait for another leader.
    pub(super) const fn is_local(self) -> bool {
        matches!(
            self,
            Self::OtherApplication | Self::LimitsTooSmall | Self::MemoryTooSmall | Self::RestoreUnsupported
        )
    }
}

/// Each result's number is its index. The numbers are stored and sent, so new results go at the end.
const RESULTS: [Result<(), Error>; 18] = [
    Ok(()),
    Err(Error::RequestTooLarge),
    Err(Error::ResponseTooLarge),
    Err(Error::StateTooLarge),
    Err(Error::Busy),
    Err(Error::WrongApplication),
    Err(Error::Evicted),
    Err(Error::Unavailable(Problem::Corrupt)),
    Err(Error::Unavailable(Problem::Occupied)),
    Err(Error::Unavailable(Problem::VolumeTooSmall)),
    Err(Error::Unavailable(Problem::OtherApplication)),
    Err(Error::Unavailable(Problem::LimitsTooSmall)),
    Err(Error::Unavailable(Problem::MemoryTooSmall)),
    Err(Error::NotRegistered),
    Err(Error::NotFenceable),
    Err(Error::TooManyFencedClients),
    Err(Error::Unavailable(Problem::ClientTableFull)),
    Err(Error::Unavailable(Problem::RestoreUnsupported)),
];

/// Added to an application's own code.
const REJECTED: u32 = 1 << 16;

impl Error {
    /// Clients act on the protocol's own errors, so an application must not send them.
    pub(super) const fn restricted_to_application(self) -> Self {
        match self {
            Self::Rejected(_) | Self::RequestTooLarge | Self::ResponseTooLarge | Self::StateTooLarge => self,
            _ => Self::Rejected(u16::MAX),
        }
    }

    /// The error's number in the formats and in C. Never 0, which is success.
    #[doc(hidden)]
    pub fn number(self) -> u32 {
        match self {
            Self::Rejected(code) => REJECTED + u32::from(code),
            _ => RESULTS.iter().take_while(|&&result| result != Err(self)).count() as u32,
        }
    }
}

pub(super) fn decode_result(number: u32) -> Option<Result<(), Error>> {
    match number.checked_sub(REJECTED) {
        Some(code) => Some(Err(Error::Rejected(code.try_into().ok()?))),
        None => RESULTS.get(number as usize).copied(),
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rejected(code) => {
                return write!(f, "the application has rejected the request with code {code}");
            }
            Self::Unavailable(problem) => return problem.fmt(f),
            Self::RequestTooLarge => "the request exceeds message_bytes: shorten it, or raise that limit",
            Self::ResponseTooLarge => {
                "the response would exceed message_bytes, so nothing was changed: raise that limit"
            }
            Self::StateTooLarge => {
                "the state would exceed state_bytes, so nothing was changed: raise that limit"
            }
            Self::Busy => "the previous request is still outstanding: wait for its response, or cancel it",
            Self::WrongApplication => {
                "the volume belongs to another application or version: check the device"
            }
            Self::Evicted => "this client was evicted and lost its resources",
            Self::NotRegistered => "the application has fenced clients: register before the first request",
            Self::NotFenceable => {
                "the leader could not fence this host: list its address as a client in each voter's fence map"
            }
            Self::TooManyFencedClients => {
                "the table of fenced clients is full: confirm the fences of lost clients, or raise that limit"
            }
        })
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Corrupt => {
                "both copies of the application's state are corrupt: repair the disk, or restore the volume"
            }
            Self::Occupied => {
                "the application's area holds a store, another volume's state or unknown data: use a blank device"
            }
            Self::VolumeTooSmall => {
                "the volume is too small for the application: grow it, or use a new one for fewer clients"
            }
            Self::OtherApplication => {
                "the leader does not run this application and version: start a voter that does"
            }
            Self::LimitsTooSmall => {
                "the state exceeds this voter's limits: raise state_bytes or message_bytes"
            }
            Self::MemoryTooSmall => {
                "the leader has too little memory: give it memory_bytes for the volume's clients"
            }
            Self::ClientTableFull => {
                "the client table is full: stop a client, or use a new volume for more clients"
            }
            Self::RestoreUnsupported => {
                "the state is from a backup, so IDs could repeat: implement `restored`, and advance them there"
            }
        })
    }
}

impl core::error::Error for Error {}
