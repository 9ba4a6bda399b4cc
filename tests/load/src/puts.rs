//! Clients that put into the store, each as soon as its last put is answered.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ostrakon_core::store::{Application, Client, Failure, Lane, Op, Piece, Request};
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
}

/// Keys in a request that fills the store.
const BATCH: u64 = 100;

/// The puts and their answers so far.
#[derive(Default, Debug)]
pub struct Tally {
    pub(super) puts: Option<Puts>,
    next_key: u64,
    pub(super) open: usize,
    /// For each request, the time until it was answered.
    pub times: Vec<Duration>,
    /// The revision of each request.
    pub revisions: Vec<u64>,
    /// The reason of each request that has failed.
    pub failures: Vec<Failure>,
}

impl Tally {
    /// The keys and the length of the values of the next request.
    fn next(&mut self, random: u64) -> Option<(std::ops::Range<u64>, usize)> {
        let puts = self.puts?;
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
    request: Vec<u8>,
    begun: Instant,
    random: u64,
}

impl Putter {
    pub(super) fn client(shared: &Arc<Shared>) -> Client<Self, 1> {
        Client::new(Self {
            shared: Arc::clone(shared),
            request: Vec::new(),
            begun: Instant::now(),
            random: entropy::rid().value(),
        })
    }

    /// Begins the next request, if one is wanted and the last one was answered.
    pub(super) fn go_on(client: &mut Client<Self, 1>) {
        let Some(lane) = client.free_lane() else { return };
        let putter = &mut client.application;
        putter.random = putter
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        let Some((keys, value_bytes)) = putter.shared.news().tally.next(putter.random >> 24) else {
            return;
        };
        let keys = Vec::from_iter(keys.map(|number| format!("key/{number:012}")));
        let value = vec![b'v'; value_bytes];
        let ops = Vec::from_iter(keys.iter().map(|key| Op::put(key.as_bytes(), &value)));
        while let Err(length) = Request::of(&ops)
            .encode(&mut putter.request)
            .map(|length| putter.request.truncate(length))
        {
            putter.request.resize(length, 0);
        }
        putter.begun = Instant::now();
        client.begin(lane);
    }
}

impl Application for Putter {
    fn request(&self, _: Lane) -> &[u8] {
        &self.request
    }

    fn piece(&mut self, _: Lane, piece: Piece<'_>) {
        if let Piece::Outcome { revision, .. } = piece {
            self.shared.news().tally.revisions.push(revision);
        }
    }

    fn ended(&mut self, _: Lane, result: Result<(), Failure>) {
        let tally = &mut self.shared.news().tally;
        tally.open -= 1;
        tally.times.push(self.begun.elapsed());
        tally.failures.extend(result.err());
    }
}
