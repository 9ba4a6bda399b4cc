//! Spreads and persists the newest stamp of the service's filesystems, against which the next start checks
//! them (`ostrakon_supervisor::service::stamp`).
//!
//! A *stamp* is a rising number that a running service keeps writing to its filesystems, so a clone or a restored
//! copy lacks the newest one. With a *waiver* (`ostrakon trust-disk`), the operator accepts such a copy.
//!
//! Each host repeats the newest announcement in its report, and adopts a newer one from any other report.
//! So a host that was down learns of it from whichever host is up.

use std::path::{Path, PathBuf};

use ostrakon_core::VolumeId;
use ostrakon_host::Orders;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_supervisor::service::{Filesystem, Stamp, StampCheck, StampOutcome};
use serde::{Deserialize, Serialize};

use super::StateDir;
use super::background::Background;

/// An announcement covers this many filesystems, so that it fits into a report.
const FILESYSTEMS_MAX: usize = 32;

/// A leader's statement that a stamp is durable.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Announcement {
    pub(super) stamp: Stamp,
    /// For each of that leader's filesystems: a hash of its mount point, and whether it has the stamp.
    filesystems: Vec<(u32, bool)>,
    /// The stamp of the last start that `ostrakon trust-disk` has allowed.
    restored: Stamp,
}

/// What a host remembers across restarts.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StampRecord {
    announcement: Option<Announcement>,
    /// This host's mount points for the stamped filesystems, as configured when the announcement arrived.
    directories: Vec<String>,
    /// Why this host's last start was refused, until the operator acts or a start succeeds.
    refusal: Option<String>,
    /// Whether this host has written the newest stamp, so that no other host has newer data.
    is_own: bool,
}

impl StampRecord {
    pub fn newest(&self) -> Option<Stamp> {
        Some(self.announcement.as_ref()?.stamp)
    }

    pub const fn is_own(&self) -> bool {
        self.is_own
    }

    pub fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }
}

/// Keeps the [`StampRecord`] in the state directory up to date.
#[derive(Debug)]
pub(super) struct StampFile {
    state: StateDir,
    pub(super) saved: StampRecord,
    /// Each save returns whether it has failed.
    saving: Background<bool>,
    has_failed: bool,
}

impl StampFile {
    pub(super) fn load(state: StateDir, orders: Orders) -> Self {
        Self {
            saved: state.stamp_record(),
            state,
            saving: Background::new(orders),
            has_failed: false,
        }
    }

    /// Does not block. Call this in every loop iteration.
    pub(super) fn save(&mut self, record: &StampRecord) {
        self.has_failed = self.saving.take().unwrap_or(self.has_failed);
        if self.saved == *record || self.saving.is_busy() {
            return;
        }

        self.saved = record.clone();
        let state = self.state.clone();
        let record = record.clone();
        let is_reported = self.has_failed;
        self.saving.begin(move || {
            let saved = state.save_stamp_record(&record);
            if let Err(error) = &saved
                && !is_reported
            {
                log_error(format_args!(
                    "cannot save the filesystems' stamp, so this host will lose it on restart: {error}"
                ));
            }
            saved.is_err()
        });
    }
}

/// One host's knowledge of the stamps.
#[derive(Debug)]
pub(super) struct Stamps {
    volume: VolumeId,
    /// The mount points, in their order.
    directories: Vec<String>,
    pub(super) record: StampRecord,
    /// The stamp that the operator has excused the filesystems from having.
    waived: Option<Stamp>,
    /// Whether the operator has accepted a restore, here or on another host, since this was last reset.
    pub(super) has_accepted_restore: bool,
}

fn hash(directory: &str) -> u32 {
    let normalized: PathBuf = Path::new(directory).components().collect();
    crc32c::crc32c(normalized.as_os_str().as_encoded_bytes())
}

impl Stamps {
    pub(super) fn new(volume: VolumeId, filesystems: &[Filesystem], record: StampRecord) -> Self {
        let covered = filesystems.iter().take(FILESYSTEMS_MAX);
        Self {
            volume,
            directories: covered.map(|each| each.directory.clone()).collect(),
            record,
            waived: None,
            has_accepted_restore: false,
        }
    }

