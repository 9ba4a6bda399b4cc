//! Allocates disk request IDs. The top byte names the state machine that made the request, so that
//! `Mount` and `Elector` can route its completion without a table.

use crate::platform::disk::IoId;

/// The state machine that made a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
pub(crate) enum Owner {
    Election = 1,
    Server = 2,
    /// Also the reads of `Mount` itself, and an elector's I/O outside the election.
    Client = 3,
    /// The server's storage backend, such as the key-value store.
    #[cfg(feature = "store")]
    Backend = 4,
}

impl Owner {
    /// Whose request this is.
    pub(crate) const fn of(id: IoId) -> Option<Self> {
        match id.0 >> 24 {
            1 => Some(Self::Election),
            2 => Some(Self::Server),
            3 => Some(Self::Client),
            #[cfg(feature = "store")]
            4 => Some(Self::Backend),
            _ => None,
        }
    }
}

#[cfg(feature = "store")]
impl IoId {
    /// Whether the request is of the service's backend, such as the store. A platform may give the
    /// election's requests a path of their own, so that they never wait behind these.
    pub const fn is_of_backend(self) -> bool {
        matches!(Owner::of(self), Some(Owner::Backend))
    }
}

/// Generates the request ids of one owner.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct IoIds {
    owner: Owner,
    next: u32,
}

impl IoIds {
    pub(crate) const fn new(owner: Owner) -> Self {
        Self { owner, next: 0 }
    }

    /// The next id. Ids repeat after 2^24 requests.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) const fn next_id(&mut self) -> IoId {
        self.next = (self.next + 1) & 0x00ff_ffff;
        IoId(((self.owner as u32) << 24) | self.next)
    }
}
