//! Heap storage for the leader's client and connection slots, since core itself does not allocate. The
//! size is fixed, and the memory is allocated only when the node first leads.

use ostrakon_core::Memory;
use ostrakon_core::bounds::UNAUTHENTICATED_MAX;
use ostrakon_core::server::{ClientSlot, ConnSlot};
use rustix::process::{Resource, getrlimit};

/// Maximum number of unauthenticated connections, further limited to an eighth of the file limit. Under a
/// flood each is closed after a second, and one host cannot easily open this many per second.
const UNAUTHENTICATED_SLOTS: usize = 2_048;

fn unauthenticated_slots() -> usize {
    let files = getrlimit(Resource::Nofile).current;
    let files = files.map_or(usize::MAX, |files| files as usize);
    UNAUTHENTICATED_SLOTS.min(files / 8).max(UNAUTHENTICATED_MAX)
}

/// Memory for the clients of a volume. It is allocated when the node first leads.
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
            && let Some(conns) = try_filled(self.count + unauthenticated_slots(), ConnSlot::default)
            && let Some(clients) = try_filled(self.count, ClientSlot::default)
        {
            self.clients = clients.into();
            self.conns = conns.into();
        }
        (&mut self.clients, &mut self.conns)
    }

    fn is_allocation_pending(&self) -> bool {
        self.clients.len() < self.count
    }
}

/// Allocates a vector, or returns `None` when out of memory, where a normal allocation would abort.
pub(super) fn try_filled<T>(length: usize, value: impl FnMut() -> T) -> Option<Vec<T>> {
    let mut items: Vec<T> = Vec::new();
    items.try_reserve_exact(length).ok()?;
    items.resize_with(length, value);
    Some(items)
}
