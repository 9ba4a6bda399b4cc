//! Test vectors from another implementation, and tampering with handshakes and encrypted frames.

use super::channel::{Channel, first_frame};
use super::suite::split;
use super::*;
use crate::bounds::{FRAMES_PER_KEY_MAX, MESSAGE_BYTES_MAX};
use crate::format::hello::{HELLO_BYTES, REPLY_BYTES};
use crate::format::wire::{
    Command, FRAME_BYTES, LENGTH_BYTES, Message, RequestId, Status, TAG_BYTES, put_length,
};
use crate::platform::net::ProofOfDeath;

const KEY: VolumeKey = VolumeKey([0x42; 32]);
const SECRET: Secret<'static> = Secret {
    volume: VolumeId([7; 16]),
    key: &KEY,
    server: Fingerprint(0x71b47f8f7d66f2db5e146fbe2b68a714_u128.to_be_bytes()),
};

fn hex<const N: usize>(text: &str) -> [u8; N] {
    assert_eq!(text.len(), 2 * N);
    core::array::from_fn(|at| u8::from_str_radix(&text[2 * at..2 * at + 2], 16).unwrap())
}

/// `Noise_IXpsk0_25519_ChaChaPoly_BLAKE2s` with the keys and payloads of cacophony's test vectors. The
/// expected output was computed by snow 0.9.
#[test]
fn handshake_matches_snow_test_vector() {
    let prologue: [u8; 9] = hex("4a6f686e2047616c74");
    let psk = hex("54686973206973206d7920417573747269616e20706572737065637469766521");
    let pair = |secret| KeyPair::of(hex(secret));
    let identity = pair("e61ef9919cde45dd5f82166404bd08e38bceb5dfdfded0a34c8df7ed542214d1");
    let first = pair("893e28b9dc6ca8d611ab664754b8ceb7bac5117349a4439a6b0569da977c464a");
    let second = pair("bbdb4cdbd309f1a1f2e1456967fe288cadd6f712d65dc7b7793d5e63da6b375b");
    let known = pair("4a3acbfdb163dec651dfa3194dece676d437029c62a408b4c5ea9114246e4893");
    let keys = |ephemeral, identity| Keys { ephemeral, identity };
    let mut initiator = suite::handshake(true, &prologue, &psk, &keys(Some(&first), Some(&identity)));
    let mut responder = suite::handshake(false, &prologue, &psk, &keys(Some(&second), Some(&known)));

    let payload = hex("4c756477696720766f6e204d69736573");
    let mut sent = [0; 112];
    let mut got = [0; 16];
    initiator.write_message(&payload, &mut sent).unwrap();
    assert_eq!(
        sent,
        hex(concat!(
            "ca35def5ae56cec33dc2036731ab14896bc4c75dbb07a61f879f8e3afa4c7944",
            "c831f412a331d83d2d30bb2ba210f03478e555bef5d4b4961f0e50e4c6181364",
            "9b71f9f703032fc2281f274c30a6a0cad6143721ff8074ab0bb1c75ce92bd931",
            "3295767fc6c484648a691d6cb08dad1e"
        ))
    );
    responder.read_message(&sent, &mut got).unwrap();
    assert_eq!(got, payload);
    let public = responder.get_rs();
    assert_eq!(
        public,
        Some(hex(
            "6bc3822a2aa7f4e6981d6538692b3cdf3e6df9eea6ed269eb41d93c22757b75a"
        ))
    );

    let payload = hex("4d757272617920526f746862617264");
    let mut sent = [0; 111];
    let mut got = [0; 15];
    responder.write_message(&payload, &mut sent).unwrap();
    assert_eq!(
        sent,
        hex(concat!(
            "95ebc60d2b1fa672c1f46a8aa265ef51bfe38e7ccb39ec5be34069f144808843",
            "b75a9d37c51f98e5305457884692fb58113cf917d7ee932198c9dd61cb6341bb",
            "6827779595066d5ded3288768ed993491e24f79e261108727cfc8b99ba88d2c2",
            "1db70d11c82bf34d9f5e0bdca21134"
        ))
    );
    initiator.read_message(&sent, &mut got).unwrap();
    assert_eq!(got, payload);
    assert_eq!(
        initiator.get_hash(),
        hex::<32>("b1b098137de2590fa1e149e79d0f2fa3e28a53a240ca35d91a91bf26979cc9dc")
    );
    assert_same_ciphertext(&initiator, &responder);
}

