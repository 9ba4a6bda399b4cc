//! Implements `UnitPath` with NVMe reservations (NVMe Base Specification 2.0, 7.2 to 7.5).
//!
//! A registration belongs to a host identifier on all paths, so a native multipath device counts as one
//! path. The reservation type is *write exclusive, all registrants*. It admits the same writers as
//! *registrants only*, under which Linux's NVMe target ignores a preempt by the holder.

use super::command::{Capabilities, Held, NO_SINGLE_HOLDER, ReserveOut, WRITE_EXCLUSIVE_REGISTRANTS_ONLY};
use super::passthrough::{self, NvmeCommand};
use super::path::{CommandError, DeviceNode, UnitPath};

const ALL_REGISTRANTS: u8 = 5;

/// Operation codes.
const IDENTIFY: u8 = 0x06;
const REGISTER: u8 = 0x0d;
const REPORT: u8 = 0x0e;
const ACQUIRE: u8 = 0x11;

/// Actions and flags of `REGISTER`.
const ADD: u32 = 0;
const REMOVE: u32 = 1;
const REPLACE: u32 = 2;
const IGNORE_EXISTING: u32 = 1 << 3;
const PERSIST: u32 = 3 << 30;

/// Actions of `ACQUIRE`.
const RESERVE: u32 = 0;
const PREEMPT: u32 = 1;
const PREEMPT_AND_ABORT: u32 = 2;

/// A Reservation Report format. A controller accepts only the one that matches its host identifier size.
#[derive(Clone, Copy)]
struct Format {
    /// The value of command dword 11 that selects this format.
    word: u32,
    /// Size of the header, and of the entry of each registrant.
    entry_bytes: usize,
    /// Byte offset of the key in an entry.
    key_at: usize,
}

/// For identifiers of 128 bits, as fabrics have them.
const EXTENDED: Format = Format {
    word: 1,
    entry_bytes: 64,
    key_at: 8,
};

/// For identifiers of 64 bits.
const SHORT: Format = Format {
    word: 0,
    entry_bytes: 24,
    key_at: 16,
};

/// Capacity of the report buffer in entries, including the header.
const REPORT_ENTRIES: usize = 256;

/// Size of the `IDENTIFY` data, and the offset of the reservation capabilities in it.
const IDENTITY_BYTES: usize = 4096;
const CAPABILITIES_AT: usize = 31;

#[derive(Debug)]
pub(super) struct Nvme(pub(super) DeviceNode);

impl Nvme {
    fn execute(&self, opcode: u8, words: [u32; 2], data: &mut [u8]) -> Result<(), CommandError> {
        let namespace = self.0.device.text("nsid").and_then(|number| number.parse().ok());
        let command = NvmeCommand {
            is_admin: opcode == IDENTIFY,
            opcode,
            namespace: namespace.ok_or_else(|| CommandError::Other("the path is gone".to_owned()))?,
            words,
        };
        passthrough::nvme(self.0.file()?, command, data, self.0.limit)
    }

    /// The type of the reservation, and the keys.
    fn report(&self) -> Result<(u8, Vec<u64>), CommandError> {
        read_report(|words, answer| self.execute(REPORT, words, answer))
    }

    fn change(&self, opcode: u8, action: u32, keys: [u64; 2]) -> Result<(), CommandError> {
        self.execute(opcode, [action, 0], keys.map(u64::to_le_bytes).as_flattened_mut())
    }

    fn register(&self, action: u32, keys: [u64; 2], keep: bool) -> Result<(), CommandError> {
        self.change(REGISTER, action | if keep { PERSIST } else { 0 }, keys)
    }

    fn acquire(&self, action: u32, keys: [u64; 2]) -> Result<(), CommandError> {
        self.change(ACQUIRE, action | u32::from(ALL_REGISTRANTS) << 8, keys)
    }
}

impl UnitPath for Nvme {
    fn name(&self) -> String {
        self.0.device.name()
    }

    fn keys(&self) -> Result<Vec<u64>, CommandError> {
        self.report().map(|(_, keys)| keys)
    }