    pub(super) const fn announcement(&self) -> Option<&Announcement> {
        self.record.announcement.as_ref()
    }

    /// A waiver outlasts the renewals of a service that runs elsewhere, and ends with the next start.
    fn is_waived(&self) -> bool {
        let both = self.waived.zip(self.record.newest());
        both.is_some_and(|(waived, newest)| waived.has_same_start(newest))
    }

    pub(super) fn set_waived(&mut self, waived: Option<Stamp>) {
        if std::mem::replace(&mut self.waived, waived) != waived && self.is_waived() {
            self.accept_restore();
        }
    }

    fn accept_restore(&mut self) {
        self.forget_refusal();
        self.has_accepted_restore = true;
    }

    pub(super) fn forget_refusal(&mut self) {
        self.record.refusal = None;
    }

    /// What the next start must check. `None` for a service without filesystems.
    pub(super) fn check(&self) -> Option<StampCheck> {
        if self.directories.is_empty() {
            return None;
        }

        let is_expected = |directory: &&String| {
            let mut stamped = self.record.directories.iter();
            !self.is_waived() && stamped.any(|each| Path::new(each) == Path::new(directory))
        };
        Some(StampCheck {
            volume: self.volume.to_string(),
            newest: self.record.newest().unwrap_or_default(),
            directories: self.directories.iter().filter(is_expected).cloned().collect(),
        })
    }

    /// Adopts an announcement, if it is the newest.
    pub(super) fn hear(&mut self, announcement: &Announcement) {
        if Some(announcement.stamp) <= self.record.newest() {
            return;
        }

        // A newer `restored` means that some host has started under a waiver, which lifts our refusal too.
        let before = self.announcement().map(|known| known.restored);
        if announcement.restored > before.unwrap_or_default() {
            self.accept_restore();
        }

        let theirs = &announcement.filesystems;
        let own: Vec<u32> = self.directories.iter().map(|each| hash(each)).collect();
        self.record.directories.clear();
        for (index, directory) in self.directories.iter().enumerate() {
            let by_name = theirs.iter().find(|entry| entry.0 == own[index]);
            // Hosts may mount the same filesystems at different directories. So match by position too, if
            // the lists have the same length and that entry does not name another of our mount points.
            let by_position = theirs
                .get(index)
                .filter(|entry| theirs.len() == own.len() && !own.contains(&entry.0));
            if let Some((_, true)) = by_name.or(by_position) {
                self.record.directories.push(directory.clone());
            }
        }
        self.record.announcement = Some(announcement.clone());
        self.record.is_own = false;
    }

