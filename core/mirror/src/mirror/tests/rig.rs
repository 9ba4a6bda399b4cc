//! Two mirrors on disks in memory. A test decides who leads, and which transfers and messages wait.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::Kind;
use ostrakon_core::platform::checksum::portable;
use ostrakon_core::store::{Block, Notice, SeatNumber};
use ostrakon_core::{
    Ballot, BlockNo, DiskError, DiskOutcome, DiskRequest, Duration, Geometry, Instant, IoId, Rid, SuperBlock,
    Term, VolumeId, VolumeKey,
};

use crate::blocks::{Codec, CopyLabel, Identity, LABELS, Label, SLOTS, UNDO_HEADER, identify, slot_block};
use crate::rules::{Head, Rules, Slot, Standing, WitnessId};
use crate::{Device, ExportName, Message, Mirror, Output, Report, Settings, UndoPolicy, Verification};

pub(super) const WITNESS: WitnessId = WitnessId::MIN;

pub(super) const CODEC: Codec = Codec {
    identity: Identity {
        volume: VolumeId([1; 16]),
        mirror: [2; 16],
    },
    checksum: portable,
};

const STEP: Duration = Duration::from_millis(1);

fn state() -> SuperBlock {
    let geometry = Geometry {
        reserved_blocks: 72,
        ..Geometry::plan(1 << 20, 8).unwrap().with_seats()
    };
    SuperBlock::of_new_volume(CODEC.identity.volume, VolumeKey([3; 32]), 1, geometry)
}

/// Most tests use only this block of the store.
pub(super) fn test_block() -> BlockNo {
    state().geometry.reserved
}

/// A valid block for that position. Each `seq` gives a different one.
pub(super) fn version(seq: u64) -> Block {
    let mut block = [0; BLOCK_BYTES];
    SuperBlock { seq, ..state() }.encode(test_block(), portable, &mut block);
    block
}

/// The first superblock, as the leader of this term writes it.
pub(super) fn superblock(term: u64) -> Block {
    let server = Rid::new(1).map(|rid| Ballot {
        term: Term(term),
        rid,
    });
    let mut block = [0; BLOCK_BYTES];
    SuperBlock { server, ..state() }.encode(LABELS[0], portable, &mut block);
    block
}

/// A block that names checkpoint `seq` of generation 0, as a checkpoint record and a map do.
fn of_checkpoint(kind: Kind, at: BlockNo, seq: u64) -> Block {
    let mut block: Block = [0; BLOCK_BYTES];
    state().encode(at, portable, &mut block);
    block[10] = kind as u8;
    block[64..].fill(0);
    block[80..88].copy_from_slice(&seq.to_le_bytes());
    let sum = portable(&block[4..]);
    block[..4].copy_from_slice(&sum.to_le_bytes());
    block
}

pub(super) fn map(seq: u64) -> Block {
    of_checkpoint(Kind::StoreMap, test_block(), seq)
}

/// A map of another generation.
pub(super) fn map_of(generation: u64) -> Block {
    let mut block = map(1);
    block[64..72].copy_from_slice(&generation.to_le_bytes());
    let sum = portable(&block[4..]);
    block[..4].copy_from_slice(&sum.to_le_bytes());
    block
}

pub(super) fn checkpoint_record(seq: u64) -> (BlockNo, Block) {
    let at = BlockNo(test_block().0 + 1);
    (at, of_checkpoint(Kind::StoreRoot, at, seq))
}

#[derive(Clone, Default)]
pub(super) struct Disk {
    pub(super) durable: BTreeMap<BlockNo, Block>,
    cache: BTreeMap<BlockNo, Block>,
    /// The next read of the store gives zeros.
    pub(super) corrupts_next_read: bool,
    /// A read of any of these blocks times out.
    pub(super) timeouts: Vec<BlockNo>,
    /// Each write beyond the first block fails.
    pub(super) is_full: bool,
    pub(super) blocks_read: BTreeMap<BlockNo, u32>,
}

