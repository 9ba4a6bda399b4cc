//! Memory of a server. Its size is known when the server starts.

use ostrakon_core::bounds::UNAUTHENTICATED_MAX;
use ostrakon_core::server::{ClientSlot, ConnSlot, Memory};
use rustix::process::{Resource, getrlimit};

/// The most unauthenticated connections at once. Fewer if this process may not open eight times as
/// many files. Under a flood, each is closed after a second. One host cannot easily open so many in
/// a second.
const UNAUTHENTICATED_ROOM: usize = 2_048;

fn unauthenticated() -> usize {
    let files = getrlimit(Resource::Nofile).current;
    let files = files.map_or(usize::MAX, |files| files as usize);
    UNAUTHENTICATED_ROOM.min(files / 8).max(UNAUTHENTICATED_MAX)
}

/// Memory for the clients of a volume. It is allocated only when the mount leads.
#[derive(Clone, Debug, Default)]
pub struct HeapMemory {
    count: usize,
    clients: Box<[ClientSlot]>,
    conns: Box<[ConnSlot]>,
}

impl HeapMemory {
    /// Memory of a plain client, which never serves.
    pub fn none() -> Self {
        Self::default()
    }

    /// Memory for this many clients, their connections, and some unauthenticated connections.
    pub fn clients(count: u32) -> Self {
        Self {
            count: count as usize,
            ..Self::default()
        }
    }
}

impl Memory for HeapMemory {
    fn slots(&mut self) -> (&mut [ClientSlot], &mut [ConnSlot]) {
        if self.is_allocation_pending()
            && let Some(conns) = try_filled(self.count + unauthenticated(), ConnSlot::default)
            && let Some(clients) = try_filled(self.count, ClientSlot::default)
        {
            (self.clients, self.conns) = (clients.into(), conns.into());
        }
        (&mut self.clients, &mut self.conns)
    }

    fn is_allocation_pending(&self) -> bool {
        self.clients.len() < self.count
    }
}

/// `None` if the system refuses the memory. An ordinary allocation would end the process.
pub(super) fn try_filled<T>(length: usize, value: impl FnMut() -> T) -> Option<Vec<T>> {
    let mut items: Vec<T> = Vec::new();
    items.try_reserve_exact(length).ok()?;
    items.resize_with(length, value);
    Some(items)
}
