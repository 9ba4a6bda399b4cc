//! SCSI-3 persistent reservations as a fence. The device accepts writes from registrants only.
//!
//! Each voter registers its rid as a key on its path to the device. The reservation has the type
//! *write exclusive, registrants only*: registrants may write, and everybody may read. To fence a
//! victim, a host removes the victim's registration. The device then refuses writes of the
//! victim's host.
//!
//! The device knows paths from hosts, and not processes. So a host can have only one mount of a
//! volume at a time. A mount registers only when every earlier mount of its host is gone. Otherwise
//! the new key would let its predecessor write again.
//!
//! The reservation must not end while a fenced host may still be frozen. So its holder and the last
//! voters that leave keep their keys. The next mounts of their hosts replace these.
//!
//! This module does not run `sg_persist`, so a fence needs no other program and parses no text.

mod command;
#[cfg(test)]
pub(super) mod fake;
mod generic;

use std::fs::File;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ostrakon_core::format::ids::Rid;

use command::{Ask, Held, Tell, WRITE_EXCLUSIVE_REGISTRANTS_ONLY};
use generic::{Device, Refusal};

use crate::complain::complain;

/// Size of the buffer for answers. It holds the keys of a thousand paths.
const ANSWER_BYTES: u16 = 8 + 8 * 1024;

/// How often a command is repeated after unit attentions. Each reports one event since the last
/// command.
const TRIES_MAX: usize = 8;

/// How a victim was barred from the device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Barred {
    /// The device removed the victim's registration and aborted its commands, so nobody has to wait
    /// for them.
    Aborted,
    /// The device removed the victim's registration.
    Removed,
    /// The victim had no registration.
    Unregistered,
}

/// The registration of one mount.
#[derive(Debug)]
pub struct Reservation {
    device: Box<dyn Device>,
    path: PathBuf,
    key: u64,
    limit: Duration,
    aborts: bool,
    /// Whether the device can keep reservations through a loss of power.
    persists: bool,
}

impl Reservation {
    /// Registers a mount, and makes the reservation if there is none. Also tests everything that a
    /// fence will need.
    ///
    /// # Errors
    /// The reason why the device was refused, and what to do.
    pub fn take(path: &Path, rid: Rid, limit: Duration) -> Result<Self, String> {
        let device = open(path).map_err(|why| format!("--fence scsi: {}: {why}", path.display()))?;
        Self::take_on(Box::new(device), path, rid, limit)
    }

    fn take_on(device: Box<dyn Device>, path: &Path, rid: Rid, limit: Duration) -> Result<Self, String> {
        let mut reservation = Self {
            device,
            path: path.to_owned(),
            key: rid.value(),
            limit,
            aborts: false,
            persists: false,
        };
        let able = reservation.set_up();
        let path = path.display();
        able.map_err(|why| {
            format!("--fence scsi: {path} cannot be reserved: {why}. If this stays, choose another fence")
        })?;
        Ok(reservation)
    }

    fn set_up(&mut self) -> Result<(), String> {
        self.persists = match self.ask(Ask::Capabilities) {
            Ok(answer) => {
                let able = command::capabilities(&answer)
                    .ok_or_else(|| "it does not report its capabilities".to_owned())?;
                if able.registrants_only == Some(false) {
                    return Err(
                        "it has no reservations of the type write exclusive, registrants only".to_owned(),
                    );
                }
                able.persists
            }
            // Older devices support reservations, but not this command.
            Err(Refusal::Unknown) => false,
            Err(error) => return Err(during("asking for its capabilities", &error)),
        };
        let held = self.held()?;
        if let Some(other) = held.filter(|held| !is_ours(held)) {
            return Err(format!(
                "somebody else holds a reservation of scope and type {:#04x} with the key {:016x}: if that is a leftover, clear \
                 it with `sg_persist --out --clear`",
                other.scope_and_type, other.key
            ));
        }
        self.register(self.key)
            .map_err(|error| during("registering", &error))?;
        let able = self.reserve().and_then(|()| self.try_out());
        match (&able, held) {
            (Ok(()), _) => {}
            // Nobody else relies on a reservation that was made just now.
            (Err(_), None) => self.withdraw(),
            (Err(_), Some(_)) => self.leave(),
        }
        able
    }

