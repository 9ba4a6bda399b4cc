//! An image outside a running server, for tools that show, export and import it with blocking I/O.

use super::blocks::{self, Commit, Content, LABELS, PAYLOAD_BYTES, position};
use super::image::{Image, View};
use super::storage::{Origin, Storage};
use super::{FencedClient, Label, Problem};
use crate::bounds::BLOCK_BYTES;
use crate::format::ids::BlockNo;
use crate::platform::time::Instant;
use crate::server::stream::{Site, Transfer};

/// A well-formed image, and its application.
#[derive(Clone, Debug)]
pub struct Stored<M> {
    label: Label,
    memory: M,
    length: usize,
    /// The copy that it was read from, and that copy's commit.
    source: usize,
    commit: Commit,
}

impl<M: AsRef<[u8]>> Stored<M> {
    /// `None` unless `image` is well formed.
    pub fn new(label: Label, image: M) -> Option<Self> {
        let stored = Self {
            label,
            length: image.as_ref().len(),
            memory: image,
            source: 0,
            commit: Commit::default(),
        };
        stored.view().check().is_ok().then_some(stored)
    }

    /// Loads the newest intact copy as a leader would. `read` returns whether it has filled the block. `None`
    /// if the area has no state of this volume.
    ///
    /// # Errors
    /// [`Problem::LimitsTooSmall`] if `memory` is too small. [`Problem::Corrupt`] may also mean that a running
    /// leader has changed both copies while they were read.
    pub fn load(
        site: &Site,
        mut memory: M,
        mut read: impl FnMut(BlockNo, &mut [u8; BLOCK_BYTES]) -> bool,
    ) -> Result<Option<Self>, Problem>
    where
        M: AsMut<[u8]>,
    {
        let mut storage = Storage::new(*site, Instant(0));
        let mut block = [0; BLOCK_BYTES];
        let mut length = 0;

        while let Some(transfer) = storage.transfer() {
            let at = Transfer::locate(site.first, transfer.first);
            let content = if read(at, &mut block) {
                blocks::decode(&block, at, site.volume, site.checksum)
            } else {
                Content::Corrupt
            };

            let mut image = Image {
                memory: memory.as_mut(),
                length: &mut length,
                has_table: false,
            };
            if let Some(Origin::Copy { label, .. }) = storage.handle_read(None, &mut image, &content)? {
                let stored = Self {
                    label: Label(label),
                    memory,
                    length,
                    source: storage.source,
                    commit: storage.commit,
                };
                stored.view().check()?;
                return Ok(Some(stored));
            }
        }
        Ok(None)
    }

    /// Writes this image as an import, in the order of a commit: a crash leaves `replaced` or this one. Each
    /// `write` must be durable. The random `salt` tells these blocks from those of an earlier import.
    ///
    /// # Errors
    /// The first error of `write`.
    pub fn import<E>(
        &self,
        site: &Site,
        replaced: Option<&Self>,
        salt: u32,
        mut write: impl FnMut(BlockNo, &[u8; BLOCK_BYTES]) -> Result<(), E>,
    ) -> Result<(), E> {
        let source = replaced.map_or(0, |old| old.source);
        let sequence = replaced.map_or(0, |old| old.commit.sequence.get());
        let commit = Commit {
            length: (self.length as u32).into(),
            sequence: sequence.saturating_add(1 + u64::from(salt)).into(),
            // No leader has term 0, so it marks the image as imported.
            term: 0.into(),
        };

        let mut block = [0; BLOCK_BYTES];
        let mut write_block = |at: u64, part: Option<(u16, Commit, &[u8])>| {
            blocks::encode(&mut block, site, at, self.label.0, part);
            write(Transfer::locate(site.first, at), &block)
        };
        // The copy from which `replaced` was loaded is overwritten last.
        for copy in [1 - source, source] {
            for (index, payload) in (1..).zip(self.image().chunks(PAYLOAD_BYTES)) {
                write_block(position(copy, index), Some((self.format(), commit, payload)))?;
            }
        }
        for at in LABELS {
            write_block(at, None)?;
        }
        Ok(())
    }

    fn view(&self) -> View<'_> {
        View {
            bytes: self.image(),
            has_table: self.label.has_fenced_clients(),
        }
    }

    /// The application that has written it.
    pub const fn label(&self) -> Label {
        self.label
    }

    /// The version of its format.
    pub fn format(&self) -> u16 {
        blocks::format_of(self.view())
    }

    /// Whether it is from a backup, and no leader has committed it since.
    pub const fn is_imported(&self) -> bool {
        self.commit.term.get() == 0
    }

    /// The state with its table and sessions.
    pub fn image(&self) -> &[u8] {
        &self.memory.as_ref()[..self.length]
    }

    /// The size of the application's own state.
    pub fn state_bytes(&self) -> usize {
        self.view().state().len()
    }

    /// The number of clients that may hold something, and are not quarantined.
    pub fn sessions(&self) -> usize {
        self.view().sessions().count()
    }

    /// The table of fenced clients.
    pub fn fenced_clients(&self) -> impl Iterator<Item = FencedClient> {
        self.view().fenced_clients()
    }

    /// The reserved blocks that it needs.
    pub const fn disk_blocks(&self) -> u64 {
        blocks::area_blocks(self.length)
    }
}
