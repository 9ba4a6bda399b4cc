//! Encodes SCSI-3 persistent reservation commands (SPC-4, 6.15 and 6.16) and MODE SENSE for the write
//! cache, and decodes their responses. Does no I/O: `path` sends the commands.

/// Only registrants may write, and everybody may read. The reservation ends when its holder's
/// registration is removed. If the holder is preempted, the preemptor becomes the holder.
pub(super) const WRITE_EXCLUSIVE_REGISTRANTS_ONLY: u8 = 5;

/// The key of a reservation that all registrants hold together.
pub(super) const NO_SINGLE_HOLDER: u64 = 0;

const RESERVE_IN: u8 = 0x5e;
const RESERVE_OUT: u8 = 0x5f;

/// Length of the parameter list of all PERSISTENT RESERVE OUT commands here.
pub(super) const LIST_BYTES: usize = 24;

/// Length of each command but [`ModeSense::Six`].
pub(super) const COMMAND_BYTES: usize = 10;

const MODE_SENSE_6: u8 = 0x1a;
const MODE_SENSE: u8 = 0x5a;
const NO_BLOCK_DESCRIPTORS: u8 = 8;
const CACHING_PAGE: u8 = 8;

/// Buffer size for the header, a block descriptor, and the caching page.
pub(super) const CACHE_ANSWER_BYTES: u8 = 64;

/// The two forms of MODE SENSE, by their length. Both ask for the current values of the caching page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ModeSense {
    Six,
    Ten,
}

/// PERSISTENT RESERVE IN.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReserveIn {
    Keys = 0,
    Reservation = 1,
    Capabilities = 2,
}

/// PERSISTENT RESERVE OUT.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReserveOut {
    /// Registers this key, replacing any that the path had. `keep` sets APTPL (persist through power loss).
    RegisterIgnoringExisting { key: u64, keep: bool },
    /// Replaces the path's key with itself, which conflicts unless the path has this key. This verifies a
    /// registration without ever creating one.
    Confirm { key: u64, keep: bool },
    /// Removes the path's registration. Conflicts unless the path has this key, so a delayed command
    /// cannot remove a newer key.
    Unregister { key: u64, keep: bool },
    /// Makes the reservation.
    Reserve { key: u64 },
    /// Removes all registrations with the key `victim`.
    Preempt { key: u64, victim: u64 },
    /// Like `Preempt`, but also aborts the victim's commands.
    PreemptAndAbort { key: u64, victim: u64 },
}

impl ReserveIn {
    /// Encodes the command, for a response of at most `allocation_length` bytes.
    pub(super) const fn bytes(self, allocation_length: u16) -> [u8; COMMAND_BYTES] {
        let [high, low] = allocation_length.to_be_bytes();
        [RESERVE_IN, self as u8, 0, 0, 0, 0, 0, high, low, 0]
    }
}

impl ReserveOut {
    /// Encodes the command and its parameter list.
    pub(super) fn bytes(self) -> ([u8; COMMAND_BYTES], [u8; LIST_BYTES]) {
        // The upper half of the third byte is the scope. 0 is the whole logical unit.
        let of_type = WRITE_EXCLUSIVE_REGISTRANTS_ONLY;
        // The values are the service action, the type, the sender's current key, the key that the action
        // registers or preempts, and APTPL.
        let (action, of_type, own, other, keep) = match self {
            Self::RegisterIgnoringExisting { key, keep } => (6, 0, 0, key, keep),
            Self::Confirm { key, keep } => (0, 0, key, key, keep),
            Self::Unregister { key, keep } => (0, 0, key, 0, keep),
            Self::Reserve { key } => (1, of_type, key, 0, false),
            Self::Preempt { key, victim } => (4, of_type, key, victim, false),
            Self::PreemptAndAbort { key, victim } => (5, of_type, key, victim, false),
        };

        let command = [RESERVE_OUT, action, of_type, 0, 0, 0, 0, 0, LIST_BYTES as u8, 0];
        let mut list = [0; LIST_BYTES];
        list[..8].copy_from_slice(&own.to_be_bytes());
        list[8..16].copy_from_slice(&other.to_be_bytes());
        // The bit APTPL (activate persist through power loss).
        list[20] = u8::from(keep);
        (command, list)
    }
}