fn assert_same_ciphertext(initiator: &Handshake, responder: &Handshake) {
    use noise_protocol::Cipher;
    let (up, down) = split(initiator);
    let theirs = split(responder);
    assert_eq!((&up, &down), (&theirs.0, &theirs.1));
    // The sides alternate, starting with the initiator.
    let said: [(&Key, u64, &str, &str); 4] = [
        (
            &up,
            0,
            "462e20412e20486179656b",
            "f7902d668d237eeb83babc8468f0bcace9934e99d63ce76983d937",
        ),
        (
            &down,
            0,
            "4361726c204d656e676572",
            "56153815f0c54ee89f0ca0225a90d3b1f10bd2909af41817a57389",
        ),
        (
            &up,
            1,
            "4a65616e2d426170746973746520536179",
            "26c809d87403afe8ea2e9fad3699ff470dd9f49eda956807e58b79831eede8f64a",
        ),
        (
            &down,
            1,
            "457567656e2042f6686d20766f6e2042617765726b",
            "6a07676100d1e26bedf50f7bb94cf5fc48189e73d94308e75b227766064bc90d4eccbc872a",
        ),
    ];
    for (key, number, plain, encrypted) in said {
        let length = plain.len() / 2;
        let mut text = [0; 64];
        for at in 0..length {
            text[at] = u8::from_str_radix(&plain[2 * at..2 * at + 2], 16).unwrap();
        }
        let bytes = suite::ChaChaPoly::encrypt_in_place(key, number, &[], &mut text, length);
        assert_eq!(bytes * 2, encrypted.len());
        for at in 0..bytes {
            assert_eq!(
                text[at],
                u8::from_str_radix(&encrypted[2 * at..2 * at + 2], 16).unwrap()
            );
        }
    }
}

use suite::{Key, Sensitive};

/// The keys of the server. Their fingerprint above was computed by other means.
fn server() -> KeyPair {
    KeyPair::of([6; 32])
}

/// The keys of the mount that connects.
fn identity() -> KeyPair {
    KeyPair::of([5; 32])
}

/// Both sides of a connection, and the bytes of its handshake.
struct Pair {
    initiator: Initiator,
    responder: Responder,
    challenge: Challenge,
    hello: [u8; HELLO_BYTES],
    reply: [u8; REPLY_BYTES],
}

impl Pair {
    fn connected(seed: u8) -> Self {
        let mut entropy = (Entropy::new([seed; 32]), Entropy::new([seed ^ 0xff; 32]));
        let mut pair = Self {
            initiator: Initiator::new(Offer::OURS),
            responder: Responder::default(),
            challenge: [0; CHALLENGE_BYTES],
            hello: [0; HELLO_BYTES],
            reply: [0; REPLY_BYTES],
        };
        assert_eq!(
            pair.responder.challenge(&mut entropy.1, &mut pair.challenge),
            Some(CHALLENGE_BYTES)
        );
        let mut bytes = pair.challenge;
        assert!(matches!(
            pair.initiator.take(&SECRET, &identity(), &mut bytes),
            Ok((Heard::Challenge, CHALLENGE_BYTES))
        ));
        assert_eq!(
            pair.initiator
                .hello(&SECRET, &identity(), &mut entropy.0, &mut pair.hello),
            Some(HELLO_BYTES)
        );
        let mut bytes = pair.hello;
        assert!(matches!(
            pair.responder.take(&SECRET, &mut bytes),
            Ok((Arrived::Hello, HELLO_BYTES))
        ));
        let replied = pair
            .responder
            .reply(&SECRET, &server(), Offer::OURS, &mut entropy.1, &mut pair.reply);
        assert_eq!(replied, Some((REPLY_BYTES, None)));
        let mut bytes = pair.reply;
        assert!(!pair.initiator.is_open());
        assert!(matches!(
            pair.initiator.take(&SECRET, &identity(), &mut bytes),
            Ok((Heard::Reply(Offer::OURS), REPLY_BYTES))
        ));
        assert!(pair.initiator.is_open());
        pair
    }

