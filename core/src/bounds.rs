//! The limits of the crate, and assertions of the relations between them. A limit that only one
//! file uses is in that file.

use crate::base::time::Duration;

/// Bytes in a block: the unit of every read, write and checksum.
pub const BLOCK_BYTES: usize = 4096;

/// Bytes that a device writes whole or not at all. A block can tear between sectors (A1).
pub const SECTOR_BYTES: usize = 512;

/// Q: blocks in the quorum region.
pub const REGION_BLOCKS: usize = 64;

/// P: processes that may take part in an election at once, including the candidate (assumption A5).
pub const VOTERS_MAX: usize = 16;

/// Places for voters in a server. P are for admitted voters, and P more for leaders that were
/// elected before any server admitted them.
pub const PLACES_MAX: usize = 2 * VOTERS_MAX;

/// T: torn region writes that a seal survives between two renewals.
pub const TORN_MAX: usize = 6;

/// D: late region writes of dead processes that a seal survives between two renewals.
pub const LATE_MAX: usize = 4;

/// K: invalid blocks that one collect may leave out (rule R10).
pub const LEFT_OUT_MAX: usize = 2;

/// N: blocks that must carry a ballot at once before it is sealed (rule R4).
pub const SEAL_BLOCKS: usize = VOTERS_MAX + TORN_MAX + LATE_MAX + LEFT_OUT_MAX;

/// Entries that the election log of one block can hold: as many as fit, with 108 bytes each.
pub const LOG_ENTRIES_MAX: usize = 36;

/// The longest quiet time that a log entry can promise, in milliseconds: 24 days.
pub const QUIET_MS_MAX: u32 = (1 << 31) - 1;

/// Writers of the region that a voter remembers: P active ones, and P that are gone.
pub const PEERS_MAX: usize = 2 * VOTERS_MAX;

/// Electors of one volume for which [`Limits::ELECTOR`] promises progress. Safety holds for P.
pub const ELECTORS_MAX: usize = 8;

/// How much a voter remembers of the region. See `docs/internals/design.md#the-limits-of-an-elector`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// Entries of the merged log.
    pub log_entries: usize,
    /// Writers of the region.
    pub peers: usize,
}

impl Limits {
    /// The limits of an elector, in every build. With them it fits in 12 KiB of RAM.
    pub const ELECTOR: Self = Self {
        log_entries: 22,
        peers: 2 * ELECTORS_MAX,
    };

    /// The lengths of a voter's arrays. They are also the limits of a mount that votes. A build
    /// without such mounts needs only the room for an elector.
    pub(crate) const ROOM: Self = if cfg!(feature = "voter") {
        Self {
            log_entries: LOG_ENTRIES_MAX,
            peers: PEERS_MAX,
        }
    } else {
        Self::ELECTOR
    };
}

/// Sequence numbers and barriers above this are invalid: no volume gets so many updates.
pub const COUNTER_MAX: u64 = 1 << 62;

/// Terms above this are reported and ignored.
pub const TERM_MAX: u64 = 1 << 56;

/// Bytes of the fencing parameter that a voter publishes for its successors.
pub const FENCE_PARAM_BYTES: usize = 40;

/// Clients of a volume unless `format` says otherwise.
pub const CLIENTS_DEFAULT: u32 = 4096;

/// Clients that a volume can be formatted for.
pub const CLIENTS_LIMIT: u32 = 1 << 20;

/// Blocks of the largest device: byte offsets fit in the signed 64 bits that operating systems use
/// for them.
pub const DEVICE_BLOCKS_LIMIT: u64 = (1 << 63) / BLOCK_BYTES as u64;

/// Longest message on the wire, frame header and authentication included.
pub const MESSAGE_BYTES_MAX: usize = 1024;

/// Messages that a mount sends in one turn. The limit leaves time for its other work.
pub(crate) const MESSAGES_PER_TURN: usize = 256;

