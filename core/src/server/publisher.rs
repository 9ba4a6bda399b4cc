//! What a server writes to the super block: its address, its fingerprint and the unmount barrier.

use core::net::SocketAddr;

use crate::session::handshake::{KeyPair, Secret};
use crate::superblock::{SuperView, SuperWriter};

/// The purpose of an update of the super block.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Update {
    /// Tells clients where the server listens.
    Publish,
    /// Raises the unmount barrier, which deletes every record.
    Barrier,
}

/// Updates the super block for a server, one update at a time.
#[derive(Clone, Debug)]
pub(super) struct Publisher {
    pub(super) addr: SocketAddr,
    /// Proves to clients that this is the server that the super block names.
    pub(super) identity: KeyPair,
    pub(super) writer: SuperWriter,
    update: Option<Update>,
    barrier: u64,
}

impl Publisher {
    pub(super) fn new(view: &SuperView, addr: SocketAddr, identity: KeyPair) -> Self {
        Self {
            addr,
            identity,
            writer: SuperWriter::new(view),
            update: None,
            barrier: view.state.unmount_barrier,
        }
    }

    /// Volume id and key, for the handshake.
    pub(super) fn secret(&self) -> Secret<'_> {
        self.writer.current().into()
    }

    pub(super) fn quorum_count(&self) -> u16 {
        self.writer.current().quorum_count
    }

    /// The barrier that new records carry. It is ahead of the device while it is being raised.
    pub(super) const fn barrier(&self) -> u64 {
        self.barrier
    }

    /// Begins an update, unless one is under way.
    pub(super) fn begin(&mut self, update: Update) {
        if self.writer.is_busy() {
            return;
        }
        let (addr, fingerprint) = (Some(self.addr), self.identity.fingerprint());
        self.writer.start(|state| match update {
            Update::Publish => (state.server_addr, state.server_fingerprint) = (addr, fingerprint),
            Update::Barrier => state.unmount_barrier += 1,
        });
        if update == Update::Barrier {
            self.barrier += 1;
        }
        self.update = Some(update);
    }

    /// Ends the update that the writer has completed, and returns its purpose.
    pub(super) const fn finish(&mut self) -> Option<Update> {
        self.update.take()
    }

    pub(super) fn is_raising_barrier(&self) -> bool {
        self.update == Some(Update::Barrier)
    }

    pub(super) fn is_published(&self) -> bool {
        self.update.is_none() && self.writer.current().server_addr == Some(self.addr)
    }

    /// Whether a write is under way.
    pub(super) fn is_outstanding(&self) -> bool {
        self.writer.is_busy() && !self.writer.is_due()
    }
}
