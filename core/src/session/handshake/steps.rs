//! The steps of the pattern `IXpsk0`, with the names of sections 5.2 and 5.3 of the Noise
//! specification.
//!
//! The `HandshakeState` of `noise-protocol` can run any pattern, and takes over 3 KiB more code on
//! a small target. A test compares the two byte for byte.

use noise_protocol::{Cipher, Hash};

use super::Broken;
use super::suite::{Blake2s, ChaChaPoly, Key, KeyPair, Keys, Public};
use crate::format::wire::TAG_BYTES;

const PROTOCOL_NAME: &[u8] = b"Noise_IXpsk0_25519_ChaChaPoly_BLAKE2s";
const PUBLIC_BYTES: usize = size_of::<Public>();

/// A handshake under way. The initiator writes and then reads, and the responder reads and then
/// writes. Drop the handshake after an error.
///
/// Both messages have the sender's ephemeral key, its encrypted identity and an encrypted payload.
pub(super) struct Handshake<'a> {
    initiates: bool,
    own: Keys<'a>,
    nonce: u64,
    hash: [u8; 32],
    chaining_key: Key,
    key: Key,
    /// The peer's ephemeral key, after its message was read.
    pub(super) peer_ephemeral: Public,
    /// The peer's identity, after its message was read.
    pub(super) peer_identity: Public,
}

impl<'a> Handshake<'a> {
    /// Begins a handshake, and takes its first token, `psk`.
    pub(super) fn new(initiates: bool, prologue: &[u8], psk: &Key, own: &Keys<'a>) -> Self {
        let name = Blake2s::hash(PROTOCOL_NAME);
        let (chaining_key, psk_hash, key) = Blake2s::hkdf3(&name, psk);
        let mut handshake = Self {
            initiates,
            own: *own,
            nonce: 0,
            hash: name,
            chaining_key,
            key,
            peer_ephemeral: [0; PUBLIC_BYTES],
            peer_identity: [0; PUBLIC_BYTES],
        };
        handshake.mix_hash(prologue);
        handshake.mix_hash(&psk_hash);
        handshake
    }

    /// Writes this side's message, which must fill `out`.
    pub(super) fn write_message(&mut self, payload: &[u8], out: &mut [u8]) -> Result<(), Broken> {
        let (ephemeral, identity) = self.own.ephemeral.zip(self.own.identity).ok_or(Broken)?;
        let (first, rest) = out.split_first_chunk_mut().ok_or(Broken)?;
        let (second, third) = rest
            .split_at_mut_checked(PUBLIC_BYTES + TAG_BYTES)
            .ok_or(Broken)?;
        *first = *ephemeral.public();
        self.mix_ephemeral(first);
        if !self.initiates {
            // `ee`, and `se`.
            self.mix_key(&ephemeral.agree(&self.peer_ephemeral));
            self.mix_key(&ephemeral.agree(&self.peer_identity));
        }
        self.encrypt_and_hash(identity.public(), second)?;
        if !self.initiates {
            // `es`.
            self.mix_key(&identity.agree(&self.peer_ephemeral));
        }
        self.encrypt_and_hash(payload, third)
    }

    /// Reads the peer's message, whose payload must fill `payload`. A responder needs no keys here.
    pub(super) fn read_message(&mut self, message: &[u8], payload: &mut [u8]) -> Result<(), Broken> {
        let (first, rest) = message.split_first_chunk().ok_or(Broken)?;
        let (second, third) = rest.split_at_checked(PUBLIC_BYTES + TAG_BYTES).ok_or(Broken)?;
        self.peer_ephemeral = *first;
        self.mix_ephemeral(first);
        if self.initiates {
            // `ee`, and `se`.
            self.mix_agreed(self.own.ephemeral, first)?;
            self.mix_agreed(self.own.identity, first)?;
        }
        let mut identity = [0; PUBLIC_BYTES];
        self.decrypt_and_hash(second, &mut identity)?;
        self.peer_identity = identity;
        if self.initiates {
            // `es`.
            self.mix_agreed(self.own.ephemeral, &identity)?;
        }
        self.decrypt_and_hash(third, payload)
    }

    /// The keys of a session: first for the frames that the initiator sends, then for those it
    /// receives.
    pub(super) fn split(&self) -> (Key, Key) {
        Blake2s::hkdf(&self.chaining_key, &[])
    }

    /// The hash of everything so far.
    #[cfg(test)]
    pub(super) const fn hash(&self) -> [u8; 32] {
        self.hash
    }

