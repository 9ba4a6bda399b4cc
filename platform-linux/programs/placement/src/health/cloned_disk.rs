//! Persists the finding that this host's disk may be a clone of the shared disk, across remounts and
//! restarts. Otherwise a voter that starts while the leader is down would serve stale data from the
//! clone. The health monitor polls this.
//!
//! The record ends with a leader's write on this disk, with proof that the unidentified leader serves
//! another volume, or with `ostrakon trust-disk`.
//!
//! A *marker* is a numbered block that the leader writes, and that a standby looks for on its own disk.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ostrakon_core::{Duration, Event, Fault, Instant, VolumeId};
use ostrakon_host::{DeviceHandle, HostEvent, Orders};
use ostrakon_linux_shim::stderr_log::log_error;

use super::write_proof::{Proof, WriteProof};
use crate::background::Background;
use crate::roster::{is_listening, rival, search_rival, serves_other_volume};
use crate::{CloneRecord, StateDir, VoterMount};

const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The result of a recheck. A *rival* is a leader that this disk does not show.
#[derive(Clone, Copy, Debug)]
enum Evidence {
    /// The operator trusts the disk, or the suspected leader serves another volume.
    Cleared,
    /// A rival has appeared while the disk was trusted provisionally.
    Rival(SocketAddr),
    /// The recorded rival no longer listens.
    RivalGone,
}

#[derive(Debug)]
pub struct ClonedDisk {
    volume: VolumeId,
    own: SocketAddr,
    /// `None` in replicated mode, which has its own proof.
    device: Option<PathBuf>,
    /// Why the disk may be a clone. `None` if nothing suggests that.
    record: Option<CloneRecord>,
    /// The recorded leader has listened at every check since. Otherwise another volume at its address
    /// proves nothing, because it may have replaced this volume's real leader.
    is_same_rival: bool,
    /// The value that was last saved.
    saved: Option<CloneRecord>,
    saving: Background<()>,
    /// Where a leader has failed to authenticate. Core then withholds its candidacy, even without a record.
    unproven: Option<SocketAddr>,
    /// The record that was checked, and the result.
    recheck: Background<(Option<CloneRecord>, Option<Evidence>)>,
    /// The superblock under which core's clone check was overridden. Core then looks for no clone, so this
    /// monitor does until the superblock changes.
    trusted_seq: Option<u64>,
    recheck_at: Instant,
    /// `None` in replicated mode.
    write_proof: Option<WriteProof>,
    /// The superblock under which the disk lacked the leader's marker. That outweighs core's proof, which
    /// is older, and which the copy includes.
    copied_seq: Option<u64>,
}

impl ClonedDisk {
    pub(super) fn load(volume: VolumeId, own: SocketAddr, orders: &Orders) -> Self {
        let saved = StateDir::of(volume, &own.to_string()).clone_record();
        Self {
            volume,
            own,
            device: None,
            record: saved,
            is_same_rival: saved.is_none(),
            saved,
            saving: Background::new(orders.clone()),
            unproven: None,
            trusted_seq: None,
            recheck: Background::new(orders.clone()),
            recheck_at: Instant(0),
            write_proof: None,
            copied_seq: None,
        }
    }

    /// Searches for a leader that the disk does not show. Blocks for up to a few seconds.
    pub fn probe(&mut self, device: &Path) {
        self.device = Some(device.to_owned());
        self.record = (self.record).or_else(|| rival(device, Some(self.own)).map(CloneRecord::Unidentified));
    }

    /// Starts the repeated proof for a new mount. Core begins its own again, from the record.
    pub fn attach(&mut self, device: DeviceHandle, io_timeout: Duration, orders: &Orders) {
        self.write_proof = Some(WriteProof::new(device, io_timeout, orders));
        self.copied_seq = None;
    }

    /// Returns whether the event is the response to a request of the repeated proof.
    pub(super) fn handle_event(&mut self, event: &HostEvent) -> bool {
        if let HostEvent::Mount(Event::Fault(Fault::Unproven(addr))) = event {
            self.unproven = Some(*addr);
        }
        (self.write_proof.as_mut()).is_some_and(|proof| proof.handle_event(event))
    }

    /// Applies the repeated proof. Call this before any request is submitted to the mount.
    pub(super) fn receive(&mut self, now: Instant, mount: &VoterMount) {
        match self
            .write_proof
            .as_mut()
            .and_then(|proof| proof.receive(now, mount))
        {
            Some(Proof::Shared) => self.copied_seq = None,
            Some(Proof::Copied { seq }) => self.copied_seq = Some(seq),
            None => {}
        }

        // A leader has changed the superblock since, so it writes to this disk.
        let seq = mount.super_view().map(|view| view.state.seq);
        self.copied_seq.take_if(|copied| seq > Some(*copied));
    }

    /// Asks for the leader's marker at once.
    pub(super) const fn handle_knock(&mut self) {
        if let Some(proof) = &mut self.write_proof {
            proof.ask_now();
        }
    }

