//! Summarizes the blocks that a volume's users write. Two scans show whether it was used in between (V7).

use core::ops::Range;

use ostrakon_core::bounds::REGION_BLOCKS;
use ostrakon_core::format::ids::{BootId, Term, WriteNr};
use ostrakon_core::format::{CLIENTS_PER_BLOCK, RegionBlock, SUPER_COPIES, TableBlock, intact_header};
use ostrakon_core::platform::checksum::Checksum;
use ostrakon_core::store::tools::HeadEvidence;
use ostrakon_core::{BlockNo, FenceParam, Geometry, SuperBlock};

use super::verdict::client_table_fits;

/// The first superblock, and the blocks after it that a replica or a witness keeps writing.
const SUPER_BLOCKS: u64 = 5;

/// Both copies of a client table of one block.
const TABLE_BLOCKS: u64 = 2;

/// The boot ID of a store node on a volume that it cannot serve. Other firmware on the same board has
/// the same fence parameter, so only this tag shows that a voter has no data of its own there.
pub(super) fn idle_tag(param: &FenceParam, checksum: Checksum) -> BootId {
    let mut tag = BootId(*b"kv-no-store-\0\0\0\0");
    tag.0[12..].copy_from_slice(&checksum(&param.0).to_le_bytes());
    tag
}

/// A *stranger* is any node without an [`idle_tag`] of this pair.
#[derive(Clone, Copy)]
pub(super) struct Activity {
    /// Digests of the intact blocks of the election, and of the store's head.
    election: u32,
    store: u32,
    /// The last term in which a leader has served the store.
    serving_term: Term,
    /// That leader's newest write to the quorum region.
    serving_write: WriteNr,
    /// The newest such write of the leader that the superblock names.
    leader_write: WriteNr,
    /// A nonzero digest of each quorum block that a stranger wrote. One sum would also change when the
    /// peer overwrites the block of a stranger that is gone.
    stranger_blocks: [u8; REGION_BLOCKS],
    /// The sequence number of the newest client table, and whether it lists a stranger.
    table: (u64, bool),
}

impl Activity {
    pub(super) const NONE: Self = Self {
        election: 0,
        store: 0,
        serving_term: Term(0),
        serving_write: WriteNr(0),
        leader_write: WriteNr(0),
        stranger_blocks: [0; _],
        table: (0, false),
    };

    /// The block of a scan's step. The head comes first, for `serving_term`. It also comes last, because a
    /// new leader writes there before it acknowledges anything.
    pub(super) fn block(step: usize, geometry: &Geometry, head_blocks: u64) -> Option<BlockNo> {
        let run = |first: BlockNo, count: u64| -> Range<u64> { first.0..first.0 + count };
        // Only the doorbells of electors carry a heartbeat. The other kind is rung between the scans.
        let heartbeats = if geometry.is_for_electors() {
            geometry.doorbells()
        } else {
            0
        };
        let table_blocks = TABLE_BLOCKS * u64::from(client_table_fits(geometry));
        let runs = [
            run(geometry.reserved, head_blocks),
            run(geometry.region, REGION_BLOCKS as u64),
            run(geometry.doorbell, heartbeats),
            run(geometry.clients, table_blocks),
            run(SUPER_COPIES[0], SUPER_BLOCKS),
            run(geometry.reserved, head_blocks),
        ];
        runs.into_iter().flatten().nth(step).map(BlockNo)
    }

    pub(super) fn add(
        &mut self,
        at: BlockNo,
        bytes: &[u8],
        state: &SuperBlock,
        tags: &[BootId],
        checksum: Checksum,
    ) {
        // An intact block begins with its checksum.
        let sum = intact_header(bytes, at, checksum)
            .and(bytes.first_chunk())
            .map_or(0, |&sum| u32::from_le_bytes(sum));
        if let Some(index) = at.0.checked_sub(state.geometry.reserved.0) {
            self.store = self.store.rotate_left(1).wrapping_add(sum);
            if let Some(HeadEvidence::Checkpoint(term)) = HeadEvidence::of(bytes, index, state, checksum) {
                self.serving_term = self.serving_term.max(term);
            }
            return;
        }
        self.election = self.election.wrapping_add(sum);
        if let Ok(RegionBlock::Written(head, _)) = &RegionBlock::decode(bytes, at, state.volume, checksum) {
            if head.own.is_some_and(|own| own.term == self.serving_term) {
                self.serving_write = self.serving_write.max(head.write_nr);
            }
            if head.own.is_some() && head.own == state.server {
                self.leader_write = self.leader_write.max(head.write_nr);
            }
            if !tags.contains(&head.boot) {
                // Successive writes of one voter never have the same digest.
                let digest = head.write_nr.0 as u8;
                self.stranger_blocks[at.0 as usize % REGION_BLOCKS] = digest | 0x80;
            }
        } else if let Ok(table) = TableBlock::decode(bytes, at, state.volume, checksum) {
            let has_stranger = (0..CLIENTS_PER_BLOCK)
                .filter_map(|index| table.record(index))
                .any(|client| {
                    !client.evicted && client.barrier >= state.unmount_barrier && !tags.contains(&client.boot)
                });
            self.table = self.table.max((table.seq, has_stranger));
        }
    }

    /// Whether a stranger has voted or led since the `earlier` scan.
    pub(super) fn shows_stranger_since(&self, earlier: &Self) -> bool {
        self.stranger_blocks
            .iter()
            .zip(&earlier.stranger_blocks)
            .any(|(new, old)| *new != 0 && new != old)
    }

    /// Whether a stranger is a client of a leader that has been alive since the `earlier` scan.
    pub(super) fn shows_client_since(&self, earlier: &Self) -> bool {
        self.table.1 && self.leader_write != earlier.leader_write
    }

    /// Whether a leader has served the store, or has started to, since the `earlier` scan.
    pub(super) fn shows_service_since(&self, earlier: &Self) -> bool {
        self.store != earlier.store || self.serving_write > earlier.serving_write
    }

    /// Whether any voter has written since the `earlier` scan.
    pub(super) const fn shows_voter_since(&self, earlier: &Self) -> bool {
        self.election != earlier.election
    }
}