/// Requests of one session that may be under way at once.
pub const REQUESTS_IN_FLIGHT_MAX: usize = 4;

/// Bytes of an answer that the server keeps until the client has released it.
/// A longer answer must belong to a request that may simply be executed again.
pub const ANSWER_KEPT_BYTES: usize = 32;

/// Bytes of a request's body. Both sides keep the body until the request is answered: the client
/// may send it again, and the server executes it when its answer may go out.
pub const REQUEST_KEPT_BYTES: usize = 48;

/// Frames that are encrypted with one key. After that, a new connection makes new keys. The cipher
/// allows 2^64, but 32-bit counters save memory, and a new connection is cheap.
pub(crate) const FRAMES_PER_KEY_MAX: u32 = u32::MAX;

/// The recommended number of extra connection slots for unauthenticated connections. A platform may
/// have more or fewer. When all are in use, a new connection replaces the oldest.
pub const UNAUTHENTICATED_MAX: usize = 16;

/// The largest useful number of slots for unauthenticated connections.
pub const UNAUTHENTICATED_LIMIT: usize = 1024;

/// The longest round trip that the time-outs allow for: across a continent, or a slow tunnel.
pub const ROUND_TRIP_MAX: Duration = Duration::from_millis(200);

/// How long a new connection has to show that it knows the key, before the next connection may
/// replace it. The challenge and the hello need this time for their round trip. During a flood of
/// unauthenticated connections, clients get in at this pace.
pub(crate) const UNAUTHENTICATED_GRACE: Duration = Duration::from_millis(250);

/// A connection that has not shown within this time that it knows the key is closed.
pub(crate) const GREETING_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest grace time, for servers with many slots for unauthenticated connections. Many
/// clients on few processors need longer to answer.
pub(crate) const UNAUTHENTICATED_GRACE_MAX: Duration = Duration::from_secs(1);

/// An authenticated connection is closed if it neither greets nor hangs up within this time.
pub(crate) const AUTHENTICATED_TIMEOUT: Duration = Duration::from_secs(10);

/// No connection is given up after a shorter silence. A short failure-detection time only makes a voter
/// ask sooner, because a new handshake costs a small processor more than the wait.
pub(crate) const DISCONNECT_MIN: Duration = Duration::from_millis(500);

/// A connect that takes longer has failed.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Pings that a plain client sends within the time that a peer may be silent. Pings are the only
/// cost of an idle connection. A few are enough, because TCP loses none.
pub(crate) const PINGS_PER_SILENCE: u16 = 3;

/// Like [`PINGS_PER_SILENCE`], for voters. They must notice a silent server sooner.
pub(crate) const VOTER_PINGS_PER_SILENCE: u16 = 8;

/// Each client of a server lengthens the time between two pings of plain clients by this much,
/// beyond the limit above. All plain clients together send at most 500 pings a second.
pub(crate) const PING_SHARE: Duration = Duration::from_millis(2);

/// The longest time between two pings.
pub(crate) const PING_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Each client of a server lengthens the time until absent clients are evicted by this much. In a
/// crowd, clients notice later that their server is gone, and return later.
pub(crate) const RETURN_SHARE: Duration = Duration::from_millis(5);

/// Shortest and longest wait between two tries of a client to reach a server.
pub(crate) const RECONNECT_WAIT_MIN: Duration = Duration::from_millis(100);
/// See [`RECONNECT_WAIT_MIN`].
pub(crate) const RECONNECT_WAIT_MAX: Duration = Duration::from_secs(1);