    /// Handles the result of this host's own start, or of a renewal.
    pub(super) fn handle_outcome(&mut self, outcome: &StampOutcome) {
        let (stamp, stamped) = match outcome {
            StampOutcome::Stamped(stamp, stamped) | StampOutcome::Renewed(stamp, stamped) => {
                (*stamp, &stamped[..])
            }
            StampOutcome::Erased(stamp) => (*stamp, &[][..]),
            StampOutcome::Refused(cause) => {
                return self.record.refusal = Some(StampOutcome::with_remedy(cause));
            }
        };
        let is_start = matches!(outcome, StampOutcome::Stamped(..));
        self.forget_refusal();

        let restored = match self.announcement() {
            // A start under a waiver announces the restore, even if it could stamp nothing. So this arm
            // must come first.
            _ if is_start && self.is_waived() => stamp,
            // The filesystems still have the last stamp, which remains worth checking.
            _ if stamped.is_empty() && !matches!(outcome, StampOutcome::Erased(_)) => return,
            known => known.map(|known| known.restored).unwrap_or_default(),
        };
        let entry = |directory: &String| (hash(directory), stamped.contains(directory));
        self.hear(&Announcement {
            stamp,
            filesystems: self.directories.iter().map(entry).collect(),
            restored,
        });
        self.record.is_own = self.record.newest() == Some(stamp);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(directories: &[&str], record: StampRecord) -> Stamps {
        let filesystem = |directory| format!("/dev/a={directory}").parse().unwrap();
        let filesystems: Vec<_> = directories.iter().map(filesystem).collect();
        Stamps::new(VolumeId([1; 16]), &filesystems, record)
    }

    fn start(host: &mut Stamps, term: u64, stamped: &[&str]) -> Announcement {
        let stamped = stamped.iter().map(|&each| each.to_owned()).collect();
        host.handle_outcome(&StampOutcome::Stamped(Stamp(term, 0), stamped));
        host.announcement().unwrap().clone()
    }

    fn expected(host: &Stamps) -> Vec<String> {
        host.check().unwrap().directories
    }

    #[test]
    fn only_stamped_filesystems_are_expected_to_have_the_stamp() {
        let announcement = start(&mut host(&["/a", "/ro"], StampRecord::default()), 1, &["/a"]);

        for (own, stamped) in [
            (&["/a", "/ro"][..], &["/a"][..]),
            (&["/ro", "/a/"], &["/a/"]),
            (&["/x", "/y"], &["/x"]),
            (&["/new", "/a"], &["/a"]),
            (&["/new", "/a", "/ro"], &["/a"]),
        ] {
            let mut peer = host(own, StampRecord::default());
            peer.hear(&announcement);
            assert_eq!(expected(&peer), stamped, "{own:?}");
        }
    }

    #[test]
    fn filesystem_that_is_configured_later_needs_no_stamp() {
        let mut before = host(&["/a", "/b"], StampRecord::default());
        let announcement = start(&mut before, 1, &["/a", "/b"]);

        let mut after = host(&["/a", "/new"], before.record);
        after.hear(&announcement);
        assert_eq!(expected(&after), ["/a"]);
    }

    #[test]
    fn newest_durable_stamp_wins() {
        let mut own = host(&["/a"], StampRecord::default());
        let older = start(&mut own, 1, &["/a"]);
        start(&mut own, 2, &["/a"]);

        own.hear(&older);
        start(&mut own, 3, &[]);
        assert_eq!(own.check().unwrap().newest, Stamp(2, 0));
        assert_eq!(expected(&own), ["/a"]);
    }

    #[test]
    fn stamp_that_is_erased_and_cannot_be_renewed_is_not_expected() {
        let [mut leader, mut standby] = [(); 2].map(|()| host(&["/a"], StampRecord::default()));
        standby.hear(&start(&mut leader, 1, &["/a"]));

        leader.handle_outcome(&StampOutcome::Erased(Stamp(1, 1)));
        standby.hear(leader.announcement().unwrap());
        assert!(expected(&leader).is_empty() && expected(&standby).is_empty());
    }

    #[test]
    fn waiver_outlasts_renewals_and_a_failed_renewal_is_not_announced() {
        let [mut leader, mut standby] = [(); 2].map(|()| host(&["/a"], StampRecord::default()));
        standby.hear(&start(&mut leader, 1, &["/a"]));
        standby.set_waived(Some(Stamp(1, 0)));

        leader.handle_outcome(&StampOutcome::Renewed(Stamp(1, 1), vec!["/a".to_owned()]));
        leader.handle_outcome(&StampOutcome::Renewed(Stamp(1, 2), Vec::new()));
        standby.hear(leader.announcement().unwrap());
        assert_eq!(standby.record.newest(), Some(Stamp(1, 1)));
        assert!(expected(&standby).is_empty());
        assert!(leader.record.is_own() && !standby.record.is_own());

        standby.hear(&start(&mut leader, 2, &["/a"]));
        assert_eq!(expected(&standby), ["/a"]);
    }

    #[test]
    fn accepted_restore_covers_one_start_and_ends_the_refusals_of_all_hosts() {
        let [mut own, mut peer] = [(); 2].map(|()| host(&["/a"], StampRecord::default()));
        peer.hear(&start(&mut own, 1, &["/a"]));
        peer.handle_outcome(&StampOutcome::Refused("a clone".to_owned()));
        peer.hear(&start(&mut own, 2, &["/a"]));
        assert!(peer.record.refusal().unwrap().starts_with("a clone. Attach"));

        own.set_waived(Some(Stamp(2, 0)));
        assert!(expected(&own).is_empty());

        peer.hear(&start(&mut own, 3, &["/a"]));
        assert_eq!(expected(&own), ["/a"]);
        assert_eq!(peer.record.refusal(), None);
    }
}