    /// A server's side that has sent the challenge of this pair, or another one.
    fn challenged(&self, challenge: Challenge) -> Responder {
        Responder::Challenged(challenge)
    }

    /// The client's next frame.
    fn next_frame(&mut self, id: u64) -> ([u8; MESSAGE_BYTES_MAX], usize) {
        let mut bytes = [0; MESSAGE_BYTES_MAX];
        let length = message(id).encode(&mut bytes).unwrap();
        let length = self.initiator.encrypt(&mut bytes, length).unwrap();
        (bytes, length)
    }
}

fn message(id: u64) -> Message<'static> {
    Message {
        command: Command::SERVICE,
        answer: false,
        status: Status::Ok,
        id: RequestId(id),
        released: RequestId(1),
        body: b"the body",
    }
}

fn opened(responder: &mut Responder, bytes: &mut [u8]) -> Result<u64, Broken> {
    match responder.take(&SECRET, bytes)? {
        (Arrived::Frame(frame), _) => Ok(Message::decode(frame).unwrap().id.0),
        (arrived, _) => panic!("{arrived:?} is no frame"),
    }
}

#[test]
fn messages_round_trip_encrypted_in_both_directions() {
    let mut pair = Pair::connected(1);
    for id in 1..4 {
        let (mut bytes, length) = pair.next_frame(id);
        assert!(!bytes.windows(8).any(|window| window == b"the body"));
        assert_eq!(opened(&mut pair.responder, &mut bytes[..length]), Ok(id));
        let mut bytes = [0; MESSAGE_BYTES_MAX];
        let length = message(id).encode(&mut bytes).unwrap();
        let length = pair.responder.encrypt(&mut bytes, length).unwrap();
        let (heard, used) = pair
            .initiator
            .take(&SECRET, &identity(), &mut bytes[..length])
            .unwrap();
        assert_eq!(used, length);
        let Heard::Frame(frame) = heard else {
            panic!("{heard:?} is no frame");
        };
        assert_eq!(Message::decode(frame), Ok(message(id)));
    }
}

#[test]
fn any_corrupted_byte_fails_handshake() {
    let pair = Pair::connected(1);
    for at in 0..HELLO_BYTES {
        let mut bytes = pair.hello;
        bytes[at] ^= 1 << (at % 8);
        let verdict = pair.challenged(pair.challenge).take(&SECRET, &mut bytes).err();
        assert_eq!(verdict, Some(Broken), "byte {at} of the hello");
    }
    for at in 0..REPLY_BYTES {
        let mut entropy = Entropy::new([1; 32]);
        let mut initiator = Initiator::new(Offer::OURS);
        let mut challenge = pair.challenge;
        let mut hello = [0; HELLO_BYTES];
        assert!(initiator.take(&SECRET, &identity(), &mut challenge).is_ok());
        assert!(
            initiator
                .hello(&SECRET, &identity(), &mut entropy, &mut hello)
                .is_some()
        );
        assert_eq!(hello, pair.hello, "the same dice");
        let mut bytes = pair.reply;
        // The top bit of a public key is ignored (RFC 7748), but it is authenticated.
        bytes[at] ^= if at == 31 { 0x80 } else { 1 << (at % 8) };
        let verdict = initiator.take(&SECRET, &identity(), &mut bytes).err();
        assert_eq!(verdict, Some(Broken), "byte {at} of the reply");
        assert!(!initiator.is_open());
    }
}

