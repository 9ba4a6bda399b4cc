//! Locks a replica for an offline command, and implements `ostrakon mirror undo`, which converts it back
//! to a plain volume.
//!
//! The replica header (`Head`) says whether it is standalone, paired or out of date. Its *history* says
//! what it contains. Each host publishes both on the witness, the header in its status record.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use ostrakon_core::format::ids::BlockNo;
use ostrakon_core::store::SeatNumber;
use ostrakon_mirror::blocks::{
    CopyLabel, Identity, Label, ReplicaHistories, SLOTS, SeatHistories, StatusRecord, WitnessView,
    history_blocks, other, seat_history_block, slot_block, status_record_block,
};
use ostrakon_mirror::history::{History, Position, Relation};
use ostrakon_mirror::legacy::{OFFLINE_STAMP, superseded};
use ostrakon_mirror::rules::{Head, Reading, Rules, Slot, Standing};

use super::content::{open_exclusive, open_locked, preallocate};
use super::make::{copy_store, idle_superblock, new_id, not_a_replica, write_election, write_superblocks};
use super::rollback::roll_back;
use super::{
    Content, ERASE_REPLICA, MirrorError, Result, codec, device_error, flush, read, write, write_labels,
};
use crate::disk::{DeviceFile, SavedBlocks, UndoFile};
use crate::offline::exclusive::write_durably;
use crate::offline::seats::Seats;
use crate::offline::store::Source;
use crate::offline::store::rewrite::Voters;
use crate::offline::{Volume, content, witness};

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
        let witness = witness::open(witness, witness::TIMEOUT).ok();
        let witness = witness.filter(|witness| witness.mirror().is_some_and(|(found, _)| found == identity));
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
            volume,
            identity,
            label,
        })
    }

    /// For a command that changes both this replica and the witness: checks that the witness is readable,
    /// that no voter accepts a connection, and that the operator has confirmed that both are stopped.
    pub(super) fn require_stopped(&self, witness: &Path, voters: Voters) -> Result<()> {
        if !self.has_witness {
            return Err(MirrorError::Refused(format!(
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
            return Err(MirrorError::Refused(format!(
                "the voter with the replication address {addr} is still running. Stop both voters first"
            )));
        }
        Ok(voters.check(&self.volume)?)
    }

    /// Makes a paired replica standalone by claiming on the witness, as a new leader would (C4). It
    /// leaves the replica unchanged in any other state, or if the claim is lost.
    pub(super) fn claim(&mut self, witness: &Path) -> Result<()> {
        let head = self.label.head;
        let is_in_sync = head.standing == Standing::Paired && !self.is_stale() && !self.has_diverged();
        if !is_in_sync {
            return Ok(());
        }
        let (Some(seat), Some(id)) = (self.label.seat, head.witness) else {
            return Ok(());
        };
        let device = open_exclusive(witness)?;
        let codec = codec(self.identity);
        let index = Rules::ALL.slot(head.epoch, SLOTS);
        let [ours, theirs] =
            [seat, other(seat)].map(|seat| slot_block(&self.volume.state().geometry, seat, index));
        let passes = |reading: Reading| -> Result<bool> {
            let bytes = read(&device, theirs, 1).map_err(|error| device_error(&device, theirs, error))?;
            Ok(codec
                .read_slot(theirs, &bytes)
                .is_some_and(|found| Rules::ALL.passes(reading, &head, found)))
        };
        // C4: each host makes its own slot durable before it rereads the other's. So of two concurrent
        // claims, at least one sees the other, and at most one replica becomes standalone.
        if passes(Reading::Before)? {
            write(
                &device,
                ours,
                &codec.slot(
                    ours,
                    Slot {
                        witness: id,
                        epoch: head.epoch,
                    },
                ),
            )?;
            flush(&device)?;
            if passes(Reading::After)? {
                self.begin_branch();
                self.write_head(head.with(Standing::Alone))?;
            }
        }
        Ok(())
    }

    /// A replica that no voter has used yet has no seat.
    pub(super) fn seat(&self) -> SeatNumber {
        self.label.seat.unwrap_or(SeatNumber::One)
    }

    /// Whether the replica is marked out of date, or the witness shows a newer one.
    pub(super) fn is_stale(&self) -> bool {
        !self
            .view
            .is_current(self.seat(), &self.label.head, self.histories.own.as_ref())
    }

    pub(super) fn is_standalone(&self) -> bool {
        self.label.head.standing == Standing::Alone && !self.is_stale() && !self.has_diverged()
    }

    pub(super) fn require_standalone(&self) -> Result<()> {
        if !self.is_standalone() {
            let remedy = if self.has_diverged() {
                "Resolve the split brain first: see docs/two-copies.md#split-brain"
            } else if self.label.head.standing == Standing::Paired && !self.is_stale() {
                "Start only this host's voter, wait until it is the leader, and stop it again"
            } else {
                "Run this command on the other host"
            };
            return Err(MirrorError::Refused(format!(
                "{} is not known to be the only up-to-date replica. {remedy}",
                self.volume.device().path().display()
            )));
        }
        Ok(())
    }

    /// Detects split brain. Checks the witness too, because the voter may have stopped before recording it.
    fn has_diverged(&self) -> bool {
        let head = &self.label.head;
        let theirs = self.view.status_record(other(self.seat()));
        self.label.has_diverged
            || match &self.histories.own {
                Some(own) => {
                    self.view
                        .verdict(Rules::ALL, self.seat(), (head, own), None)
                        .is_split
                }
                None => {
                    self.label.seat.is_some()
                        && Rules::ALL.is_split(head, theirs.and_then(|status_record| status_record.own))
                }
            }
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
        // The label drops the undo file only once the restored blocks are durable, and the file is deleted
        // only after that (C12). So a crash leaves either a consistent replica, or the means to repeat the
        // rollback.
        self.label.is_consistent = true;
        self.label.undo = None;
        self.write_head(self.label.head)?;
        if let Some(seat) = self.label.seat {
            // If this fails, the voter deletes the file when it starts.
            let _ = UndoFile::of(self.volume.device().path(), codec(self.identity), seat).remove();
        }
        // Reopened, because the old `Volume` still reads through the undo file.
        self.volume = Volume::on(self.volume.into_device())?;
        Ok(self)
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
    pub(super) fn write_card(&self, witness: &Path) -> Result<()> {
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

fn erase(mut device: DeviceFile) -> Result<()> {
    device.set_mirrored(None);
    content::erase(&device).map_err(|error| device_error(&device, BlockNo(0), error))
}

/// Makes the replica a plain volume with free seats, and erases the witness. With `onto_witness`, the
/// volume moves to the witness device, and the replica is erased. Returns whether the witness was found.
pub(crate) fn undo(witness: &Path, replica: &Path, onto_witness: bool) -> Result<bool> {
    let mut locked = LockedReplica::open(witness, replica)?;
    // Any other replica may lack acknowledged writes, which the plain volume would lose permanently.
    locked.require_standalone()?;
    let found = witness::probe(witness)
        .ok()
        .and_then(|()| Content::of(witness, None).ok());
    let is_own = matches!(found, Some(Content::Witness(found, _)) if found == locked.identity);
    if found == Some(Content::Volume(locked.identity.volume)) {
        return Err(MirrorError::Refused(format!(
            "{} already holds this volume in unreplicated form. If an interrupted `mirror undo` wrote it, \
             the only remaining step is to erase the obsolete replicas, which then loses no data: on each \
             host, run {ERASE_REPLICA}",
            witness.display()
        )));
    } else if onto_witness && !is_own {
        return Err(MirrorError::Refused(format!(
            "{} is not the witness of this replica. Omit --onto-witness, or run `ostrakon mirror witness` \
             first",
            witness.display()
        )));
    }
    // This invalidates the write-intent bitmap, which does not record the writes below. It comes first: after
    // a crash, a resync that trusted the bitmap would skip the changed blocks (C11).
    locked.write_head(locked.label.head)?;
    let source = Source::open(&locked.volume)?;
    let state = idle_superblock(locked.volume.state(), &source.open_layout()?);
    let witness = is_own.then(|| open_locked(witness)).transpose()?;
    let target = if onto_witness { witness.as_ref() } else { None };
    target
        .map(|device| preallocate(device, state.geometry.total_blocks()))
        .transpose()?;
    if let Some(device) = &witness {
        // No voter uses a witness without an id, but a rerun of this command still recognizes it.
        write_labels(device, locked.identity, Label::Witness(None))?;
    }
    Seats::read(&source)?.reassign_all(|_| None, &mut write_durably)?;
    let own = locked.volume.device();
    if let Some(device) = target {
        copy_store(own, device, &state.geometry)?;
    }
    write_election(target.unwrap_or(own), state)?;
    // The commit point: the target is now a plain volume. The other device is erased only afterwards, so a
    // crash never leaves the data without a usable device.
    write_superblocks(target.unwrap_or(own), &state)?;
    drop(source);
    match witness {
        Some(_) if onto_witness => erase(locked.volume.into_device())?,
        Some(device) => erase(device)?,
        None => {}
    }
    Ok(is_own)
}
