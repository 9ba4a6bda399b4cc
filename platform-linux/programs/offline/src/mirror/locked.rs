//! Locks a replica for an offline command, checks what the command needs, and updates the replica's state.
//!
//! On the replica:
//!
//! - The *label* ([`CopyLabel`]) holds the replica's metadata, including its header.
//! - The *header* ([`Head`]) says whether it is standalone (`Alone`), paired or out of date (`Behind`).
//! - The *history* says what it contains. It has its own blocks, which the label declares valid.
//!
//! On the witness, each host has:
//!
//! - A *status record*, with its address and its *rank*, which orders headers by recency.
//! - A copy of its history, which the status record declares valid.
//! - *Slots*, in which it claims the right to continue without the other host.
//!
//! A *seat* is the number of a host, 1 or 2. Rules such as C4 are in docs/internals/two-copies.md.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ostrakon_core::BlockNo;
use ostrakon_core::store::SeatNumber;
use ostrakon_linux_shim::disk::{AlignedBuffer, DeviceFile, SavedBlocks};
use ostrakon_mirror::blocks::{
    CopyLabel, Identity, Label, ReplicaHistories, SLOTS, SeatHistories, StatusRecord, WitnessView,
    history_blocks, other, seat_history_block, slot_block, status_record_block,
};
use ostrakon_mirror::history::{History, Position, Relation};
use ostrakon_mirror::rank::{OFFLINE_STAMP, superseded};
use ostrakon_mirror::rules::{Head, Reading, Rules, Slot, Standing};

use super::content::{open_exclusive, open_locked};
use super::currency::{has_diverged, open_witness};
use super::make::{new_id, not_a_replica};
use super::rollback::roll_back;
use super::{
    Content, MirrorError, Result, UndoStorage, codec, device_error, flush, read, write, write_labels,
};
use crate::store::rewrite::Voters;
use crate::store::{Inspection, Source};
use crate::{Volume, writes};

/// The address in a status record whose host has not written one yet.
const NOWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 1);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A replica that is locked against its voter, and what the witness says about it.
pub(super) struct LockedReplica {
    pub(super) volume: Volume,
    pub(super) identity: Identity,
    pub(super) label: CopyLabel,
    pub(super) histories: ReplicaHistories,
    /// False if the witness is unreadable, or belongs to another mirror. Its `view` is empty then.
    pub(super) has_witness: bool,
    pub(super) view: WitnessView,
    /// Whether the witness would show a promotion of the other replica. A new one may have missed it.
    pub(super) is_informed: bool,
    /// See [`Volume::has_lost_writes`].
    has_lost_writes: bool,
}

impl LockedReplica {
    pub(super) fn open(witness: &Path, replica: &Path) -> Result<Self> {
        let Content::Replica(..) = Content::of(replica, None)? else {
            return Err(not_a_replica(replica));
        };
        let volume = Volume::on(open_locked(replica)?)?;
        let (Some((identity, _)), Some(label)) = (volume.mirror(), volume.replica_label()) else {
            return Err(not_a_replica(replica));
        };

        let witness = open_witness(witness, identity);
        // `is_informed` holds if the replica's header names this witness, or if the other host has
        // written its status record to it.
        let is_named = (witness.as_ref().and_then(Volume::mirror))
            .is_some_and(|(_, found)| found == Label::Witness(label.head.witness));
        let view = witness.and_then(|witness| witness.witness_view());
        let knows_peer = (view.as_ref().zip(label.seat))
            .is_some_and(|(view, seat)| view.status_record(other(seat)).is_some());

        Ok(Self {
            is_informed: is_named || knows_peer,
            has_witness: view.is_some(),
            view: view.unwrap_or_default(),
            histories: volume.histories(),
            has_lost_writes: volume.has_lost_writes(),
            volume,
            identity,
            label,
        })
    }