    fn reserve(&self) -> Result<(), String> {
        if self.held()?.is_none() {
            let reserved = self.tell(Tell::Reserve { key: self.key });
            // Another host may have been faster. The next step checks the result.
            reserved
                .or_else(|error| match error {
                    Refusal::Conflict => Ok(()),
                    error => Err(error),
                })
                .map_err(|error| during("reserving", &error))?;
        }
        if !self.keys()?.contains(&self.key) {
            return Err("it does not keep a registration".to_owned());
        }
        match self.held()? {
            Some(held) if is_ours(&held) => Ok(()),
            held => Err(format!(
                "it holds {held:?}, expected type {WRITE_EXCLUSIVE_REGISTRANTS_ONLY}"
            )),
        }
    }

    /// Preempts a key that does not exist. A device that supports this answers with a conflict.
    fn try_out(&mut self) -> Result<(), String> {
        let victim = crate::entropy::rid().value();
        let key = self.key;
        match self.tell(Tell::PreemptAndAbort { key, victim }) {
            Ok(()) | Err(Refusal::Conflict) => {
                self.aborts = true;
                Ok(())
            }
            Err(Refusal::Unknown) => match self.tell(Tell::Preempt { key, victim }) {
                Ok(()) | Err(Refusal::Conflict) => Ok(()),
                Err(error) => Err(during("preempting", &error)),
            },
            Err(error) => Err(during("preempting", &error)),
        }
    }

    /// Bars a victim from the device.
    pub(super) fn bar(&self, victim: Rid) -> Result<Barred, String> {
        let (key, victim) = (self.key, victim.value());
        let keys = self.keys()?;
        if !keys.contains(&key) {
            return Err("this host was barred from the device itself".to_owned());
        }
        let mut barred = Barred::Unregistered;
        if keys.contains(&victim) {
            let preempt = match self.aborts {
                true => Tell::PreemptAndAbort { key, victim },
                false => Tell::Preempt { key, victim },
            };
            match self.tell(preempt) {
                Ok(()) if self.aborts => barred = Barred::Aborted,
                // After a conflict, another host was faster. The check below shows whether the
                // registration is gone.
                Ok(()) | Err(Refusal::Conflict) => barred = Barred::Removed,
                Err(error) => return Err(during("preempting", &error)),
            }
        }
        if self.keys()?.contains(&victim) {
            return Err("the device keeps the victim's registration".to_owned());
        }
        match self.held()? {
            Some(held) if is_ours(&held) => Ok(barred),
            Some(held) => Err(format!("somebody else reserved the device: {held:?}")),
            None => {
                // The victim could still write until now.
                self.reserve()?;
                Ok(Barred::Removed)
            }
        }
    }

    /// Removes the registration of a mount that leaves while others stay. The holder keeps its
    /// registration, because the reservation would end with it. If the holder cannot be read, the
    /// registration stays too.
    pub fn leave(&self) {
        if matches!(self.held(), Ok(Some(held)) if held.key != self.key) {
            self.withdraw();
        }
    }

    /// Sets the key of this host, or removes it (0). In both cases `keep` counts for all hosts.
    fn register(&self, key: u64) -> Result<(), Refusal> {
        let keep = self.persists;
        self.tell(Tell::RegisterIgnoringExisting { key, keep })
    }

    fn withdraw(&self) {
        if let Err(error) = self.register(0) {
            // The next mount of this host replaces the key.
            complain(format_args!(
                "{}: this host's key stays: {error}",
                self.path.display()
            ));
        }
    }