impl Disk {
    pub(super) fn block(&self, at: BlockNo) -> Block {
        let found = self.cache.get(&at).or(self.durable.get(&at));
        found.copied().unwrap_or([0; BLOCK_BYTES])
    }

    /// Counts a read, and returns whether it times out.
    fn times_out(&mut self, request: DiskRequest) -> bool {
        let DiskRequest::Read { first, count, .. } = request else {
            return false;
        };
        let mut blocks = (first.0..).take(count as usize).map(BlockNo);
        for at in blocks.clone() {
            *self.blocks_read.entry(at).or_default() += 1;
        }
        blocks.any(|at| self.timeouts.contains(&at))
    }

    /// Returns the bytes of a read.
    fn execute(&mut self, request: DiskRequest, bytes: &[u8]) -> Option<Vec<u8>> {
        match request {
            DiskRequest::Read { first, count, .. }
                if first == test_block() && core::mem::take(&mut self.corrupts_next_read) =>
            {
                return Some(vec![0; count as usize * BLOCK_BYTES]);
            }
            DiskRequest::Read { first, count, .. } => {
                let blocks = (first.0..).take(count as usize).map(|at| self.block(BlockNo(at)));
                return Some(blocks.into_iter().collect::<Vec<_>>().concat());
            }
            DiskRequest::Write {
                first: UNDO_HEADER, ..
            } => {
                let header = bytes.first_chunk().filter(|&block| *block != [0; BLOCK_BYTES]);
                self.durable = header.map(|&block| (UNDO_HEADER, block)).into_iter().collect();
            }
            DiskRequest::Write { first, durable, .. } => {
                for (at, block) in (first.0..).map(BlockNo).zip(bytes.as_chunks().0) {
                    self.cache.remove(&at);
                    let to = if durable {
                        &mut self.durable
                    } else {
                        &mut self.cache
                    };
                    to.insert(at, *block);
                }
            }
            DiskRequest::Flush { .. } => self.durable.append(&mut self.cache),
        }
        None
    }
}

pub(super) struct Host {
    pub(super) mirror: Mirror,
    pub(super) replica: Disk,
    pub(super) undo: Disk,
    /// A clone that this host uses in place of the witness.
    pub(super) own_witness: Option<Disk>,
    pub(super) ballot: Option<Ballot>,
    /// These transfers are held back.
    pub(super) holds_io: fn(Device, &DiskRequest) -> bool,
    /// This host's messages are held back.
    pub(super) holds_messages: bool,
    pub(super) can_export: bool,
    /// The result of each verification. `None` holds it back.
    pub(super) verification: Option<Verification>,
    /// The first checkpoint of each verification.
    pub(super) verified_from: Vec<u64>,
    /// Each export, with the test block at that time.
    pub(super) exports: Vec<(ExportName, Block)>,
    transfers: Vec<(Device, DiskRequest, Vec<u8>)>,
    outbox: Vec<Message>,
    /// Whether each completed request has succeeded.
    pub(super) completions: BTreeMap<IoId, bool>,
}

pub(super) struct Rig {
    pub(super) now: Instant,
    pub(super) hosts: [Host; 2],
    pub(super) witness: Disk,
    requests: u32,
}