    fn mix_hash(&mut self, bytes: &[u8]) {
        let mut hasher = Blake2s::default();
        hasher.input(&self.hash);
        hasher.input(bytes);
        self.hash = hasher.result();
    }

    fn mix_key(&mut self, bytes: &[u8; 32]) {
        (self.chaining_key, self.key) = Blake2s::hkdf(&self.chaining_key, bytes);
        self.nonce = 0;
    }

    /// With a pre-shared key, the token `e` also changes the key (section 9.2).
    fn mix_ephemeral(&mut self, public: &Public) {
        self.mix_hash(public);
        self.mix_key(public);
    }

    fn mix_agreed(&mut self, own: Option<&KeyPair>, peer: &Public) -> Result<(), Broken> {
        self.mix_key(&own.ok_or(Broken)?.agree(peer));
        Ok(())
    }

    fn encrypt_and_hash(&mut self, plain: &[u8], out: &mut [u8]) -> Result<(), Broken> {
        if out.len() != plain.len() + TAG_BYTES {
            return Err(Broken);
        }
        ChaChaPoly::encrypt(&self.key, self.nonce, &self.hash, plain, out);
        self.nonce += 1;
        self.mix_hash(out);
        Ok(())
    }

    fn decrypt_and_hash(&mut self, encrypted: &[u8], out: &mut [u8]) -> Result<(), Broken> {
        if encrypted.len() != out.len() + TAG_BYTES {
            return Err(Broken);
        }
        ChaChaPoly::decrypt(&self.key, self.nonce, &self.hash, encrypted, out).map_err(|()| Broken)?;
        self.nonce += 1;
        self.mix_hash(encrypted);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    extern crate std;

    use noise_protocol::patterns::{HandshakePattern, Token};
    use noise_protocol::{DH, HandshakeState};

    use super::super::Entropy;
    use super::*;

    enum X25519 {}

    impl DH for X25519 {
        type Key = [u8; 32];
        type Pubkey = Public;
        type Output = [u8; 32];

        fn name() -> &'static str {
            "25519"
        }

        fn genkey() -> [u8; 32] {
            unreachable!("each handshake is given its keys")
        }

        fn pubkey(secret: &[u8; 32]) -> Public {
            *KeyPair::of(*secret).public()
        }

        fn dh(secret: &[u8; 32], peer: &Public) -> Result<[u8; 32], ()> {
            Ok(KeyPair::of(*secret).agree(peer))
        }
    }

    #[test]
    fn both_sides_agree_with_the_handshake_of_noise_protocol() {
        for seed in 0..16 {
            let mut entropy = Entropy::new([seed; 32]);
            let [psk, prologue, payload, e, s, their_e, their_s] = [(); 7].map(|()| entropy.draw());
            let (initiates, payload) = (seed % 2 == 0, &payload[..usize::from(seed)]);
            let pairs = [e, s].map(KeyPair::of);
            let [ephemeral, identity] = pairs.each_ref().map(Some);
            let mut ours = Handshake::new(initiates, &prologue, &psk, &Keys { ephemeral, identity });
            let hello: &[_] = &[Token::PSK, Token::E, Token::S];
            let reply: &[_] = &[Token::E, Token::EE, Token::SE, Token::S, Token::ES];
            let pattern = HandshakePattern::new(&[], &[], &[hello, reply], "IXpsk0");
            let mut theirs: HandshakeState<X25519, ChaChaPoly, Blake2s> = HandshakeState::new(
                pattern,
                !initiates,
                prologue,
                Some(their_s),
                Some(their_e),
                None,
                None,
            );
            theirs.push_psk(&psk);
            for we_write in [initiates, !initiates] {
                let mut message = std::vec![0; 2 * (PUBLIC_BYTES + TAG_BYTES) + payload.len()];
                let mut found = std::vec![0; payload.len()];
                if we_write {
                    ours.write_message(payload, &mut message).unwrap();
                    theirs.read_message(&message, &mut found).unwrap();
                } else {
                    theirs.write_message(payload, &mut message).unwrap();
                    ours.read_message(&message, &mut found).unwrap();
                }
                assert_eq!((&found[..], &ours.hash[..]), (payload, theirs.get_hash()));
            }
            let (up, down) = theirs.get_ciphers();
            assert_eq!(ours.split(), (up.extract().0, down.extract().0));
            assert_eq!(
                [ours.peer_ephemeral, ours.peer_identity],
                [their_e, their_s].map(|secret| X25519::pubkey(&secret))
            );
        }
    }
}
