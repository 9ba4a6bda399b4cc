//! The event loop's side of a `Connection`. It assigns queued requests to *lanes* (the request slots of
//! core's store client), reassembles responses, and enforces the timeout.
//!
//! It never waits for a slow reader, but asks the leader to pause that response.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::thread::JoinHandle;

use ostrakon_core::platform::earliest;
use ostrakon_core::store::{
    Application, Client, Failure, Item, LANES_MAX, Lane, Piece, REQUEST_BYTES_LIMIT, Request, Role,
    WIDE_LANES_MAX, WithStreams,
};
use ostrakon_core::{Duration, Event, Instant, Mount, NoService};
use ostrakon_linux_shim::clock;
use ostrakon_offline::allocation::lacks_space;

use super::connection::SharedState;
use super::mailbox::{Mailbox, ResponseEnd};
use super::{Entry, Error, Lease, Part};
use crate::{HeapMemory, HostEvent, LoopExtension, Order, Steering};

/// The service of a node that is only a store client, and never leads.
pub(super) type Caller = WithStreams<NoService, (), Client<Calls, WIDE_LANES_MAX>>;

/// Whether a connection may use the keys and leases of an unfinished import.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartialKeys {
    /// The leader fails its requests for them.
    Refused,
    /// It completes, replaces or salvages an import, or checks for one itself.
    Accepted,
}

pub(super) fn caller(partial_keys: PartialKeys) -> Caller {
    let calls = Calls {
        lanes: Vec::new(),
        partial_keys,
    };
    WithStreams {
        service: NoService,
        backend: (),
        caller: Client::new(calls),
    }
}

/// An encoded request, and the state of its response.
pub(super) struct Call {
    request: Vec<u8>,
    /// Watches are exempt from the response timeout.
    is_watch: bool,
    mailbox: Arc<Mailbox>,
    /// The parts received in this loop iteration, to be delivered together.
    parts: Vec<Part>,
    /// The result that the reader gets when this call is dropped.
    ending: ResponseEnd,
    is_paused: bool,
    /// Since when the response has made no progress, although it is not paused.
    idle_since: Option<Instant>,
    /// An entry whose value is still arriving, and that value's full length.
    partial_entry: Option<(Role, Entry, usize)>,
    /// Accumulates the next entry's key, if that is sent in fragments.
    long_key: Vec<u8>,
}

impl Call {
    pub(super) fn new(
        encode: impl Fn(&mut [u8]) -> Result<usize, usize>,
        is_watch: bool,
        mailbox: Arc<Mailbox>,
    ) -> Self {
        // With an empty buffer, the encoder only reports the length that it needs.
        let (Ok(length) | Err(length)) = encode(&mut []);
        let mut request = vec![0; length];
        encode(&mut request).expect("the length was measured");

        Self {
            request,
            is_watch,
            mailbox,
            parts: Vec::new(),
            ending: ResponseEnd::Abandoned,
            is_paused: false,
            idle_since: None,
            partial_entry: None,
            long_key: Vec::new(),
        }
    }

    fn handle_piece(&mut self, piece: Piece<'_>) -> Option<Part> {
        self.idle_since = None;
        Some(match piece {
            Piece::Item(item) => {
                self.mailbox.announce_value(item.value_bytes as usize);
                self.partial_entry = Some((
                    item.role,
                    entry(&item, std::mem::take(&mut self.long_key)),
                    item.value_bytes as usize,
                ));
                return self.append_value(item.value);
            }
            Piece::Value(bytes) => return self.append_value(bytes),
            Piece::Lost(block) => {
                let key = self.partial_entry.take().map(|(_, entry, _)| entry.key);
                Part::Lost { block, key }
            }
            Piece::Outcome { revision, succeeded } => Part::Outcome { revision, succeeded },
            Piece::Done { count, more } => Part::Done { count, more },
            Piece::Through(revision) => Part::Through(revision),
            Piece::Lease { id, time_ms, left_ms } => Part::Lease(Lease { id, time_ms, left_ms }),
            Piece::Usage(usage) => Part::Usage(usage),
        })
    }

    /// Appends to the pending entry's value, and returns the entry once it is complete.
    fn append_value(&mut self, bytes: &[u8]) -> Option<Part> {
        self.partial_entry.as_mut()?.1.value.extend_from_slice(bytes);
        let whole = self
            .partial_entry
            .take_if(|(_, entry, length)| entry.value.len() >= *length);
        whole.map(|(role, entry, _)| Part::Entry(role, entry))
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.mailbox.deliver(&mut self.parts, Some(self.ending));
    }
}