#[test]
fn hello_is_bound_to_challenge_volume_key_and_server() {
    let pair = Pair::connected(1);
    let good = |secret: &Secret<'_>, challenge| {
        let mut hello = pair.hello;
        pair.challenged(challenge).take(secret, &mut hello).is_ok()
    };
    assert!(good(&SECRET, pair.challenge));
    let mut later = pair.challenge;
    later[0] ^= 1;
    assert!(!good(&SECRET, later), "replayed on another connection");
    let elsewhere = Secret {
        volume: VolumeId([8; 16]),
        ..SECRET
    };
    assert!(!good(&elsewhere, pair.challenge));
    let key = VolumeKey([0x43; 32]);
    assert!(!good(&Secret { key: &key, ..SECRET }, pair.challenge));
    let server = Fingerprint([8; 16]);
    assert!(
        !good(&Secret { server, ..SECRET }, pair.challenge),
        "of an old copy"
    );
}

#[test]
fn out_of_order_message_closes_connection() {
    let secret = &SECRET;
    let mut silent = Responder::default();
    assert!(silent.take(secret, &mut [0]).is_err(), "before the challenge");
    assert!(silent.take(secret, &mut []).is_ok());
    let pair = Pair::connected(1);
    let mut proven = pair.challenged(pair.challenge);
    let mut hello = pair.hello;
    assert!(proven.take(secret, &mut hello).is_ok());
    assert!(proven.take(secret, &mut [0]).is_err(), "before the reply");
    let mut initiator = Initiator::new(Offer::OURS);
    let mut challenge = pair.challenge;
    assert!(initiator.take(secret, &identity(), &mut challenge).is_ok());
    assert!(matches!(
        initiator.take(secret, &identity(), &mut []),
        Ok((Heard::Nothing, 0))
    ));
    assert!(
        initiator.take(secret, &identity(), &mut [0]).is_err(),
        "before the hello"
    );
    assert_eq!(
        initiator.encrypt(&mut [0; 100], 24),
        None,
        "nothing is said in clear text"
    );
    assert_eq!(proven.encrypt(&mut [0; 100], 24), None);
}

#[test]
fn partial_handshake_message_is_not_consumed() {
    let pair = Pair::connected(1);
    for have in 0..HELLO_BYTES {
        let mut hello = pair.hello;
        let mut responder = pair.challenged(pair.challenge);
        let taken = responder.take(&SECRET, &mut hello[..have]);
        assert!(matches!(taken, Ok((Arrived::Nothing, 0))), "{have} bytes");
    }
    for have in 0..CHALLENGE_BYTES {
        let mut challenge = pair.challenge;
        let mut initiator = Initiator::new(Offer::OURS);
        let taken = initiator.take(&SECRET, &identity(), &mut challenge[..have]);
        assert!(matches!(taken, Ok((Heard::Nothing, 0))), "{have} bytes");
    }
}

#[test]
fn every_changed_byte_of_a_frame_is_rejected() {
    let mut pair = Pair::connected(1);
    let (bytes, length) = pair.next_frame(1);
    for at in 0..length {
        for change in [1 << (at % 8), 0xff] {
            let mut bytes = bytes;
            bytes[at] ^= change;
            // A longer length waits for the rest.
            let taken = pair.responder.clone().take(&SECRET, &mut bytes[..length]);
            let refused = matches!(taken, Err(Broken) | Ok((Arrived::Nothing, 0)));
            assert!(refused, "byte {at} changed: {taken:?}");
        }
    }
}

#[test]
fn rejects_reordered_reflected_and_replayed_frames() {
    let mut pair = Pair::connected(1);
    let (first, length) = pair.next_frame(1);
    let (second, _) = pair.next_frame(2);
    let take = |responder: &Responder, frame: [u8; MESSAGE_BYTES_MAX]| {
        let mut frame = frame;
        opened(&mut responder.clone(), &mut frame[..length])
    };
    assert_eq!(take(&pair.responder, second), Err(Broken), "one was left out");
    let mut bytes = first;
    assert_eq!(opened(&mut pair.responder, &mut bytes[..length]), Ok(1));
    assert_eq!(take(&pair.responder, first), Err(Broken), "a second time");
    assert_eq!(take(&pair.responder, second), Ok(2));
    let mut back = second;
    let heard = pair.initiator.take(&SECRET, &identity(), &mut back[..length]);
    assert!(heard.is_err(), "thrown back at who said it");
    assert_eq!(
        take(&Pair::connected(2).responder, first),
        Err(Broken),
        "of a past session"
    );
}