/// Decodes the registered keys from an answer to READ KEYS. `None` if the answer is invalid or
/// incomplete.
pub(super) fn keys(answer: &[u8]) -> Option<Vec<u64>> {
    // The header has a generation number and then the length of the list, in four bytes each.
    let length = u32::from_be_bytes(answer.get(4..8)?.try_into().ok()?) as usize;
    let list = answer.get(8..8usize.checked_add(length)?)?;
    let (keys, rest) = list.as_chunks::<8>();
    rest.is_empty()
        .then(|| keys.iter().map(|&key| u64::from_be_bytes(key)).collect())
}

/// A reservation, and its holder's key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Held {
    pub(super) key: u64,
    pub(super) scope_and_type: u8,
}

/// Decodes an answer to READ RESERVATION. `None` if it is invalid, `Some(None)` if there is no
/// reservation.
#[expect(
    clippy::option_option,
    reason = "no answer, and the answer that there is none"
)]
pub(super) fn reservation(answer: &[u8]) -> Option<Option<Held>> {
    let length = u32::from_be_bytes(answer.get(4..8)?.try_into().ok()?);
    if length == 0 {
        return Some(None);
    }
    let list = answer.get(8..24)?;
    Some(Some(Held {
        key: u64::from_be_bytes(list[..8].try_into().ok()?),
        scope_and_type: list[13],
    }))
}

impl ModeSense {
    #[rustfmt::skip]
    pub(super) const fn bytes(self) -> &'static [u8] {
        match self {
            Self::Six => &[MODE_SENSE_6, NO_BLOCK_DESCRIPTORS, CACHING_PAGE, 0, CACHE_ANSWER_BYTES, 0],
            Self::Ten => &[MODE_SENSE, NO_BLOCK_DESCRIPTORS, CACHING_PAGE, 0, 0, 0, 0, 0, CACHE_ANSWER_BYTES, 0],
        }
    }

    /// Decodes the bit WCE (write cache enabled). The page follows a header and block descriptors.
    pub(super) fn has_cache(self, answer: &[u8]) -> Option<bool> {
        // The header has 4 or 8 bytes, and ends with the length of the block descriptors.
        let start = match self {
            Self::Six => 4 + usize::from(*answer.get(3)?),
            Self::Ten => 8 + usize::from(u16::from_be_bytes(answer.get(6..8)?.try_into().ok()?)),
        };
        let [page, _, flags] = answer.get(start..)?.first_chunk()?;
        (page & 0x3f == CACHING_PAGE).then_some(flags & 4 != 0)
    }
}

/// Capabilities of a device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Capabilities {
    /// Whether reservations can outlast a loss of power.
    pub(super) persists: bool,
    /// Whether it supports the type of reservation used here. `None` if the device does not tell.
    pub(super) registrants_only: Option<bool>,
}

