//! Fuzzes the messages before a session: hellos and replies of peers without the key, and offers of
//! peers with it.
//!
//! An offer is protected by a tag, which would hide the parser like a checksum. So offers are
//! decoded here without the tag.

use arbitrary::{Arbitrary, Result, Unstructured};
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::format::Fingerprint;
use ostrakon_core::format::hello::{
    CHALLENGE_BYTES, HANDSHAKE, HELLO_BYTES, HELLO_HEAD_BYTES, Offer, REPLY_BYTES, hello, hello_head,
};
use ostrakon_core::session::handshake::{
    Arrived, Broken, Entropy, Heard, Initiator, KeyPair, Responder, Secret,
};
use ostrakon_core::{VolumeId, VolumeKey};

use crate::any::any_offer;
use crate::mutate::damage;

/// Runs one of the four tests.
pub fn run(u: &mut Unstructured<'_>) -> Result<()> {
    match u.int_in_range(0..=3)? {
        0 => read_hello(u),
        1 => read_offers(u),
        2 => fuzz_unauthenticated_peer(u),
        _ => fuzz_corrupt_hello(u),
    }
}

/// Decodes a hello that may be incomplete or damaged. A damaged one must be refused as early as
/// possible.
fn read_hello(u: &mut Unstructured<'_>) -> Result<()> {
    let mut bytes = hello_head(HANDSHAKE).to_vec();
    bytes.extend(Vec::<u8>::arbitrary(u)?);
    if u.ratio(1, 2)? {
        damage(u, &mut bytes)?;
    }
    let mut refused = None;
    for have in 0..=bytes.len().min(HELLO_BYTES + 1) {
        let said = hello(&bytes[..have]);
        assert!(
            refused.is_none() || said.err() == refused,
            "a rejection was reversed"
        );
        match said {
            Ok(None) => assert!(have < HELLO_BYTES, "a hello that never ends"),
            Ok(Some(shake)) => assert!(shake[..] == bytes[HELLO_HEAD_BYTES..HELLO_BYTES]),
            Err(error) => {
                assert!(have <= HELLO_HEAD_BYTES || refused.is_some(), "a late refusal");
                refused = Some(error);
                drop(error.to_string());
            }
        }
    }
    Ok(())
}

/// Any bytes are a valid offer, and both sides must agree on the same features.
fn read_offers(u: &mut Unstructured<'_>) -> Result<()> {
    let ours = any_offer(u)?;
    let bytes = <[u8; Offer::BYTES]>::arbitrary(u)?;
    let theirs = Offer::decode(&bytes);
    assert_eq!(theirs.encode(), bytes, "{theirs:?} does not round-trip");
    drop(theirs.to_string());
    let agreed = ours.agree(theirs);
    assert_eq!(agreed, theirs.agree(ours), "{ours} and {theirs}");
    if let Some(agreement) = agreed {
        for offer in [ours, theirs] {
            assert!((offer.oldest..=offer.newest).contains(&agreement.version));
            assert_eq!(
                agreement.features & !offer.features,
                0,
                "an unsupported feature was negotiated"
            );
            assert_eq!(
                offer.needed & !agreement.features,
                0,
                "a required feature is missing"
            );
        }
    }
    Ok(())
}

/// A client connects to an unauthenticated peer that sends a challenge and then anything. The client must not
/// mistake it for a server.
fn fuzz_unauthenticated_peer(u: &mut Unstructured<'_>) -> Result<()> {
    let volume = VolumeId(u.arbitrary()?);
    let key = VolumeKey(u.arbitrary()?);
    let secret = Secret {
        volume,
        key: &key,
        server: Fingerprint(u.arbitrary()?),
    };
    let mut entropy = Entropy::new(u.arbitrary()?);
    let identity = KeyPair::draw(&mut entropy);
    let mut client = Initiator::new(any_offer(u)?);
    let mut challenge = <[u8; CHALLENGE_BYTES]>::arbitrary(u)?;
    let taken = client.take(&secret, &identity, &mut challenge);
    assert!(
        matches!(taken, Ok((Heard::Challenge, CHALLENGE_BYTES))),
        "{taken:?}"
    );
    let mut own = [0xa5; MESSAGE_BYTES_MAX];
    assert_eq!(
        client.hello(&secret, &identity, &mut entropy, &mut own),
        Some(HELLO_BYTES)
    );
    // The stranger sends the client's own bytes back, or random ones.
    let mut reply = if u.arbitrary()? {
        own[HELLO_HEAD_BYTES..HELLO_BYTES].to_vec()
    } else {
        Vec::arbitrary(u)?
    };
    if u.ratio(1, 2)? {
        damage(u, &mut reply)?;
    }
    let length = reply.len();
    match client.take(&secret, &identity, &mut reply) {
        Ok((Heard::Nothing, 0)) => assert!(length < REPLY_BYTES, "a reply that never ends"),
        Ok(heard) => panic!("an unauthenticated peer was accepted as a server: {heard:?}"),
        Err(Broken) => {}
    }
    assert!(
        !client.is_open(),
        "a connection to an unauthenticated peer is open"
    );
    Ok(())
}

/// A server gets a hello that may be damaged or incomplete. It must accept only the client's own bytes.
fn fuzz_corrupt_hello(u: &mut Unstructured<'_>) -> Result<()> {
    let mut entropy = Entropy::new(u.arbitrary()?);
    let identity = KeyPair::draw(&mut entropy);
    let key = VolumeKey(u.arbitrary()?);
    let secret = Secret {
        volume: VolumeId(u.arbitrary()?),
        key: &key,
        server: Fingerprint(u.arbitrary()?),
    };
    let mut client = Initiator::new(any_offer(u)?);
    let mut server = Responder::default();
    let mut challenge = [0; CHALLENGE_BYTES];
    let mut sent = [0; MESSAGE_BYTES_MAX];
    assert!(server.challenge(&mut entropy, &mut challenge).is_some());
    assert!(client.take(&secret, &identity, &mut challenge).is_ok());
    assert!(
        client
            .hello(&secret, &identity, &mut entropy, &mut sent)
            .is_some()
    );
    let mut received = sent[..HELLO_BYTES].to_vec();
    if u.ratio(7, 8)? {
        damage(u, &mut received)?;
    }
    if u.ratio(1, 8)? {
        received.truncate(u.choose_index(HELLO_BYTES)?);
    }
    let is_intact = received == sent[..HELLO_BYTES];
    let length = received.len();
    match server.take(&secret, &mut received) {
        Ok((Arrived::Hello, HELLO_BYTES)) => assert!(is_intact, "a damaged hello was accepted"),
        Ok((Arrived::Nothing, 0)) => assert!(length < HELLO_BYTES, "a hello that never ends"),
        Ok(arrived) => panic!("a hello was taken for {arrived:?}"),
        Err(Broken) => assert!(!is_intact, "a valid hello was refused"),
    }
    Ok(())
}
