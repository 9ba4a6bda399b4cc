//! Collects a client's responses as lines of text.

use std::collections::BTreeMap;

use ostrakon_core::store::*;

/// The request slots of each client.
pub const LANES: usize = LANES_MAX + 2;

/// The slots that a client uses. The last one is a wide lane.
pub const USED_LANES: [Lane; 3] = [Lane(0), Lane(1), Lane(LANES as u8 - 1)];

/// A piece of a response, as text. The value of an item is reassembled.
pub type Line = String;

/// A request with its response.
#[derive(Clone, Default, Debug)]
pub struct Call {
    /// The encoded request.
    pub request: Vec<u8>,
    /// The revision and the success of the outcome.
    pub outcome: Option<(u64, bool)>,
    /// The pieces received so far.
    pub lines: Vec<Line>,
    /// The revision up to which a watch has reported all changes.
    pub through: u64,
    /// What a maintenance request has reported.
    pub findings: Findings,
    /// The last whole value.
    pub value: Vec<u8>,
    /// The response to a usage request.
    pub usage: Option<Usage>,
    /// The last lease in the response, and its remaining milliseconds.
    pub lease: Option<(LeaseId, u64)>,
    /// `None` while the call is open.
    pub result: Option<Result<(), Failure>>,
    /// The item whose value is not complete: its line, its value so far, and its length.
    pub partial: Option<(Line, Vec<u8>, usize)>,
    /// The parts of the next item's key.
    pub long_key: Vec<u8>,
}

/// The findings of a maintenance request.
#[derive(Clone, Default, Debug)]
pub struct Findings {
    /// The half-open ranges in which keys may be lost.
    pub ranges: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The keys whose values are lost.
    pub values: Vec<Vec<u8>>,
    /// The findings that name no key.
    pub others: Vec<Finding<'static>>,
}

impl Findings {
    fn add(&mut self, finding: Finding<'_>) {
        self.others.push(match finding {
            Finding::Keys { from, below } => return self.ranges.push((from.into(), below.map(Vec::from))),
            Finding::Value(key) => return self.values.push(key.into()),
            Finding::Block(block) => Finding::Block(block),
            Finding::LeaseTime(lease) => Finding::LeaseTime(lease),
            Finding::Private(slot) => Finding::Private(slot),
            Finding::Unrepairable(block) => Finding::Unrepairable(block),
            Finding::Interrupted => Finding::Interrupted,
            other => panic!("{other:?}"),
        });
    }

    /// Whether the loss of this key was reported.
    pub fn covers(&self, key: &Vec<u8>) -> bool {
        self.values.contains(key)
            || self
                .ranges
                .iter()
                .any(|(from, below)| from <= key && below.as_ref().is_none_or(|below| key < below))
    }
}

/// An item without its value.
pub fn item_line(item: &Item<'_>) -> Line {
    let Item {
        role,
        created,
        modified,
        version,
        lease,
        ..
    } = item;
    format!(
        "{role:?} {} c{created} m{modified} v{version} l{}",
        abbreviate(item.key),
        lease.0
    )
}

/// Long bytes are shown by their beginning and their checksum.
pub fn abbreviate(bytes: &[u8]) -> String {
    match bytes.len() {
        ..=12 => bytes.escape_ascii().to_string(),
        length => format!(
            "{}..{length}:{:x}",
            bytes[..6].escape_ascii(),
            crc32c::crc32c(bytes)
        ),
    }
}

/// The application of a simulated client.
#[derive(Default)]
pub struct Calls {
    /// Every call so far, oldest first.
    pub all: Vec<Call>,
    /// The index in `all` of each request slot's latest call.
    pub on_lane: BTreeMap<Lane, usize>,
    /// The highest revision that a response has shown.
    pub seen: u64,
    /// Whether the client accepts format 4's long keys.
    pub takes_long_keys: bool,
    /// Whether the client may use the keys of an unfinished import. It says so when it connects.
    pub accepts_unfinished_import: bool,
}

impl Application for Calls {
    fn request(&self, lane: Lane) -> &[u8] {
        &self.all[self.on_lane[&lane]].request
    }

    fn piece(&mut self, lane: Lane, piece: Piece<'_>) {
        let call = &mut self.all[self.on_lane[&lane]];
        assert!(
            call.partial.is_none() || matches!(piece, Piece::Value(_) | Piece::Lost(_)),
            "a value is cut"
        );
        if let Some(finding) = Finding::of(&piece) {
            return call.findings.add(finding);
        }
        match piece {
            Piece::Outcome { revision, succeeded } => {
                assert!(
                    call.outcome.replace((revision, succeeded)).is_none(),
                    "two outcomes"
                );
                self.seen = self.seen.max(revision);
            }
            Piece::Item(item) => {
                self.seen = self.seen.max(item.modified);
                let long_key = std::mem::take(&mut call.long_key);
                let key: &[u8] = if item.key.is_empty() { &long_key } else { item.key };
                let item = Item { key, ..item };
                call.partial = Some((item_line(&item), item.value.to_vec(), item.value_bytes as usize));
            }
            Piece::Value(bytes) => call.partial.as_mut().expect("an item").1.extend(bytes),
            Piece::Done { count, more } => call.lines.push(format!("done {count} {more}")),
            Piece::Lost(block) => {
                call.partial = None;
                call.lines.push(format!("lost {}", block.0));
            }
            Piece::Through(revision) => call.through = revision,
            Piece::Lease { id, left_ms, .. } => {
                call.lease = Some((id, left_ms));
                call.lines.push(format!("lease {}", id.0));
            }
            Piece::Usage(usage) => call.usage = Some(usage),
        }
        if let Some((line, value, _)) = call.partial.take_if(|(_, value, length)| value.len() == *length) {
            call.lines.push(format!("{line} {}", abbreviate(&value)));
            call.value = value;
        }
    }

    fn accepts_unfinished_import(&self) -> bool {
        self.accepts_unfinished_import
    }

    fn takes_long_keys(&self) -> bool {
        self.takes_long_keys
    }

    fn key_part(&mut self, lane: Lane, offset: usize, bytes: &[u8]) {
        let key = &mut self.all[self.on_lane[&lane]].long_key;
        assert!(
            offset == 0 || offset == key.len(),
            "a part is missing or repeated"
        );
        key.truncate(offset);
        key.extend(bytes);
    }

    fn ended(&mut self, lane: Lane, result: Result<(), Failure>) {
        self.all[self.on_lane[&lane]].result = Some(result);
    }
}
