//! The export file. Core tests the import's writes, and `tests/own-service` the commands.

use ostrakon_core::durable::{Spec, Stored};

use super::file::{decode, encode};

/// These bytes are released. A change needs a new version.
const GOLDEN: &[u8] =
    b"OSTRAPPL\x01\0\0\0ids\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x07\0\0\0\
    \x06\0\0\0\x02\0\0\0ab\x96\xce\x99\xaa";

#[test]
fn version_1_matches_golden_bytes() {
    let label = Spec::new("ids", 7, 2, 0).label();
    assert_eq!(
        encode(&Stored::new(label, b"\x02\0\0\0ab".to_vec()).unwrap()),
        GOLDEN
    );
    let state = decode(GOLDEN).unwrap();
    assert_eq!((state.label(), state.state_bytes()), (label, 2));
}

#[test]
fn write_time_of_a_fenced_client_takes_version_2() {
    let label = Spec::new("ids", 7, 2, 0).with_fenced_clients(1).label();
    let entry = [&[9; 48][..], &[22 << 2 | 2]].concat();
    let image = [&[51, 0, 0, 0, 1, 0][..], &entry].concat();
    let file = encode(&Stored::new(label, image).unwrap());
    assert_eq!(&file[..12], b"OSTRAPPL\x02\0\0\0");

    let client = decode(&file[..]).unwrap().fenced_clients().next().unwrap();
    assert_eq!(client.write_time.as_millis_ceil(), 96_000);
}

#[test]
fn truncated_damaged_or_foreign_file_is_refused() {
    for length in 0..GOLDEN.len() {
        assert!(decode(&GOLDEN[..length]).unwrap_err().contains("truncated"));
        let mut damaged = GOLDEN.to_vec();
        damaged[length] ^= 0x40;
        let expected = match length {
            0..8 => "not an export",
            8..12 => "format version",
            48..52 => "truncated",
            _ => "checksum does not match",
        };
        assert!(decode(&damaged[..]).unwrap_err().contains(expected), "{length}");
    }
    assert_eq!(
        encode(&decode(&[GOLDEN, b"\n\0\0"].concat()[..]).unwrap()),
        GOLDEN
    );
    assert!(
        decode(&[GOLDEN, GOLDEN].concat()[..])
            .unwrap_err()
            .contains("expected one export")
    );
    assert!(decode(&b"\x1f\x8b\x08"[..]).unwrap_err().contains("zcat"));
    let mut malformed = GOLDEN[..GOLDEN.len() - 4].to_vec();
    malformed[52] = 3;
    malformed.extend(crate::checksum(&malformed).to_le_bytes());
    assert!(decode(&malformed[..]).unwrap_err().contains("malformed"));
}