fn entry(item: &Item<'_>, long_key: Vec<u8>) -> Entry {
    Entry {
        // A key that was sent in fragments is not repeated in the item.
        key: if item.key.is_empty() {
            long_key
        } else {
            item.key.to_vec()
        },
        value: Vec::with_capacity((item.value_bytes as usize).min(REQUEST_BYTES_LIMIT)),
        created: item.created,
        modified: item.modified,
        version: item.version,
        lease: item.lease,
    }
}

/// The application of core's store client.
pub(super) struct Calls {
    /// The call of each busy lane. Each turn visits all of these, so they end soon after the last busy one.
    lanes: Vec<Option<Call>>,
    partial_keys: PartialKeys,
}

impl Calls {
    fn on(&mut self, lane: Lane) -> &mut Option<Call> {
        let index = usize::from(lane.0);
        if index >= self.lanes.len() {
            self.lanes.resize_with(index + 1, || None);
        }
        &mut self.lanes[index]
    }

    /// Whether any call waits for the leader, rather than for its reader.
    pub(super) fn await_leader(&self) -> bool {
        self.lanes.iter().flatten().any(|call| !call.is_paused)
    }
}

impl Application for Calls {
    fn request(&self, lane: Lane) -> &[u8] {
        let call = self.lanes.get(usize::from(lane.0)).and_then(Option::as_ref);
        call.map_or(&[], |call| &call.request)
    }

    fn piece(&mut self, lane: Lane, piece: Piece<'_>) {
        if let Some(call) = self.on(lane)
            && let Some(part) = call.handle_piece(piece)
        {
            call.parts.push(part);
        }
    }

    fn accepts_unfinished_import(&self) -> bool {
        self.partial_keys == PartialKeys::Accepted
    }

    fn takes_long_keys(&self) -> bool {
        true
    }

    fn key_part(&mut self, lane: Lane, offset: usize, bytes: &[u8]) {
        if let Some(call) = self.on(lane) {
            call.long_key.truncate(offset);
            call.long_key.extend_from_slice(bytes);
        }
    }

    fn ended(&mut self, lane: Lane, result: Result<(), Failure>) {
        // Dropping the call delivers its last parts and this result to the reader.
        if let Some(mut call) = self.on(lane).take() {
            call.ending = result.map_or_else(ResponseEnd::Failed, |()| ResponseEnd::Complete);
        }
    }
}

/// What the connection's timeout applies to: only reaching a leader, or responses too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TimeoutScope {
    Leader,
    /// Reaching a leader, and the next piece of each response.
    Responses,
}

/// Idle watches trigger a probe after the timeout divided by this.
const PROBES_PER_TIMEOUT: u64 = 8;

/// A connection often starts together with the voters, as the gateway does. They need this long to elect a leader.
pub(super) const FIRST_ELECTION_TIME: Duration = Duration::from_secs(1);

/// Assigns calls to free lanes, and ends the connection when it times out.
pub(super) struct Dispatcher {
    pub(super) waiting: Receiver<Call>,
    pub(super) shared: Arc<SharedState>,
    pub(super) timeout: Duration,
    pub(super) timeout_scope: TimeoutScope,
    /// Since when no leader has been connected.
    pub(super) leaderless_since: Option<Instant>,
    /// Until when the first leader is sought at short intervals.
    pub(super) expects_leader_until: Instant,
    /// The path for the free space check. `None` for a replicated volume, whose witness holds no store
    /// and may hang.
    pub(super) device: Option<PathBuf>,
    pub(super) space_check: Option<JoinHandle<()>>,
    /// The lane after that of the latest call.
    pub(super) next_lane: Lane,
    /// The calls for the lanes from [`LANES_MAX`] on. Only the gateway has any, because a failover to a leader
    /// without those lanes fails their requests.
    pub(super) waiting_wide: Option<Receiver<Call>>,
}

impl Dispatcher {
    /// Ends the connection if the image's filesystem is full. Runs in a thread, because that may hang.
    fn check_free_space(&mut self) {
        if self.space_check.as_ref().is_none_or(JoinHandle::is_finished) {
            let device = self.device.clone();
            let shared = Arc::clone(&self.shared);
            let check = move || {
                if device.as_deref().is_some_and(lacks_space) {
                    shared.end(Error::NoRoom);
                }
            };
            self.space_check = std::thread::Builder::new().spawn(check).ok();
        }
    }

    /// Starts the calls that wait for a wide lane. If the leader has none, they take the free ones among the others.
    /// Returns whether a turn is due.
    fn serve_wide_lanes(
        &mut self,
        client: &mut Client<Calls, WIDE_LANES_MAX>,
        leader_has_them: bool,
    ) -> bool {
        let Some(waiting) = &self.waiting_wide else {
            return false;
        };
        self.shared
            .has_wide_lanes
            .store(leader_has_them, Ordering::Relaxed);
        let has_opened = client.set_wide_lanes(leader_has_them);
        if self.shared.orders.standing() != Order::Stay {
            return has_opened;
        }

        let lanes = if leader_has_them {
            LANES_MAX..WIDE_LANES_MAX
        } else {
            0..LANES_MAX
        };
        begin_in_order(client, uncancelled(waiting), lanes, &mut Lane(0)) || has_opened
    }