    /// Whether this disk has lacked the leader's marker, or the search for the last one has yet to end.
    pub(super) fn bars_candidacy(&self, now: Instant, mount: &VoterMount) -> bool {
        self.write_proof
            .as_ref()
            .is_some_and(|proof| self.copied_seq.is_some() || proof.delays_election(now, mount))
    }

    /// Sends the requests of the repeated proof. Returns when the event loop must next run.
    pub(super) fn send(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        has_service: bool,
    ) -> Option<Instant> {
        self.write_proof.as_mut()?.turn(now, mount, has_service)
    }

    /// A new mount learns of the record in its first loop iteration, long before it could become a
    /// candidate.
    pub(super) fn poll(&mut self, now: Instant, mount: &mut VoterMount) -> Option<CloneRecord> {
        self.poll_recheck(now, mount);
        // Keep the record and core's verdict in step.
        match mount.shares_disk() {
            _ if self.copied_seq.is_some() => self.record = Some(CloneRecord::Proven),
            Some(true) => {
                self.record = None;
                self.unproven = None;
            }
            Some(false) => self.record = self.record.or(Some(CloneRecord::Proven)),
            // Core forgets its verdict with each mount.
            None if self.record.is_some() => mount.distrust_disk(),
            // A new mount has not been told to trust the disk.
            None => self.trusted_seq = None,
        }

        // Save each change in the background. A new record also revokes the operator's `trust-disk`.
        self.saving.take();
        if self.saved != self.record && !self.saving.is_busy() {
            let volume = self.volume;
            let own = self.own;
            let record = self.record;
            self.saved = record;
            self.saving.begin(move || {
                let saved = StateDir::of(volume, &own.to_string())
                    .set_clone_record(record)
                    .and_then(|()| record.map_or(Ok(()), |_| StateDir::set_trusted(volume, None)));
                if let Err(error) = saved {
                    log_error(format_args!(
                        "cannot record whether this host's disk is a clone: {error}"
                    ));
                }
            });
        }
        self.record
    }

    fn distrust(&mut self, mount: &mut VoterMount, record: CloneRecord) {
        self.record = Some(record);
        self.trusted_seq = None;
        self.is_same_rival = true;
        mount.distrust_disk();
    }

    /// Applies the result of the last recheck, or begins the next one while there is any doubt.
    fn poll_recheck(&mut self, now: Instant, mount: &mut VoterMount) {
        let Some(seq) = mount.super_view().map(|view| view.state.seq) else {
            return;
        };
        let is_provisional = self.trusted_seq == Some(seq);

        // A result is void if the record has changed since its check began.
        let evidence = self
            .recheck
            .take()
            .filter(|(checked, _)| *checked == self.record)
            .and_then(|(_, evidence)| evidence);

        // The arms are tried in order. A connection with an address is one to a leader on another node.
        match (mount.connected_to(), evidence) {
            // This is the volume's own leader, so only its write on this disk, which core searches, ends the doubt.
            (Some((_, Some(_))), _)
                if is_provisional
                    || (self.record.and_then(CloneRecord::leader).is_some()
                        && mount.shares_disk() != Some(true)) =>
            {
                self.distrust(mount, CloneRecord::Unexplained);
            }
            (Some(_), _) => self.unproven = None,
            // No leader is connected, so the trust is provisional: it lasts while no rival appears.
            (None, Some(Evidence::Cleared)) => {
                self.trusted_seq = Some(seq);
                self.copied_seq = None;
                mount.trust_disk();
            }
            (None, Some(Evidence::RivalGone)) => self.is_same_rival = false,
            (None, Some(Evidence::Rival(addr))) if is_provisional => {
                self.distrust(mount, CloneRecord::Unidentified(addr));
            }
            _ if now >= self.recheck_at
                && (is_provisional || self.record.is_some() || self.unproven.is_some()) =>
            {
                self.recheck_at = now + RECHECK_INTERVAL;
                self.begin_recheck(seq, is_provisional);
            }
            _ => {}
        }
    }

    /// Looks for [`Evidence`] on another thread, because that reads the disk and contacts other hosts.
    fn begin_recheck(&mut self, seq: u64, is_provisional: bool) {
        let volume = self.volume;
        let own = self.own;
        let record = self.record;
        let Some(device) = self.device.clone() else { return };
        // The leader whose proof of another volume would clear this disk.
        let suspect = match record {
            Some(record) if self.is_same_rival => record.leader(),
            Some(_) => None,
            None => self.unproven,
        };

        self.recheck.begin(move || {
            if is_provisional {
                return (record, rival(&device, Some(own)).map(Evidence::Rival));
            }
            if record.is_some() && suspect.is_some_and(|addr| !is_listening(addr)) {
                return (record, Some(Evidence::RivalGone));
            }
            let is_refuted = |addr: SocketAddr| -> bool {
                // `Some(None)` means that the search was conclusive, and found no rival.
                serves_other_volume(volume, addr) && search_rival(&device, Some(own)) == Some(None)
            };
            let is_cleared = StateDir::is_trusted(volume, seq) || suspect.is_some_and(is_refuted);
            (record, is_cleared.then_some(Evidence::Cleared))
        });
    }
}
