//! Messages: early and late refusals, truncation, every changed byte.

use std::string::ToString;

use super::*;
use crate::bounds::MESSAGE_BYTES_MAX;
use crate::format::VERSION;
use crate::format::hello::{HANDSHAKE, HELLO_BYTES, Offer, SHAKE_BYTES, hello, hello_head};
use crate::format::wire::{
    BODY_BYTES_MAX, Command, FRAME_BYTES, Greeting, Message, RequestId, Status, TAG_BYTES, Welcome,
    WireError, frame_length,
};

pub(super) fn sample_answer() -> Message<'static> {
    Message {
        command: Command::FAREWELL,
        answer: true,
        status: Status::Evicted,
        id: RequestId(0x0102_0304_0506_0708),
        released: RequestId(0x0102_0304_0506_0707),
        body: &[1, 2, 3, 4, 5],
    }
}

pub(super) fn sample_greeting() -> Greeting {
    Greeting {
        volume: VOLUME,
        format: VERSION,
        rid: rid(0x0505),
        voter: true,
        farewell: false,
        server: Some(ballot(7, LEADER)),
        host: HostId(0x77),
        boot: BOOT,
        addr: Some(([10, 0, 0, 5], 7000).into()),
    }
}

pub(super) fn sample_welcome() -> Welcome {
    Welcome {
        server: ballot(7, LEADER),
        barrier: 3,
        voter: true,
        known: true,
        ping_ms: 1_000,
    }
}

/// The sample frame at the beginning of a buffer that no frame can fill, and its length.
fn sample_bytes() -> ([u8; MESSAGE_BYTES_MAX], usize) {
    let mut bytes = [0; MESSAGE_BYTES_MAX];
    let length = sample_answer().encode(&mut bytes).expect("room enough");
    (bytes, length)
}

/// Decodes the sample after replacing some bytes.
fn tampered(offset: usize, replacement: &[u8]) -> Result<(), WireError> {
    let (mut bytes, length) = sample_bytes();
    bytes[offset..offset + replacement.len()].copy_from_slice(replacement);
    Message::decode(&bytes[..length]).map(drop)
}

#[test]
fn partial_message_is_not_consumed() {
    let (bytes, length) = sample_bytes();
    for have in 0..length {
        assert_eq!(frame_length(&bytes[..have]), Ok(None), "{have} bytes");
    }
    for have in length..bytes.len() {
        assert_eq!(frame_length(&bytes[..have]), Ok(Some(length)));
    }
    assert_eq!(Message::decode(&bytes[..length]), Ok(sample_answer()));
}

#[test]
fn decodes_consecutive_messages() {
    let (mut bytes, first) = sample_bytes();
    let ping = Message {
        command: Command::PING,
        answer: false,
        status: Status::Ok,
        id: RequestId(0),
        released: RequestId(4),
        body: &[],
    };
    let second = ping.encode(&mut bytes[first..]).expect("room enough");
    assert_eq!(second, FRAME_BYTES);
    assert_eq!(frame_length(&bytes), Ok(Some(first)));
    assert_eq!(frame_length(&bytes[first..]), Ok(Some(second)));
    assert_eq!(Message::decode(&bytes[first..first + second]), Ok(ping));
}

#[test]
fn rejects_invalid_length_early() {
    for length in [0u16, 23, 1025, u16::MAX] {
        let (mut bytes, _) = sample_bytes();
        bytes[..2].copy_from_slice(&length.to_le_bytes());
        assert_eq!(frame_length(&bytes[..1]), Ok(None));
        for have in 2..bytes.len() {
            let expected = WireError::Length(length.into());
            assert_eq!(frame_length(&bytes[..have]), Err(expected), "{have} bytes");
        }
    }
    assert_eq!(Message::decode(&[0; 23]), Err(WireError::Length(23)));
}

#[test]
fn rejects_invalid_hello_early() {
    let mut good = [0xa5; HELLO_BYTES + 1];
    good[..4].copy_from_slice(&hello_head(HANDSHAKE));
    for have in 0..HELLO_BYTES {
        assert_eq!(hello(&good[..have]), Ok(None), "{have} bytes");
    }
    assert_eq!(hello(&good), Ok(Some(&[0xa5; SHAKE_BYTES])));
    let table: [(usize, &[u8], usize, WireError); 2] = [
        (0, b"GE", 2, WireError::Magic(0x4547)),
        (2, &[9, 0], 4, WireError::Handshake(9)),
    ];
    for (offset, replacement, shown_at, error) in table {
        let mut bytes = good;
        bytes[offset..offset + 2].copy_from_slice(replacement);
        for have in 0..shown_at {
            assert_eq!(hello(&bytes[..have]), Ok(None), "{error} with {have} bytes");
        }
        for have in shown_at..good.len() {
            assert_eq!(hello(&bytes[..have]), Err(error), "{error} with {have} bytes");
        }
    }
}

#[test]
fn rejects_invalid_frame_fields() {
    for (offset, replacement, error) in [
        (4, &[10, 0][..], WireError::Field(Field::Status)),
        (4, &[0xff, 0xff], WireError::Field(Field::Status)),
        (6, &[0, 0], WireError::Field(Field::Status)),
        (6, &[2, 0], WireError::Field(Field::Flags)),
        (6, &[1, 0x80], WireError::Field(Field::Flags)),
    ] {
        assert_eq!(tampered(offset, replacement), Err(error));
    }
    // The session layer validates commands and request numbers.
    assert_eq!(tampered(2, &[0xff, 0xff]), Ok(()));
    assert_eq!(tampered(8, &[0; 16]), Ok(()));
}

