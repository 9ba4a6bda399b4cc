//! Collects a client's responses as lines of text.

use ostrakon_core::store::*;

pub(crate) const LANES: usize = 3;

/// A piece of a response, as text. The value of an item is reassembled.
pub(crate) type Line = String;

/// A request with its response.
#[derive(Clone, Default, Debug)]
pub(crate) struct Call {
    pub(crate) request: Vec<u8>,
    /// The revision and the success of the outcome.
    pub(crate) outcome: Option<(u64, bool)>,
    pub(crate) lines: Vec<Line>,
    pub(crate) through: u64,
    pub(crate) findings: Findings,
    /// The last whole value.
    pub(crate) value: Vec<u8>,
    pub(crate) usage: Option<Usage>,
    pub(crate) lease: Option<(LeaseId, u64)>,
    pub(crate) result: Option<Result<(), Failure>>,
    /// The item whose value is not complete: its line, its value so far, and its length.
    pub(crate) partial: Option<(Line, Vec<u8>, usize)>,
    /// The parts of the next item's key.
    pub(crate) long_key: Vec<u8>,
}

/// The findings of a maintenance request.
#[derive(Clone, Default, Debug)]
pub(crate) struct Findings {
    pub(crate) ranges: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    pub(crate) values: Vec<Vec<u8>>,
    pub(crate) others: Vec<Finding<'static>>,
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
    pub(crate) fn name(&self, key: &Vec<u8>) -> bool {
        self.values.contains(key)
            || self
                .ranges
                .iter()
                .any(|(from, below)| from <= key && below.as_ref().is_none_or(|below| key < below))
    }
}

pub(crate) fn item_line(item: &Item<'_>) -> Line {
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
        show(item.key),
        lease.0
    )
}

/// Long bytes are shown by their beginning and their checksum.
pub(crate) fn show(bytes: &[u8]) -> String {
    match bytes.len() {
        ..=12 => bytes.escape_ascii().to_string(),
        length => format!(
            "{}..{length}:{:x}",
            bytes[..6].escape_ascii(),
            crc32c::crc32c(bytes)
        ),
    }
}

#[derive(Default)]
pub(crate) struct Calls {
    pub(crate) all: Vec<Call>,
    pub(crate) on_lane: [usize; LANES],
    /// The highest revision that a response has shown.
    pub(crate) seen: u64,
    pub(crate) takes_long_keys: bool,
}

impl Application for Calls {
    fn request(&self, lane: Lane) -> &[u8] {
        &self.all[self.on_lane[usize::from(lane.0)]].request
    }

    fn piece(&mut self, lane: Lane, piece: Piece<'_>) {
        let call = &mut self.all[self.on_lane[usize::from(lane.0)]];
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
                let long_key: Vec<u8> = std::mem::take(&mut call.long_key);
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
            call.lines.push(format!("{line} {}", show(&value)));
            call.value = value;
        }
    }

    fn takes_long_keys(&self) -> bool {
        self.takes_long_keys
    }

    fn key_part(&mut self, lane: Lane, offset: usize, bytes: &[u8]) {
        let key: &mut Vec<u8> = &mut self.all[self.on_lane[usize::from(lane.0)]].long_key;
        assert!(
            offset == 0 || offset == key.len(),
            "a part is missing or repeated"
        );
        key.truncate(offset);
        key.extend(bytes);
    }

    fn ended(&mut self, lane: Lane, result: Result<(), Failure>) {
        self.all[self.on_lane[usize::from(lane.0)]].result = Some(result);
    }
}
