//! Keeps the lock files of an application's fenced clients as records of their end.
//!
//! A free lock shows that its client has closed or died, and a note whether that has ended its writes. The file
//! outlasts the client's entry in the state, because a restore may bring that entry back, also on another volume.

use std::fs::{self, File};
use std::time::SystemTime;

use ostrakon_core::durable::FENCED_CLIENTS_MAX;
use ostrakon_core::{Rid, VolumeId};

use super::{Found, MountLock, Note, RuntimeDir, check_trusted, entries, is_client, probe_lock};
use crate::inspect;

/// The most records of ended clients for each volume. A full table's clients fit.
const RECORDS_MAX: usize = FENCED_CLIENTS_MAX as usize;

impl MountLock {
    /// Frees a fenced client's lock although its process continues. It issues no more writes, and has none in
    /// the page cache.
    pub fn close_client(self) {
        // Without the note, this removes the lock file, so the client stays quarantined.
        self.set_note(Note::Closed, true);
        let _ = self.file.set_modified(SystemTime::now());
        // A forked child may still have the file open.
        let _ = self.file.unlock();
    }
}

impl RuntimeDir {
    /// Whether this client of any volume has closed. Unlike a free lock, that still counts after a reboot.
    pub fn has_closed(&self, rid: Rid) -> bool {
        self.has_client_note(rid, Note::Closed)
    }

    /// Whether this client's free lock proves that it issues no more writes. Otherwise one may remain in the page
    /// cache, in a child process, in io_uring or on NFS.
    pub fn is_free_lock_proof(&self, rid: Rid) -> bool {
        self.has_client_note(rid, Note::Direct) || self.has_closed(rid)
    }

    /// After a restore, the note may be in the directory of the lost volume.
    fn has_client_note(&self, rid: Rid, note: Note) -> bool {
        let name = format!("{rid}.{}", note.extension());
        entries(&self.0.join("ostrakon"))
            .any(|dir| inspect::exists(&dir.join(&name)) && check_trusted(&dir).is_ok())
    }

    /// The fenced clients of this volume that have a record here, whether they run or not.
    pub fn clients(&self, volume: VolumeId) -> impl Iterator<Item = Rid> {
        self.files(volume, Note::Client.extension()).filter_map(|note| {
            let digits = note.file_stem()?.to_str()?;
            Rid::new(u64::from_str_radix(digits, 16).ok()?)
        })
    }

    /// Makes this client's record the last to be pruned.
    pub fn renew_client_record(&self, volume: VolumeId, rid: Rid) {
        let dir = self.volume_dir(volume);
        if let (Ok(()), Ok(file)) = (check_trusted(&dir), File::open(dir.join(format!("{rid}.lock")))) {
            let _ = file.set_modified(SystemTime::now());
        }
    }

    /// Removes the oldest records beyond the limit.
    pub fn prune_client_records(&self, volume: VolumeId) {
        let mut locks: Vec<_> = self.files(volume, "lock").collect();
        if locks.len() <= RECORDS_MAX || check_trusted(&self.volume_dir(volume)).is_err() {
            return;
        }

        locks.retain(|lock| is_client(lock));
        locks.sort_by_cached_key(|lock| inspect::metadata(lock).and_then(|file| file.modified()).ok());
        for lock in &locks[..locks.len().saturating_sub(RECORDS_MAX)] {
            if !matches!(probe_lock(lock), Found::Alive(_)) {
                let _ = fs::remove_file(lock);
                for note in [Note::Closed, Note::Direct, Note::Client] {
                    let _ = fs::remove_file(lock.with_extension(note.extension()));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOLUME: VolumeId = VolumeId([7; 16]);

    #[test]
    fn only_the_oldest_records_of_ended_clients_are_pruned() {
        let folder = tempfile::tempdir().unwrap();
        let dir = RuntimeDir::at(folder.path());
        let rid = |number: usize| Rid::new(number as u64).unwrap();
        let lock = |number: usize| {
            let lock = dir.lock(VOLUME, rid(number)).unwrap();
            lock.set_note(Note::Client, true);
            lock
        };
        let set_age = |number: usize| {
            let file = File::open(dir.volume_dir(VOLUME).join(format!("{}.lock", rid(number))));
            let time = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(number as u64);
            file.unwrap().set_modified(time).unwrap();
        };
        dir.lock(VOLUME, rid(1)).unwrap().end();
        let _running = lock(2);
        for number in 3..RECORDS_MAX + 5 {
            lock(number).close_client();
        }
        for number in 1..=5 {
            set_age(number);
        }
        dir.renew_client_record(VOLUME, rid(3));
        dir.prune_client_records(VOLUME);
        let found = [1, 2, 3, 4, 5, 6].map(|number| dir.look_everywhere(rid(number)));
        let [
            Found::Dead,
            Found::Alive(_),
            Found::Dead,
            Found::Unknown,
            Found::Unknown,
            Found::Dead,
        ] = found
        else {
            panic!("{found:?}");
        };
        assert_eq!(dir.files(VOLUME, Note::Closed.extension()).count(), RECORDS_MAX);
        assert_eq!(
            [2, 3, 4].map(|number| dir.has_closed(rid(number))),
            [false, true, false]
        );
    }
}
