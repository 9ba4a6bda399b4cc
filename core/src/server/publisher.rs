//! The server's superblock updates.
//!
//! At startup it publishes its address and key fingerprint, by which clients find and authenticate the
//! leader. When the last clients leave, it raises the *unmount barrier*, a counter that invalidates all
//! older client records in one update.

use core::net::SocketAddr;

use crate::format::SuperBlock;
use crate::format::ids::{Fingerprint, VolumeId, VolumeKey};
use crate::platform::disk::IoId;
use crate::session::handshake::{KeyPair, Secret};
use crate::superblock::SuperWriter;

/// The purpose of a superblock update.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Update {
    /// Publishes the server's address and fingerprint.
    Publish,
    /// Raises the unmount barrier, which deletes every record.
    Barrier,
}

/// Runs one superblock update at a time, through the `Mount`'s [`SuperWriter`].
#[derive(Clone, Debug)]
pub(super) struct Publisher {
    pub(super) addr: SocketAddr,
    /// Proves to clients that this is the server that the superblock names.
    pub(super) identity: KeyPair,
    fingerprint: Fingerprint,
    volume: VolumeId,
    key: VolumeKey,
    pub(super) quorum_count: u16,
    /// P: the most voters that the server admits (A5).
    pub(super) voters_max: u8,
    /// The barrier that new records carry. It is ahead of the device while it is being raised.
    pub(super) barrier: u64,
    /// The update that is requested or in progress.
    update: Option<Update>,
    /// The writer was given the update.
    begun: bool,
    /// The write in flight.
    pub(super) issued: Option<IoId>,
    /// At least one update has completed, so the superblock has this server's address.
    pub(super) is_published: bool,
}

impl Publisher {
    pub(super) fn new(state: &SuperBlock, addr: SocketAddr, identity: KeyPair) -> Self {
        Self {
            addr,
            fingerprint: identity.fingerprint(),
            identity,
            volume: state.volume,
            key: state.key,
            quorum_count: state.quorum_count,
            voters_max: state.geometry.format.voters_max() as u8,
            barrier: state.unmount_barrier,
            update: None,
            begun: false,
            issued: None,
            is_published: false,
        }
    }

    /// Volume id and key, for the handshake.
    pub(super) const fn secret(&self) -> Secret<'_> {
        Secret {
            volume: self.volume,
            key: &self.key,
            server: self.fingerprint,
        }
    }

    /// Requests an update. Does nothing while another one is in progress.
    pub(super) fn begin(&mut self, update: Update) {
        if self.update.is_none() {
            self.update = Some(update);
            self.begun = false;
            self.barrier += u64::from(update == Update::Barrier);
        }
    }

    /// Gives a new update to the writer. Returns whether one of its writes is due.
    pub(super) fn is_due(&mut self, writer: &mut SuperWriter) -> bool {
        // A former leader's late write has undone the last update, so repeat it.
        if self.is_published && writer.is_undone() {
            self.begin(Update::Publish);
        }

        // Every update writes all three fields. So a repetition also restores a raised barrier.
        if self.update.is_some() && !core::mem::replace(&mut self.begun, true) {
            writer.start(|state| {
                state.server_addr = Some(self.addr);
                state.server_fingerprint = self.fingerprint;
                state.unmount_barrier = self.barrier;
            });
        }

        self.update.is_some() && writer.is_due()
    }

    /// Like `is_due`, without starting the update.
    #[cfg(feature = "voter")]
    pub(super) const fn is_write_due(&self, writer: &SuperWriter) -> bool {
        self.update.is_some() || (self.is_published && writer.is_undone())
    }

    /// Ends the update that the writer has completed, and returns its purpose.
    pub(super) const fn finish(&mut self) -> Option<Update> {
        self.is_published = true;
        self.update.take()
    }

    pub(super) fn is_raising_barrier(&self) -> bool {
        self.update == Some(Update::Barrier)
    }
}
