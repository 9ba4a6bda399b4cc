//! Finds out whether other nodes use a volume, so that a reformat spares it (V7).
//!
//! A scan begins with [`Activity::NONE`], and [adds](Activity::add) each block that a user of the volume would
//! write. Nothing else changes an `Activity`. The difference between two finished scans then shows each kind of
//! [`User`]:
//!
//! | user | evidence | from these blocks |
//! |---|---|---|
//! | `StoreLeader` | `store_head` has changed, or `serving_write` has risen | the store's head; the quorum region |
//! | `AnyVoter` | `election` has changed | all but the store's head |
//! | `ForeignVoter` | a new or changed entry in `foreign_votes` | the quorum region |
//! | `ForeignClient` | `newest_table` lists one, and `leader_write` has changed | the client table; the quorum region |
//!
//! A node is *foreign* unless its boot ID is the [`idle_tag`] of this board or its peer. A foreign node may
//! keep data on the volume.

use core::num::NonZeroU8;
use core::ops::Range;

use ostrakon_core::bounds::REGION_BLOCKS;
use ostrakon_core::format::{
    CLIENTS_PER_BLOCK, RegionBlock, SUPER_COPIES, TableBlock, WriteNr, intact_header,
};
use ostrakon_core::platform::checksum::Checksum;
use ostrakon_core::store::tools::HeadEvidence;
use ostrakon_core::{BlockNo, BootId, FenceParam, Geometry, SuperBlock, Term};

use super::verdict::client_table_fits;

/// The first superblock, and the blocks after it that a replica or a witness keeps writing.
const SUPER_BLOCKS: u64 = 5;

/// Both copies of a client table of one block.
const TABLE_BLOCKS: u64 = 2;

/// The boot ID of a store node on a volume that it cannot serve. Other firmware on the same board has
/// the same fence parameter, so only this tag shows that a voter has no data of its own there.
pub(in crate::kv::engine) fn idle_tag(param: &FenceParam, checksum: Checksum) -> BootId {
    let mut tag = BootId(*b"kv-no-store-\0\0\0\0");
    tag.0[12..].copy_from_slice(&checksum(&param.0).to_le_bytes());
    tag
}

/// A kind of node whose writes two scans can show.
#[derive(Clone, Copy)]
pub(super) enum User {
    /// A leader that serves the store, or starts to.
    StoreLeader,
    AnyVoter,
    /// A foreign node that votes or leads.
    ForeignVoter,
    /// A foreign client of a live leader.
    ForeignClient,
}

/// Whom a client table lists. Of two tables with one sequence number, the higher value counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Clients {
    OnlyThisPair,
    SomeForeign,
}

/// A copy of the client table. The newer one is greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ClientTable {
    seq: u64,
    clients: Clients,
}

/// The low seven bits of a write's number, so successive writes of one voter differ. The high bit is set, so
/// that an `Option` takes one byte.
#[derive(Clone, Copy, PartialEq, Eq)]
struct WriteMark(NonZeroU8);

impl WriteMark {
    fn of(write: WriteNr) -> Self {
        const HIGH_BIT: NonZeroU8 = NonZeroU8::new(0x80).unwrap();
        Self(HIGH_BIT | write.0 as u8)
    }
}

/// What one scan has seen.
#[derive(Clone, Copy)]
pub(super) struct Activity {
    /// The sum of the checksums of the election's intact blocks.
    election: u32,
    /// The same for the store's head. The sum rotates, so that the order of the blocks counts.
    store_head: u32,
    /// The last term in which a leader has served the store.
    serving_term: Term,
    /// That leader's newest write to the quorum region.
    serving_write: WriteNr,
    /// The newest such write of the leader that the superblock names.
    leader_write: WriteNr,
    /// The quorum blocks that foreign nodes wrote. One sum would also change when the peer overwrites the
    /// block of a node that is gone.
    foreign_votes: [Option<WriteMark>; REGION_BLOCKS],
    newest_table: ClientTable,
}

impl Activity {
    pub(super) const NONE: Self = Self {
        election: 0,
        store_head: 0,
        serving_term: Term(0),
        serving_write: WriteNr(0),
        leader_write: WriteNr(0),
        foreign_votes: [None; _],
        newest_table: ClientTable {
            seq: 0,
            clients: Clients::OnlyThisPair,
        },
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
            run(geometry.region, geometry.format.region_blocks() as u64),
            run(geometry.doorbell, heartbeats),
            run(geometry.clients, table_blocks),
            run(SUPER_COPIES[0], SUPER_BLOCKS),
            run(geometry.reserved, head_blocks),
        ];
        runs.into_iter().flatten().nth(step).map(BlockNo)
    }

    /// Adds a block of the scan. `tags` are the idle tags of this board and its peer.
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

        // Of the scanned blocks, only the store's head lies at or after the start of the reserved area.
        if let Some(index) = at.0.checked_sub(state.geometry.reserved.0) {
            self.store_head = self.store_head.rotate_left(1).wrapping_add(sum);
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
                // The region's blocks are consecutive, so the remainder gives each its own index.
                self.foreign_votes[at.0 as usize % REGION_BLOCKS] = Some(WriteMark::of(head.write_nr));
            }
        } else if let Ok(table) = TableBlock::decode(bytes, at, state.volume, checksum) {
            let has_foreign = (0..CLIENTS_PER_BLOCK)
                .filter_map(|index| table.record(index))
                .any(|client| {
                    // A record from before the last unmount barrier belongs to a client that was released.
                    !client.evicted && client.barrier >= state.unmount_barrier && !tags.contains(&client.boot)
                });
            let clients = if has_foreign {
                Clients::SomeForeign
            } else {
                Clients::OnlyThisPair
            };
            self.newest_table = self.newest_table.max(ClientTable {
                seq: table.seq,
                clients,
            });
        }
    }

    /// Whether such a user has been active since the `earlier` scan.
    pub(super) fn shows(&self, user: User, earlier: &Self) -> bool {
        match user {
            User::StoreLeader => {
                self.store_head != earlier.store_head || self.serving_write > earlier.serving_write
            }
            User::AnyVoter => self.election != earlier.election,
            User::ForeignVoter => {
                let mut votes = self.foreign_votes.iter().zip(&earlier.foreign_votes);
                votes.any(|(new, old)| new.is_some() && new != old)
            }
            User::ForeignClient => {
                self.newest_table.clients == Clients::SomeForeign && self.leader_write != earlier.leader_write
            }
        }
    }
}