/// Decodes an answer to REPORT CAPABILITIES.
pub(super) fn capabilities(answer: &[u8]) -> Option<Capabilities> {
    let answer = answer.get(..8)?;
    // The bits are TMV (type mask valid), PTPL_C (can persist) and WR_EX_RO (this reservation type).
    let type_mask_valid = answer[3] & 0x80 != 0;
    Some(Capabilities {
        persists: answer[2] & 1 != 0,
        registrants_only: type_mask_valid.then_some(answer[4] & 0x20 != 0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected bytes are those of `sg_persist` (sg3_utils 1.46). It prints each command before
    /// the device refuses it: `sg_persist -n -vv --out --preempt --prout-type=5
    /// --param-rk=102030405060708 --param-sark=a1a2a3a4a5a6a7a8 /dev/null`.
    #[test]
    fn command_bytes_match_sg_persist() {
        let hex = |text: &str| -> Vec<u8> {
            text.split_whitespace()
                .map(|byte| u8::from_str_radix(byte, 16).unwrap())
                .collect()
        };
        for (ask, text) in [
            (ReserveIn::Keys, "5e 00 00 00 00 00 00 20 00 00"),
            (ReserveIn::Reservation, "5e 01 00 00 00 00 00 20 00 00"),
            (ReserveIn::Capabilities, "5e 02 00 00 00 00 00 20 00 00"),
        ] {
            assert_eq!(ask.bytes(0x2000).to_vec(), hex(text));
        }
        let key = 0x0102_0304_0506_0708;
        let victim = 0xa1a2_a3a4_a5a6_a7a8;
        for (tell, command, list) in [
            (
                ReserveOut::RegisterIgnoringExisting { key, keep: true },
                "5f 06 00 00 00 00 00 00 18 00",
                "00 00 00 00 00 00 00 00 01 02 03 04 05 06 07 08 00 00 00 00 01 00 00 00",
            ),
            (
                ReserveOut::Unregister { key, keep: false },
                "5f 00 00 00 00 00 00 00 18 00",
                "01 02 03 04 05 06 07 08 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00",
            ),
            (
                ReserveOut::Confirm { key, keep: true },
                "5f 00 00 00 00 00 00 00 18 00",
                "01 02 03 04 05 06 07 08 01 02 03 04 05 06 07 08 00 00 00 00 01 00 00 00",
            ),
            (
                ReserveOut::Reserve { key },
                "5f 01 05 00 00 00 00 00 18 00",
                "01 02 03 04 05 06 07 08 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00",
            ),
            (
                ReserveOut::Preempt { key, victim },
                "5f 04 05 00 00 00 00 00 18 00",
                "01 02 03 04 05 06 07 08 a1 a2 a3 a4 a5 a6 a7 a8 00 00 00 00 00 00 00 00",
            ),
            (
                ReserveOut::PreemptAndAbort { key, victim },
                "5f 05 05 00 00 00 00 00 18 00",
                "01 02 03 04 05 06 07 08 a1 a2 a3 a4 a5 a6 a7 a8 00 00 00 00 00 00 00 00",
            ),
        ] {
            assert_eq!(tell.bytes().0.to_vec(), hex(command), "{tell:?}");
            assert_eq!(tell.bytes().1.to_vec(), hex(list), "{tell:?}");
        }
    }

    #[test]
    fn rejects_truncated_scsi_responses() {
        let two = [
            0, 0, 0, 9, 0, 0, 0, 16, 0, 0, 0, 0, 0, 0, 0, 5, 1, 2, 3, 4, 5, 6, 7, 8, 0xff,
        ];
        assert_eq!(keys(&two), Some(vec![5, 0x0102_0304_0506_0708]));
        assert_eq!(keys(&two[..23]), None, "cut short");
        assert_eq!(keys(&[0; 8]), Some(vec![]));
        assert_eq!(keys(&[0; 7]), None);
        assert_eq!(keys(&[0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff]), None);
        let mut held = vec![
            0, 0, 0, 9, 0, 0, 0, 16, 1, 2, 3, 4, 5, 6, 7, 8, 0, 0, 0, 0, 0, 5, 0, 0,
        ];
        let expected = Held {
            key: 0x0102_0304_0506_0708,
            scope_and_type: 5,
        };
        assert_eq!(reservation(&held), Some(Some(expected)));
        held.truncate(20);
        assert_eq!(reservation(&held), None);
        assert_eq!(reservation(&[0; 8]), Some(None));
        let able = |answer: [u8; 8]| capabilities(&answer).unwrap();
        let known = able([0, 8, 0x11, 0x80, 0xea, 1, 0, 0]);
        assert_eq!((known.persists, known.registrants_only), (true, Some(true)));
        let without = able([0, 8, 0, 0x80, 0xca, 1, 0, 0]);
        assert_eq!((without.persists, without.registrants_only), (false, Some(false)));
        assert_eq!(able([0, 8, 0, 0, 0, 0, 0, 0]).registrants_only, None);
        assert_eq!(capabilities(&[0; 4]), None);
    }

    #[test]
    fn caching_page_is_found_behind_a_block_descriptor_too() {
        for descriptor in [&[][..], &[0xff; 8]] {
            let header = [0, 0, 0, 0, 0, 0, 0, descriptor.len() as u8];
            let decode = |page: &[u8]| {
                let answer = [&header, descriptor, page].concat();
                let has_cache = ModeSense::Ten.has_cache(&answer);
                assert_eq!(ModeSense::Six.has_cache(&answer[4..]), has_cache);
                has_cache
            };
            assert_eq!(decode(&[0x88, 0x12, 0x14]), Some(true));
            assert_eq!(decode(&[0x08, 0x12, 0x10]), Some(false));
            assert_eq!(decode(&[0x0a, 0x0a, 0x04]), None, "another page");
            assert_eq!(decode(&[0x08, 0x12]), None);
        }
    }
}