#[test]
fn frame_too_short_for_its_tag_is_rejected() {
    let pair = Pair::connected(1);
    for length in 24..24 + TAG_BYTES {
        let mut bytes = [0; 64];
        bytes[0] = length as u8;
        let taken = pair.responder.clone().take(&SECRET, &mut bytes[..length]);
        assert!(taken.is_err(), "{length} bytes");
    }
}

#[test]
fn rejects_authentic_frame_if_short_or_key_is_exhausted() {
    use noise_protocol::Cipher;
    let key = [2; 32];
    let opens = |number: u32, length: usize| {
        let mut bytes = [0; 64];
        put_length(&mut bytes, length);
        let text = &mut bytes[LENGTH_BYTES..];
        let plain = length - LENGTH_BYTES - TAG_BYTES;
        suite::ChaChaPoly::encrypt_in_place(&Sensitive(key), number.into(), &[], text, plain);
        let mut channel = Channel::new(
            super::frame_cipher::FrameCipher::ChaChaPoly,
            Sensitive([1; 32]),
            Sensitive(key),
        );
        if number == FRAMES_PER_KEY_MAX {
            channel.wear_out();
        }
        first_frame(Some(&mut channel), &mut bytes[..length]).is_ok()
    };
    let shortest = FRAME_BYTES + TAG_BYTES;
    assert!(opens(0, shortest));
    assert!(!opens(0, shortest - 1));
    assert!(!opens(0, FRAME_BYTES));
    assert!(!opens(FRAMES_PER_KEY_MAX, shortest));
}

#[test]
fn exhausted_key_cannot_decrypt() {
    let one = [1; 32];
    let other = [2; 32];
    let mut sender = Channel::new(
        super::frame_cipher::FrameCipher::ChaChaPoly,
        Sensitive(one),
        Sensitive(other),
    );
    let mut receiver = Channel::new(
        super::frame_cipher::FrameCipher::ChaChaPoly,
        Sensitive(other),
        Sensitive(one),
    );
    for worn in [false, true] {
        let mut buffer = [0; 64];
        let length = sender.encrypt(&mut buffer, 24).unwrap();
        if worn {
            receiver.wear_out();
        }
        let opened = first_frame(Some(&mut receiver), &mut buffer[..length]);
        assert_eq!(opened.is_err(), worn);
    }
}

#[test]
fn exhausted_key_cannot_encrypt() {
    let mut channel = Channel::new(
        super::frame_cipher::FrameCipher::ChaChaPoly,
        Sensitive([1; 32]),
        Sensitive([2; 32]),
    );
    let mut buffer = [0; 64];
    assert_eq!(channel.encrypt(&mut buffer, 24), Some(40));
    channel.wear_out();
    assert_eq!(channel.encrypt(&mut buffer, 24), None);
}

#[test]
fn encryption_requires_space_for_tag() {
    let mut channel = Channel::new(
        super::frame_cipher::FrameCipher::ChaChaPoly,
        Sensitive([1; 32]),
        Sensitive([2; 32]),
    );
    let mut buffer = [0; MESSAGE_BYTES_MAX + TAG_BYTES];
    let longest = MESSAGE_BYTES_MAX - TAG_BYTES;
    assert_eq!(channel.encrypt(&mut buffer, longest), Some(MESSAGE_BYTES_MAX));
    assert_eq!(channel.encrypt(&mut buffer, longest + 1), None);
    assert_eq!(channel.encrypt(&mut buffer[..39], 24), None);
    assert_eq!(channel.encrypt(&mut buffer[..40], 24), Some(40));
}