    /// For a command that changes both this replica and the witness: checks that the witness is readable,
    /// that no voter accepts a connection, and that the operator has confirmed that both are stopped.
    pub(super) fn require_stopped(&self, witness: &Path, voters: Voters) -> Result<()> {
        if !self.has_witness {
            return Err(MirrorError::refused(format!(
                "{} is unreadable, or is not the witness of this replica. The other host learns of the change from \
                 the witness, so restore access to it, or run `ostrakon mirror witness`",
                witness.display()
            )));
        }

        let listens = |addr: &SocketAddr| {
            !addr.ip().is_unspecified() && TcpStream::connect_timeout(addr, CONNECT_TIMEOUT).is_ok()
        };
        if let Some(addr) = self
            .view
            .status_records
            .iter()
            .flatten()
            .map(|status_record| status_record.addr)
            .find(listens)
        {
            return Err(MirrorError::refused(format!(
                "the voter with the replication address {addr} is still running. Stop both voters first"
            )));
        }

        Ok(voters.check(&self.volume)?)
    }

    /// Whether the replica is paired, and the witness shows no later history.
    pub(super) fn was_in_sync(&self) -> bool {
        self.label.head.standing == Standing::Paired && !self.is_stale() && !self.has_diverged()
    }

    /// Makes a paired replica standalone by claiming on the witness, as a new leader would (C4). It
    /// leaves the replica unchanged in any other state, or if the claim is lost.
    pub(super) fn claim(&mut self, witness: &Path) -> Result<()> {
        let head = self.label.head;
        if !self.was_in_sync() {
            return Ok(());
        }
        let (Some(seat), Some(id)) = (self.label.seat, head.witness) else {
            return Ok(());
        };

        let device = open_exclusive(witness)?;
        let codec = codec(self.identity);
        // Both hosts claim in the slot of the epoch in which they were paired.
        let index = Rules::ALL.slot(head.epoch, SLOTS);
        let [ours, theirs] =
            [seat, other(seat)].map(|seat| slot_block(&self.volume.state().geometry, seat, index));

        // C4: each host makes its own slot durable before it rereads the other's. So of two concurrent
        // claims, at least one sees the other, and at most one replica becomes standalone.
        if self.may_claim(&device, theirs, Reading::Before)? {
            let slot = Slot {
                witness: id,
                epoch: head.epoch,
            };
            write(&device, ours, &codec.slot(ours, slot))?;
            flush(&device)?;
            if self.may_claim(&device, theirs, Reading::After)? {
                self.begin_branch();
                self.write_head(head.with(Standing::Alone))?;
            }
        }
        Ok(())
    }

    /// Reads the other host's slot on the witness, and returns whether it lets this replica's claim proceed.
    fn may_claim(&self, witness: &DeviceFile, theirs: BlockNo, reading: Reading) -> Result<bool> {
        let bytes = read(witness, theirs, 1).map_err(|error| device_error(witness, theirs, error))?;
        Ok(codec(self.identity)
            .read_slot(theirs, &bytes)
            .is_some_and(|found| Rules::ALL.passes(reading, &self.label.head, found)))
    }

    /// A replica that no voter has used yet has no seat.
    pub(super) fn seat(&self) -> SeatNumber {
        self.label.seat.unwrap_or(SeatNumber::One)
    }

    /// Whether the replica is marked out of date or has lost writes, or the witness shows a newer one.
    pub(super) fn is_stale(&self) -> bool {
        self.has_lost_writes
            || !self
                .view
                .is_current(self.seat(), &self.label.head, self.histories.own.as_ref())
    }

    pub(super) fn is_standalone(&self) -> bool {
        self.label.head.standing == Standing::Alone && !self.is_stale() && !self.has_diverged()
    }

    pub(super) fn require_standalone(&self) -> Result<()> {
        if !self.is_standalone() {
            let remedy = if self.has_diverged() {
                "Resolve the split brain first: see docs/runbooks/replicas.md#split-brain"
            } else if self.has_lost_writes {
                "Its log ends before writes that it has acknowledged, which the other replica may still have. \
                 Start both voters, and follow the advice of `ostrakon status`"
            } else if self.label.head.standing == Standing::Paired && !self.is_stale() {
                "Start only this host's voter, wait until it is the leader, and stop it again"
            } else {
                "Run this command on the other host. If it refuses there too, start both voters, and follow the \
                 advice of `ostrakon status`"
            };
            return Err(MirrorError::refused(format!(
                "{} is not known to be the only up-to-date replica. {remedy}",
                self.volume.device().path().display()
            )));
        }
        Ok(())
    }

