//! Persists the finding that this host's disk may be a clone of the shared disk, across remounts and
//! restarts. Otherwise a voter that starts while the leader is down would serve stale data from the
//! clone. The health monitor polls this.
//!
//! The record ends with a leader's write on this disk, with proof that the unidentified leader serves
//! another volume, or with `ostrakon trust-disk`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ostrakon_core::format::ids::VolumeId;
use ostrakon_core::platform::time::{Duration, Instant};

use crate::host::Orders;
use crate::placement::background::Background;
use crate::placement::roster::{rival, serves_other_volume};
use crate::placement::{CloneRecord, StateDir, VoterMount};
use crate::stderr_log::log_error;

const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct ClonedDisk {
    volume: VolumeId,
    own: SocketAddr,
    /// `None` in replicated mode, which has its own proof.
    device: Option<PathBuf>,
    record: Option<CloneRecord>,
    /// The value that was last saved.
    saved: Option<CloneRecord>,
    saving: Background<()>,
    /// Where a leader has failed to authenticate. Core then withholds its candidacy, even without a record.
    pub(super) unproven: Option<SocketAddr>,
    /// The record that was checked, and whether the doubt has ended.
    recheck: Background<(Option<CloneRecord>, bool)>,
    recheck_at: Instant,
}

impl ClonedDisk {
    pub(super) fn load(volume: VolumeId, own: SocketAddr, orders: &Orders) -> Self {
        let saved: Option<CloneRecord> = StateDir::of(volume, &own.to_string()).clone_record();
        Self {
            volume,
            own,
            device: None,
            record: saved,
            saved,
            saving: Background::new(orders.clone()),
            unproven: None,
            recheck: Background::new(orders.clone()),
            recheck_at: Instant(0),
        }
    }

    /// Searches for a leader that the disk does not show. Blocks for up to a few seconds.
    pub(crate) fn probe(&mut self, device: &Path) {
        self.device = Some(device.to_owned());
        self.record = (self.record).or_else(|| rival(device, Some(self.own)).map(CloneRecord::Unidentified));
    }

    /// A new mount learns of the record in its first loop iteration, long before it could become a
    /// candidate.
    pub(super) fn poll(&mut self, now: Instant, mount: &mut VoterMount) -> Option<CloneRecord> {
        self.poll_recheck(now, mount);
        match mount.shares_disk() {
            Some(true) => (self.record, self.unproven) = (None, None),
            Some(false) => self.record = self.record.or(Some(CloneRecord::Proven)),
            None if self.record.is_some() => mount.distrust_disk(),
            None => {}
        }
        self.saving.take();
        if self.saved != self.record && !self.saving.is_busy() {
            let (volume, own, record) = (self.volume, self.own, self.record);
            self.saved = record;
            self.saving.begin(move || {
                let saved: std::io::Result<()> = StateDir::of(volume, &own.to_string())
                    .set_clone_record(record)
                    .and_then(|()| record.map_or(Ok(()), |_| StateDir::set_trusted(volume, None)));
                if let Err(error) = saved {
                    log_error(format_args!(
                        "this host cannot note whether its disk is a copy: {error}"
                    ));
                }
            });
        }
        self.record
    }

    fn poll_recheck(&mut self, now: Instant, mount: &mut VoterMount) -> Option<()> {
        let is_cleared: bool = self.recheck.take() == Some((self.record, true));
        if mount.connected_to().is_some() {
            // Core tests the disk against this leader's writes, which outranks all other evidence.
            self.unproven = None;
            if now >= self.recheck_at + RECHECK_INTERVAL {
                self.record = self.record.map(|_| CloneRecord::Proven);
            }
        } else if is_cleared {
            mount.trust_disk();
        } else if now >= self.recheck_at && (self.record.is_some() || self.unproven.is_some()) {
            self.recheck_at = now + RECHECK_INTERVAL;
            let (volume, own, record) = (self.volume, self.own, self.record);
            let (device, seq): (PathBuf, u64) = (self.device.clone()?, mount.super_view()?.state.seq);
            let suspect: Option<SocketAddr> = record.map_or(self.unproven, CloneRecord::leader);
            self.recheck.begin(move || {
                let is_refuted = |addr: SocketAddr| -> bool {
                    serves_other_volume(volume, addr) && rival(&device, Some(own)).is_none()
                };
                (
                    record,
                    StateDir::is_trusted(volume, seq) || suspect.is_some_and(is_refuted),
                )
            });
        }
        Some(())
    }
}