/// The shortest wait between two tries after a server was lost. A successor can be elected within a
/// tenth of a second.
pub(crate) const LOST_WAIT_MIN: Duration = Duration::from_millis(10);
/// The longest wait between two tries during [`LOST_TIME`]. Clients thus soon find a successor that
/// had to wait for a lease.
pub(crate) const LOST_WAIT_MAX: Duration = Duration::from_millis(250);
/// Between these limits, the wait is the elapsed time divided by this number. The time counts from
/// the loss, or from the last change on the device.
pub(crate) const LOST_WAIT_PART: u64 = 8;
/// Within these limits, the wait is at least this many times as long as the last try took. So
/// thousands of clients leave room for each other.
pub(crate) const TRY_PAUSES: u64 = 4;
/// A server counts as lost recently for this long. A fail-over by lease is over by then. A client
/// that waits longer waits for an operator.
pub(crate) const LOST_TIME: Duration = Duration::from_secs(20);

/// The longest time that an evicted voter spends on giving its place back.
pub const EVICTED_FAREWELL_TIME: Duration = Duration::from_secs(5);

/// Time that a resigning server gives its clients to get the news and close their connections.
pub(crate) const RESIGNING_TIME: Duration = Duration::from_millis(250);

/// Time that clients released by the unmount barrier get to fetch their answer; later ones read the
/// super block.
pub(crate) const DRAIN_TIME: Duration = Duration::from_secs(1);

/// Tries to listen before a server gives up, and the wait between them.
pub(crate) const LISTEN_TRIES_MAX: u32 = 5;
/// See [`LISTEN_TRIES_MAX`].
pub(crate) const LISTEN_RETRY_WAIT: Duration = Duration::from_millis(200);

/// Tries to read one part of the client table before a server gives up, and the wait between them.
pub(crate) const LOAD_TRIES_MAX: u32 = 5;
/// See [`LOAD_TRIES_MAX`].
pub(crate) const LOAD_RETRY_WAIT: Duration = Duration::from_millis(100);

/// After a failed write to one copy of a table block, the server tries again after W plus this
/// time.
pub(crate) const RENEW_WAIT: Duration = Duration::from_secs(60);

/// An evicted voter's place is free when that voter was neither heard nor seen to write for this
/// time plus W. A voter that lives and reaches no server writes more often than that.
pub(crate) const EVICTED_SILENT_TIME: Duration = Duration::from_secs(120);

/// A region write rests on a collect that began less than this long ago. A voter that was frozen
/// for longer reads again.
pub(crate) const COLLECT_AGE_MAX: Duration = Duration::from_secs(60);

/// Events that a machine holds until they are fetched.
pub const EVENTS_MAX: usize = 8;

/// After this time without an answer to its greeting, a client checks whether the super block names
/// another server. It keeps its connection, because a new one would queue behind all other clients.
pub(crate) const WELCOME_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a client makes that check before it connects anew.
pub(crate) const WELCOME_LOOKS_MAX: u8 = 8;

/// Blocks that one disk request may span: the client table of [`CLIENTS_DEFAULT`] fits in one.
pub const TRANSFER_BLOCKS_MAX: u32 = 2 * REGION_BLOCKS as u32;

/// Shortest election time-out; a slow disk makes it longer. Each is drawn between this and twice
/// this.
pub(crate) const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(60);

/// The fewest cycles in an election time-out. A vote needs two or three, and voters are not in
/// step.
pub(crate) const ELECTION_TIMEOUT_CYCLES: u64 = 6;

/// Pause between two cycles of a voter, drawn between this and twice this. None while sealing.
pub(crate) const CYCLE_PAUSE: Duration = Duration::from_millis(5);

/// A follower helps to seal, without pauses, while at most this many other voters are active.
pub(crate) const HELPERS_MAX: usize = 4;

/// A voter is *much slower* than another if its cycles take more than this many times as long. It
/// lets the faster voter become a candidate first. If it wins anyway, it gets time to seal.
pub(crate) const MUCH_SLOWER: u64 = 4;

/// Longest pause between two cycles of a voter that waits for others to come.
pub(crate) const LONELY_PAUSE_MAX: Duration = Duration::from_millis(200);

/// Pause after a failed I/O.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A mount that no server has admitted waits at random up to this long before its first region
/// write (A5).
pub(crate) const ENTRY_WAIT_MAX: Duration = Duration::from_millis(250);

