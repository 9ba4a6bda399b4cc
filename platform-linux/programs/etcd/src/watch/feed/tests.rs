use super::*;
use crate::proto::{EventType, KeyValue};

fn event(kind: EventType, key: &str, revision: u64) -> Event {
    let kv = KeyValue {
        key: key.to_owned().into(),
        mod_revision: revision as i64,
        ..KeyValue::default()
    };
    Event {
        kind: kind.into(),
        kv,
        prev_kv: None,
    }
}

fn put(key: &str, revision: u64) -> Event {
    event(EventType::Put, key, revision)
}

fn span(key: &str, end: &str) -> Span {
    Span::new(key.to_owned().into(), end.to_owned().into(), usize::MAX)
}

/// A feed that starts at revision 1, and the watches of one stream.
struct Bench {
    state: FeedState,
    inbox: Arc<Inbox>,
    watches: Vec<(Span, Interest, Registration)>,
}

impl Bench {
    fn new() -> Self {
        let mut state = FeedState::default();
        state.skip_to(1);
        Self {
            state,
            inbox: Arc::default(),
            watches: Vec::new(),
        }
    }

    fn watch(&mut self, span: Span, from: u64, selection: Selection) {
        let interest = Interest {
            inbox: Arc::clone(&self.inbox),
            id: self.watches.len() as WatchId,
            from,
            selection,
            matches: Matches::default(),
        };
        let registration = self.state.add(&span, interest.clone());
        self.watches.push((span, interest, registration));
    }

    /// The events that a due watch examines in the ring. `None` if it needs the history.
    fn examined(&self, id: WatchId) -> Option<Vec<Event>> {
        let (_, interest, registration) = &self.watches[id as usize];
        let from = self.inbox.due()[&id];
        let events = self
            .state
            .ring
            .events_from(from, registration.joined, &interest.matches)?;
        Some(events.cloned().collect())
    }

    fn mark_read(&self, id: WatchId, through: u64) {
        let (_, interest, registration) = &self.watches[id as usize];
        self.state
            .set_position(interest, registration.joined, through + 1);
    }

    fn due(&self) -> Vec<WatchId> {
        self.inbox.due().keys().copied().collect()
    }
}

#[test]
fn incomplete_revision_is_delivered_once_after_reconnect() {
    let mut bench = Bench::new();
    bench.watch(span("a", "c"), 2, Selection::ALL);
    bench.watch(span("a", ""), 3, Selection::ALL);
    bench.state.push(put("a", 2));
    assert_eq!(
        (bench.state.through, &*bench.inbox.due()),
        (1, &BTreeMap::from([(0, 2)]))
    );
    assert_eq!(bench.state.drop_incomplete(), 2);
    let events = [put("a", 2), put("b", 2), put("b", 3)];
    for event in events.clone() {
        bench.state.push(event);
    }
    assert_eq!((bench.state.through, bench.examined(0)), (2, Some(events.into())));
    assert_eq!(bench.due(), [0]);
}

#[test]
fn feed_gap_makes_affected_watches_read_from_store() {
    let mut bench = Bench::new();
    for from in [2, 5, 10] {
        bench.watch(span("a", ""), from, Selection::ALL);
    }
    bench.state.skip_to(9);
    assert_eq!(*bench.inbox.due(), BTreeMap::from([(0, 2), (1, 5)]));
    assert!(bench.examined(0).is_none() && bench.examined(1).is_none());
}