#[test]
fn crash_notice_is_bound_to_connection_and_unforgeable() {
    let mut pair = Pair::connected(1);
    let other = Pair::connected(2);
    let proves = |initiator: &Initiator, frame: &mut [u8]| {
        let taken = initiator.clone().take(&SECRET, &identity(), frame);
        matches!(taken, Ok((Heard::Death, FRAME_BYTES)))
    };
    let ProofOfDeath(frame) = pair.responder.proof_of_death().unwrap();
    assert!(proves(&pair.initiator, &mut frame.clone()));
    let mut buffer = [0; 64];
    pair.responder.encrypt(&mut buffer, FRAME_BYTES).unwrap();
    assert!(
        proves(&pair.initiator, &mut frame.clone()),
        "it outlives the frame that was lost"
    );
    assert!(
        !proves(&other.initiator, &mut frame.clone()),
        "of another connection"
    );
    assert!(
        pair.responder.take(&SECRET, &mut frame.clone()).is_err(),
        "sent back"
    );
    for bit in 0..8 * FRAME_BYTES {
        let mut forged = frame;
        forged[bit / 8] ^= 1 << (bit % 8);
        assert!(!proves(&pair.initiator, &mut forged), "bit {bit}");
    }
}

#[test]
fn incompatible_peers_still_exchange_versions() {
    let newer = Offer {
        oldest: 8,
        newest: 9,
        ..Offer::OURS
    };
    let mut entropy = Entropy::new([3; 32]);
    let mut initiator = Initiator::new(newer);
    let mut responder = Responder::default();
    let mut bytes = [0; MESSAGE_BYTES_MAX];
    let length = responder.challenge(&mut entropy, &mut bytes).unwrap();
    initiator
        .take(&SECRET, &identity(), &mut bytes[..length])
        .unwrap();
    let length = initiator
        .hello(&SECRET, &identity(), &mut entropy, &mut bytes)
        .unwrap();
    responder.take(&SECRET, &mut bytes[..length]).unwrap();
    let replied = responder.reply(&SECRET, &server(), Offer::OURS, &mut entropy, &mut bytes);
    assert_eq!(replied, Some((REPLY_BYTES, Some(newer))));
    let heard = initiator
        .take(&SECRET, &identity(), &mut bytes[..REPLY_BYTES])
        .unwrap()
        .0;
    assert!(matches!(heard, Heard::Reply(Offer::OURS)));
    assert!(
        responder.take(&SECRET, &mut [0]).is_err(),
        "nothing more is heard"
    );
    assert_eq!(responder.encrypt(&mut bytes, 24), None, "and nothing said");
}

#[test]
fn version_and_feature_negotiation_is_symmetric() {
    let offer = |oldest, newest, features, needed| Offer {
        oldest,
        newest,
        features,
        needed,
    };
    type Case = (Offer, Offer, Option<(u16, u16)>);
    let table: [Case; 9] = [
        (offer(1, 1, 0, 0), offer(1, 1, 0, 0), Some((1, 0))),
        (offer(1, 3, 0, 0), offer(2, 5, 0, 0), Some((3, 0))),
        (offer(1, 3, 0, 0), offer(3, 5, 0, 0), Some((3, 0))),
        (offer(1, 2, 0, 0), offer(3, 5, 0, 0), None),
        (offer(2, 1, 0, 0), offer(1, 5, 0, 0), None),
        (offer(1, 1, 0b0111, 0), offer(1, 1, 0b1101, 0), Some((1, 0b0101))),
        (offer(1, 1, 0b11, 0b10), offer(1, 1, 0b10, 0), Some((1, 0b10))),
        (offer(1, 1, 0b11, 0b01), offer(1, 1, 0b10, 0), None),
        (offer(1, 1, 0b00, 0b01), offer(1, 1, 0b01, 0), None),
    ];
    for (one, other, expected) in table {
        let agreed = |a: Offer, b: Offer| a.agree(b).map(|agreed| (agreed.version, agreed.features));
        assert_eq!(agreed(one, other), expected, "{one:?} and {other:?}");
        assert_eq!(
            agreed(other, one),
            expected,
            "both sides come to the same conclusion"
        );
        assert_eq!(Offer::decode(&one.encode()), one);
    }
}
