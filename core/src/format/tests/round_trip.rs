//! Arbitrary content round-trips, and garbage yields only an error.

use arbitrary::{Arbitrary, Result, Unstructured};
use arbtest::arbtest;

use super::any::{
    any_bell, any_greeting, any_head, any_log, any_offer, any_ping_ms, any_record, any_super, any_welcome,
    maybe,
};
use super::*;
use crate::base::checksum::portable;
use crate::bounds::{MESSAGE_BYTES_MAX, TERM_MAX};
use crate::format::CLIENTS_PER_BLOCK;
use crate::format::hello::{Offer, hello};
use crate::format::wire::{
    BODY_BYTES_MAX, Command, Greeting, Message, RequestId, Status, Welcome, decode_pong, encode_pong,
    frame_length,
};

#[test]
fn superblocks_round_trip() {
    arbtest(|u| {
        let written = any_super(u)?;
        let at = BlockNo(u.arbitrary()?);
        let mut block = [0xa5; BLOCK_BYTES];
        written.encode(at, portable, &mut block);
        for volume in [None, Some(written.volume)] {
            assert_eq!(
                SuperBlock::decode(&block, at, volume, hardware).as_ref(),
                Ok(&written)
            );
        }
        Ok(())
    });
}

#[test]
fn quorum_blocks_round_trip() {
    arbtest(|u| {
        let head = any_head(u)?;
        let log = any_log(u)?;
        let at = BlockNo(u.arbitrary()?);
        let mut block = [0xa5; BLOCK_BYTES];
        encode_quorum(&head, &log, at, VOLUME, portable, &mut block);
        match RegionBlock::decode(&block, at, VOLUME, hardware) {
            Ok(RegionBlock::Written(read, entries)) => {
                assert_eq!(read, head);
                assert_eq!(entries.absurd(), 0);
                assert!(entries.eq(log));
            }
            other => panic!("{other:?}"),
        }
        Ok(())
    });
}

#[test]
fn doorbells_round_trip() {
    arbtest(|u| {
        let bell = any_bell(u)?;
        let at = BlockNo(u.arbitrary()?);
        let mut block = [0xa5; BLOCK_BYTES];
        bell.encode(at, VOLUME, portable, &mut block);
        assert_eq!(Doorbell::decode(&block, at, VOLUME, hardware), Ok(bell));
        Ok(())
    });
}

#[test]
fn client_tables_round_trip() {
    arbtest(|u| {
        let mut records = Vec::new();
        for _ in 0..u.int_in_range(0..=CLIENTS_PER_BLOCK)? {
            records.push(maybe(u, any_record)?);
        }
        let seq = u.arbitrary()?;
        let at = BlockNo(u.arbitrary()?);
        let mut block = [0xa5; BLOCK_BYTES];
        encode_table_block(seq, records.iter().copied(), at, VOLUME, portable, &mut block);
        let table = TableBlock::decode(&block, at, VOLUME, hardware).expect("what was just written");
        assert_eq!(table.seq, seq);
        for index in 0..CLIENTS_PER_BLOCK {
            assert_eq!(
                table.record(index),
                records.get(index).copied().flatten(),
                "place {index}"
            );
        }
        Ok(())
    });
}

#[test]
fn messages_round_trip() {
    arbtest(|u| {
        let answer = u.arbitrary()?;
        let message = Message {
            command: Command(u.arbitrary()?),
            answer,
            status: if answer { Status::Full } else { Status::Ok },
            id: RequestId(u.arbitrary()?),
            released: RequestId(u.arbitrary()?),
            body: <&[u8]>::arbitrary(u)?,
        };
        let mut out = [0xa5; MESSAGE_BYTES_MAX];
        match message.encode(&mut out) {
            Some(length) => assert_eq!(Message::decode(&out[..length]), Ok(message)),
            None => assert!(message.body.len() > BODY_BYTES_MAX),
        }
        Ok(())
    });
}

#[test]
fn greetings_and_welcomes_round_trip() {
    arbtest(|u| {
        let greeting = any_greeting(u)?;
        let mut body = [0xa5; Greeting::BYTES];
        greeting.encode(&mut body);
        assert_eq!(Greeting::decode(&body), Ok(greeting));

        let welcome = any_welcome(u)?;
        let mut body = [0xa5; Welcome::BYTES];
        welcome.encode(&mut body);
        assert_eq!(Welcome::decode(&body), Ok(welcome));
        Ok(())
    });
}

