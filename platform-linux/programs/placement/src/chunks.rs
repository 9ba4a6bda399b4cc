//! The leader's side of a protocol that transfers JSON in chunks, because core supports only short
//! requests and responses. Hosts *put* their reports, and *get* the published service status or roster.
//! `exchange` is the client side. All numbers are little-endian.
//!
//! | command | request | response |
//! |---|---|---|
//! | put | offset (2 bytes), total length (2), a chunk of the message | nothing |
//! | get | version (8), offset (2) | version (8), total length (2), a chunk of the document |
//!
//! A get for an outdated version returns the first chunk of the current one.

use std::collections::BTreeMap;

use ostrakon_core::bounds::REQUEST_KEPT_BYTES;
use ostrakon_core::format::wire::Command;
use ostrakon_linux_shim::entropy;

use super::MountId;

/// The largest chunk in a put request, and in a get response.
pub(super) const PUT_CHUNK_BYTES: usize = REQUEST_KEPT_BYTES - 4;
const GET_CHUNK_BYTES: usize = REQUEST_KEPT_BYTES - 10;

/// Longest message.
pub(super) const MESSAGE_BYTES_MAX: usize = 1_800;

/// The most hosts in a document, and the most senders with an incomplete message.
pub(super) const HOSTS_MAX: usize = 32;

/// The command codes for one kind of document.
#[derive(Clone, Copy, Debug)]
pub(super) struct Commands {
    pub(super) put: Command,
    pub(super) get: Command,
}

/// Reassembles each sender's message from its chunks.
#[derive(Debug, Default)]
pub(super) struct Inbox(pub(super) BTreeMap<MountId, Vec<u8>>);

pub(super) enum Arrival {
    Incomplete,
    Message(Vec<u8>),
}

impl Inbox {
    /// Adds a chunk. `None` if it is malformed or out of sequence.
    pub(super) fn put(&mut self, from: MountId, body: &[u8]) -> Option<Arrival> {
        let (&[a, b, c, d], chunk) = body.split_first_chunk()?;
        let [offset, total] = [[a, b], [c, d]].map(|bytes| usize::from(u16::from_le_bytes(bytes)));
        let mut message = match self.0.remove(&from) {
            Some(message) if offset > 0 => message,
            _ => Vec::new(),
        };
        if message.len() != offset || total > MESSAGE_BYTES_MAX {
            return None;
        }

        message.extend(chunk);
        if message.len() >= total {
            return Some(Arrival::Message(message));
        }

        if self.0.len() >= HOSTS_MAX {
            self.0.pop_first();
        }
        self.0.insert(from, message);
        Some(Arrival::Incomplete)
    }
}

/// The document that the leader serves.
#[derive(Debug, Default)]
pub(super) struct Published {
    pub(super) text: Vec<u8>,
    /// Changes with the text. Each leader starts at a random number.
    pub(super) version: u64,
}

pub(super) struct GetRequest {
    version: u64,
    offset: usize,
}

impl GetRequest {
    pub(super) fn parse(body: &[u8]) -> Option<Self> {
        let (&version, offset) = body.split_first_chunk()?;
        Some(Self {
            version: u64::from_le_bytes(version),
            offset: u16::from_le_bytes(offset.try_into().ok()?).into(),
        })
    }
}

impl Published {
    pub(super) fn begin() -> Self {
        Self {
            text: Vec::new(),
            version: entropy::rid().value(),
        }
    }

    /// Publishes a new version if the content has changed.
    pub(super) fn set(&mut self, content: &impl serde::Serialize) {
        let text = serde_json::to_vec(content).expect("the content has only text and numbers");
        if text != self.text {
            self.text = text;
            self.version = self.version.wrapping_add(1);
        }
    }

    /// The version that the client has fetched completely, if its request shows that.
    pub(super) fn confirmed_by(&self, request: &GetRequest) -> Option<u64> {
        (request.offset == self.text.len()).then_some(request.version)
    }

    pub(super) fn answer(&self, request: &GetRequest) -> Option<Vec<u8>> {
        let is_current = request.version == self.version;
        let rest = self.text.get(if is_current { request.offset } else { 0 }..)?;
        let total = u16::try_from(self.text.len()).ok()?;
        let chunk = &rest[..rest.len().min(GET_CHUNK_BYTES)];
        Some([&self.version.to_le_bytes()[..], &total.to_le_bytes(), chunk].concat())
    }
}
