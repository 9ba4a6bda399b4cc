//! The records that the program `append` writes, and what it says about them.

use ostrakon_harness::failure::{Result, ensure};

use crate::lab::Line;

const RECORD_BYTES: usize = 512;

/// Where records begin on a disk, and how many blocks each term has.
const FIRST: usize = 16384;
const BLOCKS_PER_TERM: usize = 2048;

/// Checks that the disk has every record that was reported as durable, and that no program wrote after the
/// program of a later term had begun. Returns the number of durable records.
pub(super) fn check(printed: &[Line], disk: &[u8]) -> Result<usize> {
    let record = |term: usize, number: usize| {
        let start = (FIRST + term * BLOCKS_PER_TERM + number) * RECORD_BYTES;
        let bytes = disk.get(start..start + RECORD_BYTES).unwrap_or_default();
        String::from_utf8_lossy(bytes).trim_end() == format!("record {term} {number}")
    };
    let mut durable = 0;
    for Line { text, .. } in printed {
        let mut words = text.split(' ');
        let word = words.next();
        let numbers: Vec<usize> = words.filter_map(|word| word.parse().ok()).collect();
        match (word, &numbers[..]) {
            (Some("DURABLE"), &[term, number]) => {
                ensure(record(term, number), || {
                    format!("record {number} of term {term} was durable, and is not on the disk")
                })?;
                durable += 1;
            }
            (Some("TERM"), &[term, found]) => {
                let earlier =
                    (0..term).flat_map(|term| (0..BLOCKS_PER_TERM).map(move |number| (term, number)));
                let now = earlier.filter(|&(term, number)| record(term, number)).count();
                ensure(now == found, || {
                    format!(
                        "the program of term {term} found {found} earlier records, and now there are {now}"
                    )
                })?;
            }
            _ => {}
        }
    }
    Ok(durable)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn detects_lost_and_late_records() {
        let printed = ["READY", "DURABLE 1 0", "TERM 2 BEGINS AFTER 1", "DURABLE 2 0"].map(|text| Line {
            at: Instant::now(),
            text: text.to_owned(),
        });
        let with = |records: &[(usize, usize)]| {
            let mut disk = vec![0; 16 << 20];
            for &(term, number) in records {
                let at = (FIRST + term * BLOCKS_PER_TERM + number) * RECORD_BYTES;
                disk[at..at + RECORD_BYTES]
                    .copy_from_slice(format!("{:511}\n", format!("record {term} {number}")).as_bytes());
            }
            check(&printed, &disk).map_err(|error| error.to_string())
        };
        assert_eq!(with(&[(1, 0), (2, 0)]), Ok(2));
        let lost = with(&[(1, 0)]).unwrap_err();
        assert!(lost.contains("record 0 of term 2"), "{lost}");
        let late = with(&[(1, 0), (2, 0), (1, 1)]).unwrap_err();
        assert!(late.contains("now there are 2"), "{late}");
    }
}