/// Replaces [`ENTRY_WAIT_MAX`] when the region shows more than P / 2 other writers.
pub(crate) const CROWDED_ENTRY_WAIT_MAX: Duration = Duration::from_secs(1);

/// A leader looks at the doorbell this often. Without a lease, that is nearly all the I/O of an
/// idle volume. The network does not change this interval. Otherwise an attacker who delays packets
/// could have a living leader fenced. A `silence_max` below 500 ms shortens it.
pub const BELL_INTERVAL: Duration = Duration::from_millis(500);

/// Pause between two heartbeats of an elector that leads, and between two readings of them. A
/// `silence_max` below 600 ms shortens it.
pub const BEAT_INTERVAL: Duration = Duration::from_millis(100);

/// The fewest readings without a new heartbeat after which an elector takes its leader for dead.
/// Reader and writer are not in step, so one or two are normal. Then the reader rings both
/// doorbells, and reads both again.
pub(crate) const BEATS_MISSED_MIN: u32 = 6;

/// How long after the last ring a leader goes on answering.
pub(crate) const RINGING_TIME: Duration = Duration::from_secs(3);

/// A leader waits this long for its voters' pongs before it first answers the doorbell.
pub(crate) const PONG_TIME: Duration = Duration(ROUND_TRIP_MAX.0 + ROUND_TRIP_MAX.0 / 4);

/// A new leader counts its voters only after this time. The farthest voter needs it to connect,
/// authenticate, greet and be welcomed. A leader that counted earlier would find no voters, and
/// would be deposed.
pub(crate) const COMING_TIME: Duration = ROUND_TRIP_MAX.times(4);

/// Shortest interval that a leader publishes with its answers.
pub(crate) const ANSWER_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// A leader is taken for dead when it leaves the doorbell unanswered for this long and some cycles
/// more ([`DEAD_CYCLES`]). A living leader looks at the doorbell every [`BELL_INTERVAL`], and may
/// be late.
pub const DEAD_AFTER_MIN: Duration = Duration::from_millis(1_200);

/// Replaces [`DEAD_AFTER_MIN`] for a leader that has answered before. Its disk may only stall.
pub(crate) const STALLED_MIN: Duration = Duration::from_millis(5_600);

/// If one vote elects, a leader that has answered lately may stall for W and this long.
pub(crate) const STALL_MARGIN: Duration = Duration::from_millis(600);

/// The shortest wait for such a leader, however short W is.
pub(crate) const ANSWERING_STALLED_MIN: Duration = Duration::from_millis(4_200);

/// Pause between two cycles of a standby that reaches its leader only through the doorbell. It is
/// below [`ASKING_TIME`], so the standby still counts as asking.
pub(crate) const STANDBY_PAUSE: Duration = Duration::from_millis(750);

/// After a peer signal has raised an alarm, it raises none for this long. So a loose wire costs at
/// most one election a minute.
pub(crate) const ALARM_INTERVAL: Duration = Duration::from_secs(60);

/// The longest turn that a leader without a quorum gives each other voter. A turn follows the cycle
/// time, and a freeze looks like one very long cycle.
pub(crate) const TURN_MAX: Duration = Duration::from_secs(20);

/// The times of a leader on a volume with seats. A wrong suspicion costs only an election there, so
/// they are short. They replace [`BELL_INTERVAL`], [`DEAD_AFTER_MIN`] and [`STALLED_MIN`].
pub(crate) const SEAT_BELL_INTERVAL: Duration = Duration::from_millis(100);
/// See [`SEAT_BELL_INTERVAL`].
pub(crate) const SEAT_DEAD_AFTER_MIN: Duration = SEAT_BELL_INTERVAL.times(3);
/// See [`SEAT_BELL_INTERVAL`].
pub(crate) const SEAT_STALLED_MIN: Duration = DEAD_AFTER_MIN;

