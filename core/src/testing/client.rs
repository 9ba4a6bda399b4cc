//! A client with the store of the superblock that its mount would have.

use core::ops::{Deref, DerefMut};

use crate::client::Client;
use crate::platform::checksum::portable;
use crate::session::handshake::Entropy;
use crate::superblock::{SuperStore, SuperView};
use crate::{Config, ConnId, DiskOutcome, Instant, IoId};

/// Has the methods of a [`Client`], and supplies their view.
pub(crate) struct TestClient {
    client: Client,
    pub(crate) supers: SuperStore,
}

impl TestClient {
    pub(crate) fn new(now: Instant, config: Config, entropy: Entropy) -> Self {
        Self {
            client: Client::new(now, config, entropy),
            supers: SuperStore::empty(),
        }
    }

    pub(crate) fn see_super(&mut self, now: Instant, view: &SuperView) {
        self.supers.cache_view(view);
        if let Some(view) = self.supers.take_new_view() {
            self.client.see_super(now, view);
        }
    }

    pub(super) fn handle_disk(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        if let Some(result) = self.supers.handle_read(id, outcome, portable, &mut |_| {}) {
            self.client
                .super_read(now, result.map(|_| self.supers.take_new_view()));
        }
    }

    pub(crate) fn handle_bytes(&mut self, now: Instant, conn: ConnId, bytes: &mut [u8]) -> usize {
        self.client.handle_bytes(now, self.supers.view(), conn, bytes)
    }

    pub(crate) fn poll(&mut self, now: Instant) {
        self.client.poll(now, self.supers.view());
        self.client.poll_farewell(false);
    }

    pub(crate) fn poll_transmit(&mut self, now: Instant, buffer: &mut [u8]) -> Option<(ConnId, usize)> {
        self.client.poll_transmit(now, self.supers.view(), buffer)
    }

    pub(crate) fn leaving_deadline(&self) -> Option<Instant> {
        self.client.leaving_deadline(self.supers.view())
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.client.next_deadline(self.supers.view())
    }
}

impl Deref for TestClient {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl DerefMut for TestClient {
    fn deref_mut(&mut self) -> &mut Client {
        &mut self.client
    }
}