#[test]
fn every_status_round_trips() {
    let all = [
        Status::Ok,
        Status::WrongVolume,
        Status::WrongVersion,
        Status::Full,
        Status::Evicted,
        Status::Malformed,
        Status::UnknownCommand,
        Status::ServiceError,
        Status::Taken,
        Status::Stopping,
    ];
    for (number, status) in all.into_iter().enumerate() {
        let mut bytes = [0; 64];
        let message = Message {
            status,
            ..sample_answer()
        };
        let length = message.encode(&mut bytes).expect("room enough");
        assert_eq!(usize::from(bytes[4]), number);
        assert_eq!(Message::decode(&bytes[..length]), Ok(message));
    }
}

#[test]
fn oversized_message_is_not_encoded() {
    let body = [7; MESSAGE_BYTES_MAX];
    let mut out = [0; 2 * MESSAGE_BYTES_MAX];
    let mut encoded = |body_bytes: usize, out_bytes: usize| {
        let message = Message {
            body: &body[..body_bytes],
            ..sample_answer()
        };
        message.encode(&mut out[..out_bytes])
    };
    let longest = MESSAGE_BYTES_MAX - TAG_BYTES;
    assert_eq!(encoded(BODY_BYTES_MAX, longest), Some(longest));
    assert_eq!(encoded(BODY_BYTES_MAX, longest - 1), None);
    assert_eq!(encoded(BODY_BYTES_MAX + 1, 2 * MESSAGE_BYTES_MAX), None);
    assert_eq!(encoded(0, FRAME_BYTES), Some(FRAME_BYTES));
    assert_eq!(encoded(0, FRAME_BYTES - 1), None);
}

#[test]
#[should_panic(expected = "only answers have a status")]
fn encoding_request_with_status_panics() {
    let message = Message {
        answer: false,
        ..sample_answer()
    };
    let _ = message.encode(&mut [0; 64]);
}

#[test]
fn rejects_invalid_greeting_fields() {
    let mut good = [0; Greeting::BYTES];
    sample_greeting().encode(&mut good);
    for (offset, replacement, name) in [
        (18, &[4][..], Field::Flags),
        (20, &[1], Field::Reserved20),
        (24, &[0; 8], Field::Rid),
        (32, &[0; 8], Field::Server),
        (40, &[0; 8], Field::Server),
        (32, &[0xff; 8], Field::Server),
        (72, &[7], Field::AddrFamily),
        (76, &[1], Field::AddrScope),
    ] {
        let mut bytes = good;
        bytes[offset..offset + replacement.len()].copy_from_slice(replacement);
        assert_eq!(Greeting::decode(&bytes), Err(WireError::Field(name)));
    }
    assert_eq!(Greeting::decode(&good[1..]), Err(WireError::Length(95)));
    assert_eq!(Greeting::decode(&[0; 97]), Err(WireError::Length(97)));
    assert_eq!(Greeting::decode(&[]), Err(WireError::Length(0)));
}

#[test]
fn greeting_of_another_version_or_volume_is_still_read() {
    let odd = Greeting {
        volume: VolumeId([0; 16]),
        format: 77,
        ..sample_greeting()
    };
    let mut bytes = [0; Greeting::BYTES];
    odd.encode(&mut bytes);
    assert_eq!(Greeting::decode(&bytes), Ok(odd));
}

#[test]
fn rejects_invalid_welcome_fields() {
    let mut good = [0; Welcome::BYTES];
    sample_welcome().encode(&mut good);
    for (offset, replacement, name) in [
        (0, &[0; 16][..], Field::Server),
        (0, &[0; 8], Field::Server),
        (8, &[0; 8], Field::Server),
        (24, &[4], Field::Flags),
        (26, &[0, 0], Field::PingMs),
        (28, &[1], Field::Reserved28),
        (31, &[1], Field::Reserved28),
    ] {
        let mut bytes = good;
        bytes[offset..offset + replacement.len()].copy_from_slice(replacement);
        assert_eq!(Welcome::decode(&bytes), Err(WireError::Field(name)));
    }
    assert_eq!(Welcome::decode(&good[..31]), Err(WireError::Length(31)));
}

#[test]
fn wire_errors_show_found_and_expected_values() {
    for (error, text) in [
        (
            WireError::Magic(0x4547),
            "not an ostrakon message (magic 4547, expected 536f)",
        ),
        (
            WireError::Handshake(HANDSHAKE + 1),
            "handshake version 2, expected 1",
        ),
        (
            WireError::Field(Field::Status),
            "field status has an invalid value",
        ),
    ] {
        assert_eq!(error.to_string(), text);
    }
    assert!(WireError::Length(7).to_string().starts_with("invalid length 7 "));
}

#[test]
fn offer_displays_versions_and_features() {
    let offer = |oldest, newest, features, needed| Offer {
        oldest,
        newest,
        features,
        needed,
    };
    for (offer, text) in [
        (offer(2, 2, 0, 0), "wire version 2"),
        (offer(1, 3, 0, 0), "wire versions 1 to 3"),
        (
            offer(1, 1, 6, 0),
            "wire version 1 with features 0x0006 (required: 0x0000)",
        ),
        (
            offer(1, 1, 0, 4),
            "wire version 1 with features 0x0000 (required: 0x0004)",
        ),
    ] {
        assert_eq!(offer.to_string(), text);
    }
}