    fn held(&self) -> Result<Option<Held>, CommandError> {
        let scope_and_type = match self.report()?.0 {
            0 => return Ok(None),
            // `Unit` knows only the SCSI type, so report the equivalent one.
            ALL_REGISTRANTS => WRITE_EXCLUSIVE_REGISTRANTS_ONLY,
            other => other,
        };
        Ok(Some(Held {
            key: NO_SINGLE_HOLDER,
            scope_and_type,
        }))
    }

    fn capabilities(&self) -> Result<Capabilities, CommandError> {
        let mut answer = vec![0; IDENTITY_BYTES];
        self.execute(IDENTIFY, [0, 0], &mut answer)?;
        // Bit 0 means that reservations can persist, and bit N that reservation type N is supported.
        let bits = answer[CAPABILITIES_AT];
        Ok(Capabilities {
            persists: bits & 1 != 0,
            registrants_only: Some(bits & 1 << ALL_REGISTRANTS != 0),
        })
    }

    fn reserve_out(&self, command: ReserveOut) -> Result<(), CommandError> {
        match command {
            ReserveOut::Unregister { key, keep } => self.register(REMOVE, [key, 0], keep),
            // A conflict means that this host has another key.
            ReserveOut::RegisterIgnoringExisting { key, keep } => match self.register(ADD, [0, key], keep) {
                Err(CommandError::Conflict) => self.register(REPLACE | IGNORE_EXISTING, [0, key], keep),
                added => added,
            },
            ReserveOut::Confirm { key, keep } => self.register(REPLACE, [key, key], keep),
            ReserveOut::Reserve { key } => self.acquire(RESERVE, [key, 0]),
            ReserveOut::Preempt { key, victim } => self.acquire(PREEMPT, [key, victim]),
            ReserveOut::PreemptAndAbort { key, victim } => self.acquire(PREEMPT_AND_ABORT, [key, victim]),
        }
    }
}

/// Asks for a report in the format that the controller accepts.
fn read_report(
    ask: impl Fn([u32; 2], &mut [u8]) -> Result<(), CommandError>,
) -> Result<(u8, Vec<u64>), CommandError> {
    let read = |format: Format| {
        let mut answer = vec![0; REPORT_ENTRIES * format.entry_bytes];
        // Dword 10 is the size of the buffer in dwords, minus one.
        ask([answer.len() as u32 / 4 - 1, format.word], &mut answer)?;
        decode(&answer, format).ok_or_else(|| CommandError::Other("invalid response".to_owned()))
    };
    match read(EXTENDED) {
        Err(CommandError::Unsupported) => read(SHORT),
        result => result,
    }
}

/// Decodes a report. `None` if it fills the buffer, because a key may be missing then.
fn decode(answer: &[u8], format: Format) -> Option<(u8, Vec<u64>)> {
    let mut entries = answer.chunks_exact(format.entry_bytes);
    let header = entries.next()?;
    // The header has the reservation type in byte 4, and the number of registrants in bytes 5 and 6.
    let count = usize::from(u16::from_le_bytes([header[5], header[6]]));
    let key = |entry: &[u8]| u64::from_le_bytes(entry[format.key_at..].as_chunks().0[0]);
    (count < entries.len()).then(|| (header[4], entries.take(count).map(key).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_truncated_reservation_report() {
        let mut answer = [0; 4 * 64];
        (answer[4], answer[5], answer[72], answer[137]) = (ALL_REGISTRANTS, 2, 7, 1);
        assert_eq!(decode(&answer, EXTENDED), Some((ALL_REGISTRANTS, vec![7, 256])));
        assert_eq!(decode(&answer[..3 * 64], EXTENDED), None);
        assert_eq!(decode(&[], EXTENDED), None);
    }

    #[test]
    fn falls_back_to_short_report_if_extended_is_unsupported() {
        let report = read_report(|[length, extended], answer| {
            assert_eq!((length as usize + 1) * 4, answer.len());
            if extended == 1 {
                return Err(CommandError::Unsupported);
            }
            (answer[4], answer[5], answer[32], answer[40], answer[65]) = (ALL_REGISTRANTS, 2, 9, 7, 1);
            Ok(())
        });
        assert_eq!(report.unwrap(), (ALL_REGISTRANTS, vec![7, 256]));
    }
}