/// Replaces [`LOOK_INTERVAL`] on a volume with seats. Nobody ends a leader that was replaced there,
/// and late writes may erase its address at any time.
pub(crate) const SEAT_LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Cycles that are added to [`DEAD_AFTER_MIN`], once for the leader to answer and once for the
/// asker to read the answer.
pub const DEAD_CYCLES: u64 = 2;

/// First pause of an asker that an answering leader outvotes; doubles each time.
pub(crate) const BACKOFF_MIN: Duration = Duration::from_secs(1);

/// Longest pause of an outvoted asker.
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(20);

/// How long a voter that won and could not serve leaves the next candidacies to others; doubles
/// each time in a row.
pub(crate) const ONLY_VOTES_MIN: Duration = Duration::from_secs(1);

/// How long a reluctant voter leaves the election to others.
pub(crate) const RELUCTANCE: Duration = Duration::from_secs(2);

/// The limit up to which [`ONLY_VOTES_MIN`] doubles.
pub(crate) const ONLY_VOTES_MAX: Duration = Duration::from_secs(60);

/// Pause between two rings of one asker.
pub(crate) const RING_PAUSE: Duration = Duration::from_millis(500);

/// A leader that no voter had reached leaves elections to others for this long after it yields.
/// Voters that wait between two rings read the super block only every [`BELL_INTERVAL`].
pub(crate) const UNREACHABLE_TIME: Duration = Duration::from_secs(4);

/// A leader that yielded remembers its number of voters for this long. Meanwhile it deposes no
/// living leader that has as many.
pub(crate) const UNREACHABLE_FORGOTTEN: Duration = Duration::from_secs(60);

/// How often the pause between changes of leader doubles if they do not help: up to 64 minutes.
pub const DOUBLINGS_MAX: u8 = 6;

/// How long an asker that is outvoted goes on asking: others may join it.
pub(crate) const OUTVOTED_TIME: Duration = Duration::from_secs(2);

/// A voter that asked within this time still counts as asking. A reader allows eight of its own
/// cycles if that is longer.
pub(crate) const ASKING_TIME: Duration = Duration::from_secs(1);

/// How long a live predecessor is given to stop cleanly before it is fenced.
pub const ASK_TIME: Duration = Duration::from_millis(2_800);

/// The platform of a deposed leader has this time plus W to step down. The successor waits for
/// [`ASK_TIME`] plus W before it fences a leader that still writes. Of that time, the leader needs
/// up to [`BELL_INTERVAL`] to notice, and some more for its clean stop.
pub const DEPOSED_TIME: Duration = Duration(ASK_TIME.0 - BELL_INTERVAL.0 - 200_000);

/// How late a platform may report that it has stepped down. After that the mount ends, and its
/// ballot stays live.
pub const STEP_DOWN_LATE_MAX: Duration = Duration::from_secs(2);

/// Pause between two tries to fence one predecessor.
pub(crate) const FENCE_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// After this many refused fences of one predecessor, a candidate lets other voters try, if any.
pub(crate) const FENCE_TRIES: u16 = 3;

/// Writes that a voter spends at most on overwriting the blocks that carry a ballot it gave up.
pub(crate) const VOID_WRITES_MAX: u32 = 2 * REGION_BLOCKS as u32;

/// A leader that no remote client has reached yields to an asker only after this time. Clients of
/// the leader before it need a while to find the new one.
pub(crate) const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);

/// A server without a lease reads the super block and the region at least this often. So it notices
/// when late writes have erased its address.
pub const LOOK_INTERVAL: Duration = Duration::from_secs(60);

/// A serving leader renews its seal this often, so that T and D start afresh.
pub(crate) const RESEAL_INTERVAL: Duration = Duration::from_secs(600);

/// After a failed claim, a ballot may be declared void if this many consecutive readings of both
/// copies do not name it (R3).
pub(crate) const READINGS_TO_VOID: u8 = 2;