    fn keys(&self) -> Result<Vec<u64>, String> {
        let answer = self
            .ask(Ask::Keys)
            .map_err(|error| during("reading the keys", &error))?;
        command::keys(&answer).ok_or_else(|| "its list of keys makes no sense".to_owned())
    }

    fn held(&self) -> Result<Option<Held>, String> {
        let answer = self
            .ask(Ask::Reservation)
            .map_err(|error| during("reading the reservation", &error))?;
        command::reservation(&answer)
            .ok_or_else(|| "its answer about the reservation makes no sense".to_owned())
    }

    fn ask(&self, ask: Ask) -> Result<Vec<u8>, Refusal> {
        let mut answer = vec![0; usize::from(ANSWER_BYTES)];
        let bytes = ask.bytes(ANSWER_BYTES);
        patiently(|| self.device.receive(&bytes, &mut answer, self.limit))?;
        Ok(answer)
    }

    fn tell(&self, tell: Tell) -> Result<(), Refusal> {
        let (bytes, mut list) = tell.bytes();
        patiently(|| self.device.send(&bytes, &mut list, self.limit))
    }
}

fn during(step: &str, refusal: &Refusal) -> String {
    format!("{step}: {refusal}")
}

fn is_ours(held: &Held) -> bool {
    held.scope_and_type == WRITE_EXCLUSIVE_REGISTRANTS_ONLY
}

fn patiently(mut command: impl FnMut() -> Result<(), Refusal>) -> Result<(), Refusal> {
    for _ in 1..TRIES_MAX {
        match command() {
            Err(Refusal::Attention) => {}
            result => return result,
        }
    }
    command()
}

/// Opens a whole disk.
fn open(path: &Path) -> Result<File, String> {
    let meta = std::fs::metadata(path).map_err(|error| error.to_string())?;
    if !meta.file_type().is_block_device() {
        return Err("expected a block device: a file has no reservations".to_owned());
    }
    let device = meta.rdev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let system = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
    if system.join("partition").exists() {
        return Err(
            "a partition: a reservation bars a host from the whole disk, so give the volume a whole disk"
                .to_owned(),
        );
    }
    if system.join("dm").exists() {
        return Err(
            "a device-mapper device: a registration counts for one path only, so give the disk below it"
                .to_owned(),
        );
    }
    let opened = File::options().read(true).write(true).open(path);
    opened.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(path: &str) -> String {
        let rid = Rid::new(5).unwrap();
        Reservation::take(Path::new(path), rid, Duration::from_secs(1)).unwrap_err()
    }

    #[test]
    fn what_has_no_reservations_is_refused_with_the_reason() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (path, word) in [
            (file.path().to_str().unwrap(), "a file has no reservations"),
            ("/dev/null", "expected a block device"),
            ("/nonexistent", "No such file"),
        ] {
            let said = refusal(path);
            assert!(
                said.starts_with("--fence scsi: ") && said.contains(word),
                "{said}"
            );
        }
    }

    #[test]
    fn the_keys_of_others_stay_persistent_when_a_voter_leaves() {
        let (reservation, disk) = fake::register_beside(Rid::new(9).unwrap());
        reservation.leave();
        let disk = disk.lock().unwrap();
        assert_eq!((disk.keys, disk.persists), ([0, 9], true));
    }

    #[test]
    fn attentions_are_told_once_each_and_then_the_command_counts() {
        let mut left = 3;
        let result = patiently(|| {
            left -= 1;
            if left > 0 { Err(Refusal::Attention) } else { Ok(()) }
        });
        assert!(result.is_ok());
        let mut calls = 0;
        let result = patiently(|| {
            calls += 1;
            Err(Refusal::Attention)
        });
        assert!(matches!(result, Err(Refusal::Attention)) && calls == TRIES_MAX);
        assert!(matches!(
            patiently(|| Err(Refusal::Conflict)),
            Err(Refusal::Conflict)
        ));
    }
}