#[test]
fn pongs_and_offers_round_trip() {
    arbtest(|u| {
        let ping_ms = any_ping_ms(u)?;
        let offer = any_offer(u)?;
        assert_eq!(decode_pong(&encode_pong(ping_ms)), Ok(ping_ms));
        assert_eq!(Offer::decode(&offer.encode()), offer);
        Ok(())
    });
}

/// Damages a few bytes among the first `within`, where the fields are.
fn corrupt_bytes(u: &mut Unstructured<'_>, bytes: &mut [u8], within: usize) -> Result<()> {
    for _ in 0..u.int_in_range(1..=4)? {
        let offset = u.int_in_range(0..=within - 1)?;
        bytes[offset] = u.arbitrary()?;
    }
    Ok(())
}

/// Decodes a block of any kind and re-encodes it; `None` if it is rejected. Decoding drops entries with
/// implausible terms, so those cannot round-trip.
fn reencode(sample: &Sample, bytes: &[u8]) -> Option<[u8; BLOCK_BYTES]> {
    let at = sample.at;
    let mut again = [0xa5; BLOCK_BYTES];
    match sample.name {
        "super" => SuperBlock::decode(bytes, at, None, hardware).ok()?.encode_led(
            SuperBlock::leader(bytes),
            at,
            hardware,
            &mut again,
        ),
        "quorum" | "empty" => match RegionBlock::decode(bytes, at, VOLUME, hardware).ok()? {
            RegionBlock::Empty => encode_empty(at, VOLUME, hardware, &mut again),
            RegionBlock::Written(head, entries) => {
                let absurd = entries.absurd();
                let log: Vec<LogEntry> = entries.collect();
                assert!(log.iter().all(|entry| entry.ballot.term.0 <= TERM_MAX));
                encode_quorum(&head, &log, at, VOLUME, hardware, &mut again);
                if absurd > 0 {
                    return None;
                }
            }
        },
        "doorbell" => Doorbell::decode(bytes, at, VOLUME, hardware)
            .ok()?
            .encode(at, VOLUME, hardware, &mut again),
        "clients" => {
            let table = TableBlock::decode(bytes, at, VOLUME, hardware).ok()?;
            let records = (0..CLIENTS_PER_BLOCK).map(|index| table.record(index));
            encode_table_block(table.seq, records, at, VOLUME, hardware, &mut again);
        }
        other => panic!("no block is called {other}"),
    }
    Some(again)
}

#[test]
fn accepted_blocks_reencode_identically() {
    let mut believed = 0;
    let samples = samples();
    // On an overloaded machine, a single time budget allows too few attempts.
    for _ in 0..100 {
        arbtest(|u| {
            let sample = u.choose(&samples)?;
            let mut bytes = sample.bytes.clone();
            corrupt_bytes(u, &mut bytes, 512)?;
            correct_checksum(&mut bytes);
            if let Some(again) = reencode(sample, &bytes) {
                assert!(bytes == again, "{} was read as something else", sample.name);
                believed += 1;
            }
            Ok(())
        })
        .budget_ms(500)
        .run();
        if believed > 0 {
            return;
        }
    }
    panic!("the damage must leave some blocks believable");
}

#[test]
fn decoders_handle_garbage_without_panic() {
    let samples = samples();
    arbtest(|u| {
        let garbage = u.bytes(u.len())?;
        for sample in &samples {
            assert!((sample.validate)(garbage, sample.at, VOLUME).is_err());
        }
        // These have no checksum of their own; they may succeed, but must not panic or hang.
        let _ = frame_length(garbage);
        let _ = hello(garbage);
        let _ = Message::decode(garbage);
        let _ = Greeting::decode(garbage);
        let _ = Welcome::decode(garbage);
        Ok(())
    });
}

#[test]
fn mutated_bodies_are_rejected_or_reencode_identically() {
    arbtest(|u| {
        let mut body = [0; Greeting::BYTES];
        super::wire::sample_greeting().encode(&mut body);
        corrupt_bytes(u, &mut body, Greeting::BYTES)?;
        if let Ok(greeting) = Greeting::decode(&body) {
            let mut again = [0xa5; Greeting::BYTES];
            greeting.encode(&mut again);
            assert_eq!(again, body);
        }
        let mut body = [0; Welcome::BYTES];
        super::wire::sample_welcome().encode(&mut body);
        corrupt_bytes(u, &mut body, Welcome::BYTES)?;
        if let Ok(welcome) = Welcome::decode(&body) {
            let mut again = [0xa5; Welcome::BYTES];
            welcome.encode(&mut again);
            assert_eq!(again, body);
        }
        Ok(())
    });
}