impl Rig {
    /// Two hosts without a link, which have not read their devices yet.
    pub(super) fn new(rules: Rules, headers: [Head; 2]) -> Self {
        let now = Instant(1);
        let host = |index: usize| {
            let settings = Settings {
                codec: CODEC,
                state: state(),
                seat: SeatNumber::ALL[index],
                addr: ([10, 0, 0, index as u8], 341).into(),
                write_time_max: Duration::from_secs(4),
                silence_max: Duration::from_millis(1_500),
                cut_off_delay: Duration::ZERO,
                scrub_period: Duration::from_secs(60),
                undo_policy: UndoPolicy::Optional,
                rules,
            };
            let mut mirror = Mirror::new(now, settings, &[], [index as u8; 32]);
            mirror.handle_opened(now, Device::Copy);
            mirror.handle_opened(now, Device::Witness);
            let label = Label::Copy(CopyLabel {
                head: headers[index],
                ..CopyLabel::first(WITNESS)
            });
            Host {
                mirror,
                replica: Disk {
                    durable: LABELS.map(|at| (at, CODEC.label(at, &label))).into(),
                    ..Disk::default()
                },
                undo: Disk::default(),
                own_witness: None,
                ballot: None,
                holds_io: |_, _| false,
                holds_messages: false,
                can_export: true,
                verification: Some(Verification::Intact),
                verified_from: Vec::new(),
                exports: Vec::new(),
                transfers: Vec::new(),
                outbox: Vec::new(),
                completions: BTreeMap::new(),
            }
        };
        Self {
            now,
            hosts: [0, 1].map(host),
            witness: Disk {
                durable: CODEC.new_witness(state().geometry, WITNESS).collect(),
                ..Disk::default()
            },
            requests: 0,
        }
    }

    /// Lets both hosts find their devices, and each other.
    pub(super) fn link(&mut self) {
        for host in &mut self.hosts {
            host.mirror.handle_linked(self.now);
        }
        self.settle();
    }

    /// Each host polls once, and its transfers and messages arrive.
    pub(super) fn step(&mut self) {
        self.now += STEP;
        for index in 0..2 {
            let now = self.now;
            let host = &mut self.hosts[index];
            host.mirror.poll(now, host.ballot);
            while let Some(output) = host.mirror.next_output() {
                match output {
                    Output::Transfer(device, request, bytes) => host.transfers.push((device, request, bytes)),
                    Output::Send(message) => host.outbox.push(message),
                    Output::Answer(id, outcome) => _ = host.completions.insert(id, outcome.is_ok()),
                    Output::Export(name) => {
                        host.exports
                            .extend(host.can_export.then(|| (name, host.replica.block(test_block()))));
                        host.mirror.handle_exported(now, host.can_export);
                    }
                    Output::Verify { first_checkpoint } => host.verified_from.push(first_checkpoint),
                    Output::Connect(_) => {}
                    Output::Reopen if !host.undo.timeouts.is_empty() => {}
                    Output::Disconnect | Output::Reopen => panic!("host {index}: {output:?}"),
                }
            }
            if let Some(verification) = host.verification {
                host.mirror.handle_verified(verification);
            }
            let holds_io = host.holds_io;
            let due = host
                .transfers
                .extract_if(.., |(device, request, _)| !holds_io(*device, request));
            for (device, request, bytes) in due {
                let disk = match device {
                    Device::Copy => &mut host.replica,
                    Device::Undo => &mut host.undo,
                    Device::Witness => host.own_witness.as_mut().unwrap_or(&mut self.witness),
                };
                let read = disk.execute(request, &bytes);
                let request_writes =
                    matches!(request, DiskRequest::Write { first, .. } if first != UNDO_HEADER);
                let times_out = disk.times_out(request);
                let outcome = if disk.is_full && request_writes {
                    DiskOutcome::Failed(DiskError::Failed)
                } else if times_out {
                    DiskOutcome::Failed(DiskError::TimedOut)
                } else {
                    read.as_deref().map_or(DiskOutcome::Done, DiskOutcome::Read)
                };
                host.mirror.handle_transfer(now, device, request.id(), outcome);
            }
            if !host.holds_messages {
                for message in core::mem::take(&mut host.outbox) {
                    self.hosts[1 - index].mirror.handle_message(now, message);
                }
            }
        }
    }

    /// Long enough for any exchange, and too short for any time limit of the mirror.
    pub(super) fn settle(&mut self) {
        for _ in 0..60 {
            self.step();
        }
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        for _ in 0..time.0 / STEP.0 {
            self.step();
        }
    }

    /// A host loses its cache and its open transfers, and restarts without its peer.
    pub(super) fn restart(&mut self, index: usize) {
        let now = self.now;
        let host = &mut self.hosts[index];
        let io = &mut host.mirror.node.io;
        host.mirror = Mirror::new(now, io.settings, &[], io.entropy.draw());
        host.mirror.handle_opened(now, Device::Copy);
        host.mirror.handle_opened(now, Device::Witness);
        (host.replica.cache, host.transfers, host.ballot) = Default::default();
        self.hosts[1 - index].mirror.handle_unlinked(now);
    }