    /// Scans the whole store. After an interrupted resync, that is the store which a rollback restores.
    pub(super) fn inspect(&self) -> Result<Inspection> {
        Ok(Inspection::of(&mut Source::open(&self.volume)?, &mut |_, _| {})?)
    }

    /// For a command after which the other replica is overwritten or erased. Only a promotion may give up
    /// corrupt data, because it has that replica exported first (C21).
    pub(super) fn require_intact(&self) -> Result<()> {
        let inspection = self.inspect()?;
        let Some(flaw) = inspection.lost_blocks().next() else {
            return Ok(());
        };
        Err(MirrorError::refused(format!(
            "block {} of {} is corrupt, and the other replica may have the only intact copy of {}. Nothing has \
             changed. Start both voters, and run `ostrakon kv export`, whose reads may repair the block. If it stays \
             corrupt, or the other replica is lost, run `ostrakon mirror promote --accept-loss` here, which discards \
             the corrupt data. Then repeat this command",
            flaw.block,
            self.volume.device().path().display(),
            flaw.kind
        )))
    }

    /// Fails if the witness is read-only. It rewrites this seat's status record unchanged, because a read-only
    /// block device can be opened for writing.
    pub(super) fn require_writable(&self, witness: &DeviceFile) -> Result<()> {
        let at = status_record_block(self.seat());
        let mut buffer = AlignedBuffer::blocks(1);
        (witness.read_physical(at, buffer.bytes_mut()))
            .and_then(|()| writes::write_unchanged(witness, at, buffer.bytes()))
            .map_err(|error| device_error(witness, at, error))?;
        flush(witness)
    }

    fn has_diverged(&self) -> bool {
        has_diverged(&self.label, self.histories.own.as_ref(), &self.view)
    }

    /// Whether a resync could overwrite the other replica, as far as the witness shows.
    pub(super) fn covers_peer(&self) -> bool {
        (self
            .histories
            .own
            .as_ref()
            .zip(self.view.latest(other(self.seat()))))
        .is_none_or(|(own, theirs)| own.relation(Rules::ALL, theirs) == Relation::Covers)
    }

    /// Restores the state from before an interrupted resync.
    pub(super) fn roll_back(mut self, saved: &SavedBlocks) -> Result<Self> {
        roll_back(&self.volume, saved)?;
        // The label drops the undo file only once the restored blocks are durable (C12). So a crash leaves either
        // a consistent replica, or the means to repeat the rollback.
        self.label.is_consistent = true;
        self.label.undo = None;
        self.write_head(self.label.head)?;
        // Reopened, because the old `Volume` still reads through the undo file.
        self.volume = Volume::on(self.volume.into_device())?;
        Ok(self)
    }

    /// Whether the undo file lacks the entry of a checkpoint record, as if its disk had zeroed it. The store
    /// then shows a checkpoint of the resync, which is ahead of all that this replica had.
    pub(super) fn shows_resynced_checkpoint(&self) -> bool {
        !self.label.is_consistent && self.volume.log_position().revision > self.position().revision
    }

    /// Keeps the undo file for an expert, who may recover more from it. Returns where it is, also in a rerun.
    pub(super) fn keep_undo_file(&self, revision: u64) -> Option<PathBuf> {
        let file = UndoStorage::assumed(self.volume.device().path(), self.identity, self.label.seat?).file;
        if self.label.undo.is_some() {
            // If this fails, the file still has its first name until the voter starts.
            let _ = file.keep(revision);
        }
        [file.kept_path(revision), file.path()]
            .into_iter()
            .find(|path| path.exists())
    }

