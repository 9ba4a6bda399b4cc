//! What a test says and hears on a raw connection. An *insider* is a raw client that knows the
//! volume's key: it does the handshake by itself, and encrypts what the test says.

extern crate std;

use core::mem::take;
use std::vec::Vec;

use super::{Disk, End, Node, World};
use crate::bounds::MESSAGE_BYTES_MAX;
use crate::format::hello::Offer;
use crate::format::wire::{frame_length, put_length};
use crate::session::handshake::{Entropy, Heard, Initiator, KeyPair, Secret};

/// A key pair that belongs to no node.
pub(crate) fn identity(seed: u8) -> KeyPair {
    KeyPair::draw(&mut Entropy::new([seed; 32]))
}

pub(crate) struct Insider {
    line: Initiator,
    identity: KeyPair,
    /// The server's frames, decrypted.
    frames: Vec<u8>,
    /// The insider's messages in the handshake.
    pub(crate) said: Vec<Vec<u8>>,
    /// The versions that the server offered.
    pub(crate) told: Option<Offer>,
}

impl Insider {
    pub(crate) fn new(offer: Offer) -> Self {
        Self {
            line: Initiator::new(offer),
            identity: identity(0xee),
            frames: Vec::new(),
            said: Vec::new(),
            told: None,
        }
    }

    /// Takes the server's next message. Returns whether there was one.
    pub(super) fn hear(&mut self, disk: &Disk, [own, server]: &mut [End; 2]) -> bool {
        if own.received.is_empty() {
            return false;
        }
        let state = disk.super_block();
        let line = &mut self.line;
        let secret = Secret::from(&state);
        let (heard, used) = line.take(&secret, &self.identity, &mut own.received).unwrap();
        match heard {
            Heard::Nothing | Heard::Death => {}
            Heard::Reply(offer) => self.told = Some(offer),
            Heard::Challenge => {
                let mut buffer = [0; MESSAGE_BYTES_MAX];
                let mut entropy = Entropy::new([0xee; 32]);
                let length = line.hello(&secret, &self.identity, &mut entropy, &mut buffer);
                let hello = &buffer[..length.unwrap()];
                server.received.extend_from_slice(hello);
                self.said.push(hello.to_vec());
            }
            Heard::Frame(frame) => {
                let at = self.frames.len();
                self.frames.extend_from_slice(frame);
                put_length(&mut self.frames[at..], frame.len());
            }
        }
        own.received.drain(..used);
        used > 0
    }
}

impl<N: Node> World<N> {
    /// Connects an insider that offers these versions. The handshake has not begun.
    pub(crate) fn newcomer(&mut self, server: usize, offer: Offer) -> usize {
        let raw = self.raw(server).expect("the server accepts");
        self.wires[raw].insider = Some(Insider::new(offer));
        raw
    }

    /// Connects an insider, and completes the handshake. These insiders share one key pair.
    pub(crate) fn insider(&mut self, server: usize) -> usize {
        self.insider_with(server, identity(0xee))
    }

    /// Connects an insider with its own key pair, and completes the handshake.
    pub(crate) fn insider_with(&mut self, server: usize, identity: KeyPair) -> usize {
        let raw = self.newcomer(server, Offer::OURS);
        self.insider_on(raw).identity = identity;
        self.settle();
        assert!(self.insider_on(raw).line.is_open());
        raw
    }

    pub(crate) fn insider_on(&mut self, raw: usize) -> &mut Insider {
        self.wires[raw].insider.as_mut().expect("an insider")
    }

    /// Sends bytes. An insider takes whole frames, and encrypts them.
    pub(crate) fn say(&mut self, raw: usize, bytes: &[u8]) {
        let encrypted = self.encrypted(raw, bytes);
        self.say_raw(raw, &encrypted);
    }

    /// Sends bytes unchanged, also for an insider.
    pub(crate) fn say_raw(&mut self, raw: usize, bytes: &[u8]) {
        self.wires[raw].ends[1].received.extend_from_slice(bytes);
    }

    /// The bytes that [`say`](Self::say) would send.
    pub(crate) fn encrypted(&mut self, raw: usize, mut frames: &[u8]) -> Vec<u8> {
        let Some(insider) = &mut self.wires[raw].insider else {
            return frames.to_vec();
        };
        let mut encrypted = Vec::new();
        while let Some(length) = frame_length(frames).unwrap() {
            let mut buffer = [0; MESSAGE_BYTES_MAX];
            buffer[..length].copy_from_slice(&frames[..length]);
            let bytes = insider.line.encrypt(&mut buffer, length).unwrap();
            encrypted.extend_from_slice(&buffer[..bytes]);
            frames = &frames[length..];
        }
        assert!(frames.is_empty(), "whole frames");
        encrypted
    }

    /// Takes what the server has sent. An insider gets decrypted frames.
    pub(crate) fn heard(&mut self, raw: usize) -> Vec<u8> {
        match &mut self.wires[raw].insider {
            Some(insider) => take(&mut insider.frames),
            None => take(&mut self.wires[raw].ends[0].received),
        }
    }
}
