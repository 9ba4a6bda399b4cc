//! A disk with reservations, for tests.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ostrakon_core::format::ids::Rid;

use super::Reservation;
use super::command::{COMMAND_BYTES, WRITE_EXCLUSIVE_REGISTRANTS_ONLY};
use super::generic::{Device, Refusal};

/// A disk whose reservation a third host holds.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    /// The key of this host, and the key of another one. 0 means none.
    pub(crate) keys: [u64; 2],
    /// Whether keys outlast a loss of power. The last registration or removal decides for all.
    pub(crate) persists: bool,
    /// Whether commands that change the disk fail.
    pub(crate) fails: bool,
}

/// Registers this host at a new disk, where `other` is registered already.
pub(crate) fn register_beside(other: Rid) -> (Reservation, Arc<Mutex<Disk>>) {
    let disk = Arc::new(Mutex::new(Disk::default()));
    disk.lock().unwrap().keys[1] = other.value();
    let (device, own) = (Box::new(Arc::clone(&disk)), Rid::new(5).unwrap());
    let taken = Reservation::take_on(device, Path::new("fake"), own, Duration::ZERO);
    (taken.unwrap(), disk)
}

impl Device for Arc<Mutex<Disk>> {
    fn send(&self, command: &[u8; COMMAND_BYTES], list: &mut [u8], _: Duration) -> Result<(), Refusal> {
        const PREEMPT_AND_ABORT: u8 = 5;
        const REGISTER: u8 = 6;
        let mut disk = self.lock().unwrap();
        let key = u64::from_be_bytes(list[8..16].try_into().unwrap());
        match command[1] {
            _ if disk.fails => return Err(Refusal::Other("no answer".to_owned())),
            REGISTER => (disk.keys[0], disk.persists) = (key, list[20] == 1),
            PREEMPT_AND_ABORT if disk.keys[1] == key => disk.keys[1] = 0,
            _ => return Err(Refusal::Conflict),
        }
        Ok(())
    }

    fn receive(&self, command: &[u8; COMMAND_BYTES], answer: &mut [u8], _: Duration) -> Result<(), Refusal> {
        const KEYS: u8 = 0;
        const RESERVATION: u8 = 1;
        let [own, other] = self.lock().unwrap().keys;
        let words = match command[1] {
            KEYS => [16, own, other],
            RESERVATION => [16, u64::MAX, u64::from(WRITE_EXCLUSIVE_REGISTRANTS_ONLY) << 16],
            // The only capability is to persist.
            _ => [0x0008_0100_0000_0000, 0, 0],
        };
        answer[..24].copy_from_slice(words.map(u64::to_be_bytes).as_flattened());
        Ok(())
    }
}