    /// Deletes an undo file that the label no longer names. It still holds keys.
    pub(super) fn remove_unused_undo_file(&self) -> Result<()> {
        let (Some(seat), None) = (self.label.seat, self.label.undo) else {
            return Ok(());
        };
        let file = UndoStorage::assumed(self.volume.device().path(), self.identity, seat).file;
        match file.remove() {
            // `AlreadyExists` means that an unrelated file has that name. It is left alone.
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(MirrorError::refused(format!(
                "cannot delete the unused undo file {}, which may hold keys: {error}. Delete it, and repeat this \
                 command",
                file.path().display()
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn position(&self) -> Position {
        (self.histories.own.as_ref()).map_or_else(|| self.volume.log_position(), |own| own.position)
    }

    /// Starts a new standalone branch of the history, which the next label write makes durable. Its id is
    /// random, so that no two replicas, or restored snapshots of one, extend the same branch (C10).
    pub(super) fn begin_branch(&mut self) {
        let before: Option<&History> = self.histories.own.as_ref();
        let head = self.label.head;
        self.histories.own = Some(History::standalone(
            before,
            &head,
            self.position(),
            new_id(),
            head.epoch,
        ));
    }

    /// Writes the header, and invalidates the write-intent bitmap: offline tools do not maintain it, so
    /// the next resync must compare everything (C11).
    pub(super) fn write_head(&mut self, head: Head) -> Result<()> {
        self.label.head = head;
        self.label.bitmap = None;
        self.label.has_diverged = false;
        self.write_label()
    }

    /// Durably writes the label, with the histories that belong to it.
    pub(super) fn write_label(&mut self) -> Result<()> {
        self.label.seq += 1;
        self.label.names_histories = self.histories.own.is_some();
        // Even and odd sequence numbers have separate history blocks. So a crash before the new label leaves
        // the old one with its own histories intact.
        if self.label.names_histories {
            for at in history_blocks(self.label.seq) {
                write(
                    self.volume.device(),
                    at,
                    &codec(self.identity).replica_histories(at, self.label.seq, &self.histories),
                )?;
            }
        }
        write_labels(self.volume.device(), self.identity, Label::Copy(self.label))
    }

    /// Publishes this replica's history and rank, so that an older replica finds itself out of date (C10).
    pub(super) fn write_status_record(&self, witness: &Path) -> Result<()> {
        if !self.has_witness {
            return Ok(());
        }
        let (Some(seat), Some(rank)) = (self.label.seat, self.label.head.rank()) else {
            return Ok(());
        };

        let status_record = StatusRecord {
            stamp: OFFLINE_STAMP,
            addr: self
                .view
                .status_record(seat)
                .map_or(NOWHERE, |status_record| status_record.addr),
            own: Some(rank),
            newest: rank.max(self.view.newest().unwrap_or_default()),
            names_histories: true,
        };
        let histories = SeatHistories {
            present: self.histories.own.clone(),
            served: self.histories.own.clone(),
            ..SeatHistories::default()
        };

        let device = open_exclusive(witness)?;
        // The record declares the histories valid, so they must be durable first. Otherwise a crash could
        // make it vouch for older ones.
        write(
            &device,
            seat_history_block(seat),
            &codec(self.identity).seat_histories(seat, &histories),
        )?;
        flush(&device)?;

        write(
            &device,
            status_record_block(seat),
            &codec(self.identity).status_record(seat, &status_record),
        )?;
        flush(&device)
    }

    /// Records on the witness that this promotion has seen the other replica's rank (C18).
    pub(super) fn supersede_peer(&self, witness: &Path) -> Result<()> {
        if let Some(seat) = self.label.seat.map(other)
            && let Some((status_record, rank)) = self.view.status_record(seat).zip(self.label.head.rank())
            && status_record.own.is_some_and(|own| own.is_alone)
        {
            let device = open_exclusive(witness)?;
            let status_record = superseded(status_record, rank);
            write(
                &device,
                status_record_block(seat),
                &codec(self.identity).status_record(seat, &status_record),
            )?;
            flush(&device)?;
        }
        Ok(())
    }
}