/// Failed reads in a row after which a leader stops serving.
pub(crate) const LEADER_READS_FAILED_MAX: u32 = 3;

/// Times an invalid block is read again at once before a collect may leave it out.
pub(crate) const REREADS: u8 = 3;

const _: () = assert!(SEAL_BLOCKS <= REGION_BLOCKS, "a seal must fit in the region");
const _: () = assert!(SEAL_BLOCKS > VOTERS_MAX, "R4: N covers all blind writes and more");
const _: () = assert!(
    LOG_ENTRIES_MAX >= 2 * VOTERS_MAX,
    "a new candidate leaves room for P entries"
);
const _: () = assert!(
    Limits::ELECTOR.log_entries >= 2 * ELECTORS_MAX,
    "a new candidate leaves room for an entry of each elector"
);
const _: () = assert!(
    Limits::ELECTOR.peers >= VOTERS_MAX,
    "the entry wait can count P - 1 others"
);
const _: () = assert!(
    Limits::ELECTOR.log_entries <= Limits::ROOM.log_entries && Limits::ELECTOR.peers <= Limits::ROOM.peers
);
const _: () = assert!(
    ANSWER_KEPT_BYTES <= REQUEST_KEPT_BYTES,
    "an answer is kept where its request was"
);
const _: () = assert!(
    REQUEST_KEPT_BYTES <= u8::MAX as usize,
    "lengths are kept in a byte"
);
const _: () = assert!(BLOCK_BYTES.is_multiple_of(SECTOR_BYTES));
const _: () = assert!(REGION_BLOCKS <= 64, "sets of region blocks are kept in 64 bits");
const _: () = assert!(
    ASK_TIME.0 > BELL_INTERVAL.0,
    "a live predecessor looks at the doorbell while it is asked"
);
const _: () = assert!(
    UNREACHABLE_FORGOTTEN.0 > BACKOFF_MAX.0 + UNREACHABLE_TIME.0,
    "hosts that cannot reach one another take turns slowly, and every other asker rings in between"
);
const _: () = assert!(
    UNREACHABLE_TIME.0 > 2 * BELL_INTERVAL.0,
    "whoever asked a unreachable leader to go finds out in time that it went"
);
const _: () = assert!(
    DEAD_AFTER_MIN.0 > BELL_INTERVAL.0 + PONG_TIME.0,
    "a live leader answers before it is taken for dead"
);
const _: () = assert!(LOST_WAIT_MIN.0 <= LOST_WAIT_MAX.0 && LOST_WAIT_MAX.0 <= RECONNECT_WAIT_MAX.0);
const _: () = assert!(
    UNAUTHENTICATED_GRACE.0 <= UNAUTHENTICATED_GRACE_MAX.0
        && UNAUTHENTICATED_GRACE_MAX.0 < GREETING_TIMEOUT.0
);
const _: () = assert!(
    PING_INTERVAL_MAX.0 <= u16::MAX as u64 * 1_000,
    "it is told in 16 bits of milliseconds"
);
const _: () = assert!(
    RETURN_SHARE.0 >= 2 * PING_SHARE.0,
    "who notices late still has the time to come in"
);
const _: () = assert!(
    UNAUTHENTICATED_GRACE.0 >= ROUND_TRIP_MAX.0 + ROUND_TRIP_MAX.0 / 4,
    "a client that is far away, and a little late, is not pushed out before its hello can have come"
);
const _: () = assert!(
    CONNECT_TIMEOUT.0 > 2 * ROUND_TRIP_MAX.0,
    "the farthest host is connected in time"
);
const _: () = assert!(
    EVICTED_SILENT_TIME.0 > 3 * BACKOFF_MAX.0,
    "an asker rings several times before its silence counts"
);
const _: () = assert!(
    EVICTED_SILENT_TIME.0 >= COLLECT_AGE_MAX.0 + BACKOFF_MAX.0,
    "whoever froze after its last write, and lost its place, has a collect that is too old to write on"
);