    /// Updates each call's idle time, and returns the earliest among those that are not watches.
    fn oldest_idle_since(now: Instant, calls: &mut Calls) -> Option<Instant> {
        let waiting = calls.lanes.iter_mut().flatten().filter_map(|call| {
            call.idle_since = (!call.is_paused).then(|| call.idle_since.unwrap_or(now));
            if call.is_watch { None } else { call.idle_since }
        });
        waiting.min()
    }

    /// Sends an empty transaction when all watches are idle, to distinguish a quiet store from a hung
    /// leader. Returns when to run again.
    fn probe(&self, now: Instant, client: &mut Client<Calls, WIDE_LANES_MAX>) -> Option<Instant> {
        let watches = client.application.lanes.iter().flatten();
        let due =
            watches.filter_map(|call| call.idle_since).max()? + Duration(self.timeout.0 / PROBES_PER_TIMEOUT);
        if now < due {
            return Some(due);
        }

        let lane = client.free_lane()?;
        let watches = client.application.lanes.iter_mut().flatten();
        for call in watches {
            call.idle_since = None;
        }

        let nothing = |bytes: &mut [u8]| Request::of(&[]).encode(bytes);
        *client.application.on(lane) = Some(Call::new(nothing, false, Arc::default()));
        client.begin(lane);
        Some(now)
    }

    /// Ends the connection if the timeout that started at `since` has expired. Otherwise returns its
    /// deadline.
    fn check_timeout(&self, now: Instant, since: Instant) -> Option<Instant> {
        let until = since + self.timeout;
        if now >= until && self.shared.orders.standing() == Order::Stay {
            self.shared
                .end(if self.device.as_deref().is_some_and(lacks_space) {
                    Error::NoRoom
                } else {
                    Error::NoServer(clock::std_duration(self.timeout))
                });
        }
        Some(until).filter(|&until| now < until)
    }
}

/// Starts queued calls on free lanes. Returns whether it started any.
pub(super) fn begin_queued(
    client: &mut Client<Calls, WIDE_LANES_MAX>,
    waiting: &Receiver<Call>,
    next_lane: &mut Lane,
) -> bool {
    begin_in_order(client, uncancelled(waiting), 0..LANES_MAX, next_lane)
}

fn uncancelled(waiting: &Receiver<Call>) -> impl Iterator<Item = Call> {
    waiting.try_iter().filter(|call| !call.mailbox.is_cancelled())
}

/// Starts calls on the lowest free ones of these lanes. Returns whether it started any.
///
/// The client sends its lanes round-robin, so the calls get them in that order, from `next_lane` on. Nothing
/// guarantees the order, but an import must resend each transaction that overtakes its predecessor.
fn begin_in_order(
    client: &mut Client<Calls, WIDE_LANES_MAX>,
    calls: impl Iterator<Item = Call>,
    lanes: Range<usize>,
    next_lane: &mut Lane,
) -> bool {
    let free = lanes
        .map(|lane| Lane(lane as u8))
        .filter(|&lane| !client.is_busy(lane));
    // `free` comes first, so that `zip` takes no call from the queue unless it has a lane for it.
    let (mut lanes, calls): (Vec<_>, Vec<_>) = free.zip(calls).unzip();
    // The round-robin reaches the lanes below `next_lane` last, so they get the last calls.
    let sent_last = lanes.partition_point(|lane| lane < next_lane);
    lanes.rotate_left(sent_last);

    for (&lane, call) in lanes.iter().zip(calls) {
        *client.application.on(lane) = Some(call);
        client.begin(lane);
        *next_lane = Lane(lane.0 + 1);
    }
    !lanes.is_empty()
}

/// Like [`deliver_to_reader`], for all lanes.
pub(super) fn deliver_to_readers(client: &mut Client<Calls, WIDE_LANES_MAX>) -> bool {
    let lanes = &mut client.application.lanes;
    while lanes.pop_if(|call| call.is_none()).is_some() {}

    let mut has_changed = false;
    for lane in (0..lanes.len() as u8).map(Lane) {
        has_changed |= deliver_to_reader(client, lane);
    }
    has_changed
}