#[test]
fn prefix_delete_cost_is_linear_in_watches_and_events() {
    const KEYS: usize = 3_000;
    let key = |number: usize| -> String { format!("k{number:04}") };
    let mut bench = Bench::new();
    for number in 0..KEYS {
        bench.watch(span(&key(number), ""), 2, Selection::ALL);
        bench.watch(
            span("k", "l"),
            2,
            Selection {
                deletions: false,
                ..Selection::ALL
            },
        );
        bench.watch(span("a", "c"), 2, Selection::ALL);
    }
    let steps: usize = (0..KEYS)
        .map(|number| bench.state.push(event(EventType::Delete, &key(number), 2)))
        .sum();
    let examined: usize = bench
        .due()
        .into_iter()
        .map(|id| bench.examined(id).unwrap().len())
        .sum();
    assert!(steps < 60 * KEYS, "{steps}");
    assert_eq!((bench.due().len(), examined), (KEYS, KEYS));

    // Events of other keys keep no watch due, and a late watch does not scan them all.
    bench.state.push(put("z", 3));
    for id in bench.due() {
        bench.mark_read(id, 2);
    }
    assert!(bench.due().is_empty());
    bench.watch(span("k0000", ""), 2, Selection::ALL);
    assert!(bench.examined(3 * KEYS as WatchId).is_none());
}

/// A seeded search with late and slow watches, evictions, gaps, and revisions that arrive twice.
#[test]
fn each_watch_reads_exactly_its_events() {
    const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    let mut ring_reads: usize = 0;
    for seed in 0..40 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut bench = Bench::new();
        let mut history: Vec<Event> = Vec::new();
        let mut delivered: Vec<Vec<Event>> = Vec::new();
        let values = [bytes::Bytes::new(), vec![0; 900_000].into()];
        let wants = |(span, interest, _): &(Span, Interest, Registration), event: &Event| -> bool {
            span.keys().contains(&event.kv.key)
                && interest.selection.includes(event)
                && event.revision() >= interest.from
        };
        for revision in 2..=400 {
            let first = history.len();
            let mut keys = Vec::new();
            for key in KEYS {
                if random.bool() {
                    keys.push(key);
                }
            }
            for key in keys {
                let mut event = event(
                    random.choice([EventType::Put, EventType::Delete]).unwrap(),
                    key,
                    revision,
                );
                event.kv.value = values[usize::from(random.u64(..200) < seed % 4 * seed)].clone();
                history.push(event);
            }
            let changes = &history[first..];
            let is_last = revision == 400;
            for event in &changes[..random.usize(..=changes.len())] {
                bench.state.push(event.clone());
            }
            if random.u8(..30) == 0 {
                let span = span(
                    random.choice(KEYS).unwrap(),
                    random.choice(["", "\0", "g"]).unwrap(),
                );
                let selection = Selection {
                    puts: random.u8(..4) > 0,
                    ..Selection::ALL
                };
                bench.watch(span, random.u64(2..revision + 3), selection);
                delivered.push(Vec::new());
            }
            bench.state.drop_incomplete();
            if random.u8(..100) == 0 {
                bench.state.skip_to(revision);
            } else {
                for event in changes {
                    bench.state.push(event.clone());
                }
                bench.state.advance(revision);
            }
            if random.u8(..10) == 0 {
                bench.state.shrink_ring();
            }
            for id in bench.due() {
                if !is_last && random.u8(..[2, 20, 250][id as usize % 3]) > 0 {
                    continue;
                }
                let from = bench.inbox.due()[&id];
                let through = if is_last {
                    revision
                } else {
                    random.u64(from..=revision)
                };
                let examined = bench.examined(id);
                ring_reads += usize::from(examined.is_some());
                let read = examined.as_ref().unwrap_or(&history).iter();
                let read = read.filter(|event| (from..=through).contains(&event.revision()));
                delivered[id as usize].extend(
                    read.filter(|event| wants(&bench.watches[id as usize], event))
                        .cloned(),
                );
                bench.mark_read(id, through);
            }
        }
        for (watch, delivered) in bench.watches.iter().zip(delivered) {
            let name = |event: &Event| (event.revision(), event.kv.key.clone());
            let expected = history.iter().filter(|event| wants(watch, event));
            assert!(
                expected.map(name).eq(delivered.iter().map(name)),
                "seed {seed}, watch {}",
                watch.1.id
            );
        }
    }
    assert!(ring_reads > 5_000, "{ring_reads}");
}