    /// The same, and it finds its peer again.
    pub(super) fn power_cycle(&mut self, index: usize) {
        self.restart(index);
        self.link();
        // A leader pauses before it invites again.
        self.run_for(Duration::from_millis(100));
    }

    pub(super) fn report(&self, host: usize) -> Report {
        self.hosts[host].mirror.report(self.now)
    }

    pub(super) fn put_label(&mut self, host: usize, label: CopyLabel) {
        let blocks = LABELS.map(|at| (at, CODEC.label(at, &Label::Copy(label))));
        self.hosts[host].replica.durable.extend(blocks);
    }

    /// The election names a leader, whose store begins with a read.
    pub(super) fn elect(&mut self, host: usize, term: u64) -> IoId {
        let term = Term(term);
        let rid = Rid::new(1 + host as u64).unwrap();
        self.hosts[host].ballot = Some(Ballot { term, rid });
        self.read(host)
    }

    pub(super) fn notify_recovered(&mut self, host: usize) {
        let notice = Notice::Recovered {
            generation: 1,
            revision: 1,
            records: 0,
        };
        self.hosts[host].mirror.handle_notice(self.now, &notice);
    }

    fn submit(&mut self, host: usize, bytes: &[u8], request: impl Fn(IoId) -> DiskRequest) -> IoId {
        self.requests += 1;
        let id = IoId(4 << 24 | self.requests);
        assert!(id.is_of_backend());
        self.hosts[host].mirror.submit(self.now, request(id), bytes);
        id
    }

    pub(super) fn read(&mut self, host: usize) -> IoId {
        self.submit(host, &[], |id| DiskRequest::Read {
            id,
            first: test_block(),
            count: 1,
            limit: STEP,
        })
    }

    pub(super) fn write(&mut self, host: usize, seq: u64, durable: bool) -> IoId {
        self.write_at(host, test_block(), &version(seq), durable)
    }

    pub(super) fn write_at(&mut self, host: usize, first: BlockNo, block: &Block, durable: bool) -> IoId {
        self.submit(host, block, |id| DiskRequest::Write {
            id,
            first,
            count: 1,
            durable,
            limit: STEP,
        })
    }

    pub(super) fn flush(&mut self, host: usize) -> IoId {
        self.submit(host, &[], |id| DiskRequest::Flush { id, limit: STEP })
    }

    /// Whether a request has succeeded by the time that all has settled.
    pub(super) fn succeeds(&mut self, host: usize, id: IoId) -> bool {
        self.settle();
        self.hosts[host].completions.get(&id) == Some(&true)
    }

    /// The header that a new process would find.
    pub(super) fn header(&self, host: usize) -> Head {
        self.label(host).head
    }

    pub(super) fn label(&self, host: usize) -> CopyLabel {
        let labels = LABELS.map(|at| &self.hosts[host].replica.durable[&at][..]);
        match identify(labels, portable) {
            Some((_, Label::Copy(label))) => label,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn replica_states(&self) -> [Standing; 2] {
        [0, 1].map(|host| self.header(host).standing)
    }

    fn slot(host: usize, epoch: u64) -> BlockNo {
        slot_block(&state().geometry, SeatNumber::ALL[host], epoch % SLOTS)
    }

    pub(super) fn put_claim(&mut self, host: usize, epoch: u64) {
        let at = Self::slot(host, epoch);
        let witness = WITNESS;
        self.witness
            .durable
            .insert(at, CODEC.slot(at, Slot { witness, epoch }));
    }

    pub(super) fn has_claimed(&self, host: usize, epoch: u64) -> bool {
        let at = Self::slot(host, epoch);
        CODEC.read_slot(at, &self.witness.block(at)).unwrap().epoch == epoch
    }
}