/// Delivers a call's new parts, and cancels, pauses or resumes it to match its reader. Returns whether it
/// did one of these three.
fn deliver_to_reader(client: &mut Client<Calls, WIDE_LANES_MAX>, lane: Lane) -> bool {
    let Some(call) = client.application.on(lane) else {
        return false;
    };
    if call.mailbox.is_cancelled() {
        *client.application.on(lane) = None;
        client.cancel(lane);
        return true;
    }

    if !call.parts.is_empty() {
        call.mailbox.deliver(&mut call.parts, None);
    }

    let is_paused = call.mailbox.should_pause(call.is_paused);
    let has_changed = std::mem::replace(&mut call.is_paused, is_paused) != is_paused;
    if has_changed {
        client.hold(lane, is_paused);
    }
    has_changed
}

impl LoopExtension<Caller> for Dispatcher {
    fn hear(&mut self, event: &HostEvent) -> bool {
        match event {
            HostEvent::Mount(Event::Evicted) => self.shared.end(Error::Evicted),
            // The leader may have stopped on a full filesystem, and its successors would do the same.
            HostEvent::Mount(Event::Disconnected { .. }) => self.check_free_space(),
            _ => {}
        }
        true
    }

    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, Caller>, _acts: bool) -> Steering {
        let leader = mount.connected_to().map(|(ballot, _)| ballot);
        self.shared.begin_turn(leader);
        self.leaderless_since = leader.is_none().then(|| self.leaderless_since.unwrap_or(now));
        if leader.is_none() && now < self.expects_leader_until {
            mount.expect_server(now);
        }

        let has_wide_lanes = mount.leader_has_wide_lanes();
        let client = &mut mount.service().caller;
        let mut is_due = deliver_to_readers(client);
        if self.shared.orders.standing() == Order::Stay {
            is_due |= begin_queued(client, &self.waiting, &mut self.next_lane);
        }
        if let Some(has_wide_lanes) = has_wide_lanes {
            is_due |= self.serve_wide_lanes(client, has_wide_lanes);
        }

        let mut idle_since = None;
        let mut probe_at = None;
        if self.timeout_scope == TimeoutScope::Responses && self.shared.orders.standing() == Order::Stay {
            idle_since = Self::oldest_idle_since(now, &mut client.application);
            if idle_since.is_none() {
                probe_at = self.probe(now, client);
            }
        }
        let until =
            earliest(&[self.leaderless_since, idle_since]).and_then(|since| self.check_timeout(now, since));

        Steering {
            next_turn: earliest(&[is_due.then_some(now), until, probe_at]),
            ..Steering::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::server::stream::{Caller as _, FrameBuffer};
    use ostrakon_core::store::Op;

    use super::*;

    #[test]
    fn short_call_overtakes_only_a_very_long_one() {
        for (key_bytes, overtakes) in [(20_000, false), (200_000, true)] {
            let mut client = caller(PartialKeys::Refused).caller;
            let keys = [vec![b'x'; key_bytes], b"short".to_vec()];
            let calls = keys.iter().map(|key| {
                let encode = |bytes: &mut [u8]| Request::of(&[Op::get(key)]).encode(bytes);
                Call::new(encode, false, Arc::default())
            });
            begin_in_order(&mut client, calls, 0..LANES_MAX, &mut Lane(0));

            let mut frame = [0; size_of::<FrameBuffer>()];
            let mut last_frame = String::new();
            while let Some(length) = client.give(&mut frame) {
                last_frame = String::from_utf8_lossy(&frame[..length]).into_owned();
            }
            assert_eq!(!last_frame.contains("short"), overtakes, "{key_bytes}");
        }
    }

    #[test]
    fn calls_are_sent_in_their_order_after_a_burst_of_any_length() {
        let mut client = caller(PartialKeys::Refused).caller;
        let mut next_lane = Lane(0);

        for count in [1, 32, 32, 5, 32, LANES_MAX, 2, LANES_MAX] {
            let keys: Vec<String> = (0..count).map(|number| format!("key {number:02}")).collect();
            let calls = keys.iter().map(|key| {
                let encode = |bytes: &mut [u8]| Request::of(&[Op::get(key.as_bytes())]).encode(bytes);
                Call::new(encode, false, Arc::default())
            });
            assert!(begin_in_order(&mut client, calls, 0..LANES_MAX, &mut next_lane));

            let mut sent = Vec::new();
            let mut frame = [0; size_of::<FrameBuffer>()];
            while let Some(length) = client.give(&mut frame) {
                let text = String::from_utf8_lossy(&frame[..length]);
                sent.extend(keys.iter().find(|&key| text.contains(key)).cloned());
            }
            assert_eq!(sent, keys);

            // Ends the calls without a further frame.
            for lane in (0..count as u8).map(Lane) {
                client.cancel(lane);
            }
            client.begin_stream();
        }
    }
}
