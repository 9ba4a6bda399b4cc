//! Clients that watch a key of the store, or put keys, each as soon as its last put is answered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ostrakon_core::store::{Application, Client, Failure, Keys, LANES_MAX, Lane, Op, Piece, Request, Watch};
use ostrakon_linux::entropy;

use super::Shared;

/// The puts that the clients make.
#[derive(Clone, Copy, Debug)]
pub struct Puts {
    /// The number of different keys.
    pub keys: u64,
    /// The length of each value.
    pub value_bytes: usize,
    /// Whether each key is put once, in order and many at a time. Otherwise each request puts one
    /// random key.
    pub fills: bool,
    /// The requests that each mount has under way.
    pub lanes: usize,
}

/// Keys in a request that fills the store.
const BATCH: u64 = 100;

/// The key with this number.
pub fn key(number: u64) -> String {
    format!("key/{number:012}")
}

/// The puts and their answers so far.
#[derive(Default, Debug)]
pub struct Tally {
    pub(super) puts: Option<Puts>,
    next_key: u64,
    pub(super) open: usize,
    pub(super) watch_from: Option<u64>,
    /// For each revision, how many watches have reported it, and when the last one did.
    pub(super) told: BTreeMap<u64, (usize, Instant)>,
    /// When the request began that was answered last.
    pub last_begun: Option<Instant>,
    /// For each request, the time until it was answered.
    pub times: Vec<Duration>,
    /// The revision of each request.
    pub revisions: Vec<u64>,
    /// The reason of each request that has failed.
    pub failures: Vec<Failure>,
}

impl Tally {
    /// The keys and the length of the values of the next request.
    fn next(&mut self, lane: Lane, random: u64) -> Option<(std::ops::Range<u64>, usize)> {
        let puts = self.puts.filter(|puts| usize::from(lane.0) < puts.lanes)?;
        let mut keys = random % puts.keys..random % puts.keys + 1;
        if puts.fills {
            keys = self.next_key..(self.next_key + BATCH).min(puts.keys);
            self.next_key = keys.end;
            self.puts.take_if(|_| keys.end == puts.keys);
        }
        self.open += 1;
        Some((keys, puts.value_bytes))
    }
}

pub(super) struct Putter {
    shared: Arc<Shared>,
    /// For each lane that was used, its request and when that began.
    lanes: Vec<(Vec<u8>, Instant)>,
    random: u64,
}

impl Putter {
    pub(super) fn client(shared: &Arc<Shared>) -> Client<Self, LANES_MAX> {
        Client::new(Self {
            shared: Arc::clone(shared),
            lanes: Vec::new(),
            random: entropy::rid().value(),
        })
    }

    /// Begins the requests that are wanted.
    pub(super) fn go_on(client: &mut Client<Self, LANES_MAX>) {
        while let Some(lane) = client.free_lane()
            && client.application.prepare_next(lane)
        {
            client.begin(lane);
        }
    }

    /// Returns whether a request is wanted on this lane.
    fn prepare_next(&mut self, lane: Lane) -> bool {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        let mut news = self.shared.news();
        let (next, watch_from) = (news.tally.next(lane, self.random >> 24), news.tally.watch_from);
        drop(news);
        if let Some((keys, value_bytes)) = next {
            let (keys, value) = (Vec::from_iter(keys.map(key)), vec![b'v'; value_bytes]);
            let ops = Vec::from_iter(keys.iter().map(|key| Op::put(key.as_bytes(), &value)));
            self.prepare(lane, &Request::of(&ops));
        } else if let Some(from) = watch_from.filter(|_| lane.0 == 0) {
            self.shared.news().tally.open += 1;
            let key = key(0);
            let (keys, previous) = (Keys::One(key.as_bytes()), false);
            self.prepare(lane, &Request::Watch(Watch { keys, from, previous }));
        } else {
            return false;
        }
        true
    }

    fn prepare(&mut self, lane: Lane, request: &Request<'_>) {
        let (index, now) = (usize::from(lane.0), Instant::now());
        self.lanes
            .resize(self.lanes.len().max(index + 1), (Vec::new(), now));
        let (bytes, begun) = &mut self.lanes[index];
        while let Err(length) = request.encode(bytes).map(|length| bytes.truncate(length)) {
            bytes.resize(length, 0);
        }
        *begun = now;
    }
}

impl Application for Putter {
    fn request(&self, lane: Lane) -> &[u8] {
        &self.lanes[usize::from(lane.0)].0
    }

    fn piece(&mut self, _: Lane, piece: Piece<'_>) {
        match piece {
            Piece::Outcome { revision, .. } => self.shared.news().tally.revisions.push(revision),
            Piece::Item(item) => {
                let (told, now) = (&mut self.shared.news().tally.told, Instant::now());
                let before = told.get(&item.modified).map_or(0, |&(count, _)| count);
                told.insert(item.modified, (before + 1, now));
            }
            _ => {}
        }
    }

    fn ended(&mut self, lane: Lane, result: Result<(), Failure>) {
        let (_, begun) = self.lanes[usize::from(lane.0)];
        let tally = &mut self.shared.news().tally;
        tally.open -= 1;
        tally.last_begun = Some(begun);
        tally.times.push(begun.elapsed());
        tally.failures.extend(result.err());
    }
}
