//! Limits and timeouts that several modules share, with compile-time checks of how they relate.
//!
//! The capital letters (P, T, D, K, N) are the parameters of the safety argument: see [`crate::safety`].
//! W is the longest time that a write may take. A *collect* is a read of the whole quorum region, and a
//! *cycle* is a collect followed by one write. A *pre-candidate* is a voter in its pre-vote. It *rings*
//! the doorbell, by writing that block, to ask whether the leader is alive. A winner *seals* its ballot:
//! it writes it to so many blocks that every later collect sees it.

use crate::base::time::Duration;

/// Bytes in a block: the unit of every read, write and checksum.
pub const BLOCK_BYTES: usize = 4096;

/// Bytes that a device writes atomically. A block can tear between sectors (A1).
pub const SECTOR_BYTES: usize = 512;

/// Q: blocks in the quorum region, unless the volume is for a pair.
pub const REGION_BLOCKS: usize = 64;

/// P: processes that may take part in an election at once, including the candidate (assumption A5).
pub const VOTERS_MAX: usize = 16;

/// P of a volume for a pair. It leaves a margin for a board that is being replaced, or a Linux host that joins.
pub const PAIR_VOTERS_MAX: usize = 4;

/// Q of a volume for a pair. Its seal still succeeds if T blocks are unwritable.
pub(crate) const PAIR_REGION_BLOCKS: usize = seal_blocks(PAIR_VOTERS_MAX) + TORN_MAX;

/// Voter slots in a server: P for admitted voters, and P more for leaders that were elected before any
/// server admitted them.
#[doc(alias = "voter slots")]
#[doc(hidden)]
pub const PLACES_MAX: usize = 2 * VOTERS_MAX;

/// T: torn region writes that a seal survives between two renewals.
#[doc(hidden)]
pub const TORN_MAX: usize = 6;

/// D: late region writes of dead processes that a seal survives between two renewals.
#[doc(hidden)]
pub const LATE_MAX: usize = 4;

/// K: invalid blocks that one collect may skip (rule R10).
#[doc(hidden)]
pub const LEFT_OUT_MAX: usize = 2;

/// N: blocks that must carry a ballot at once before it is sealed (rule R4).
#[doc(hidden)]
pub const SEAL_BLOCKS: usize = seal_blocks(VOTERS_MAX);

/// N for this P.
pub(crate) const fn seal_blocks(voters_max: usize) -> usize {
    voters_max + TORN_MAX + LATE_MAX + LEFT_OUT_MAX
}

/// Entries that the election log of one block can hold: as many as fit, with 108 bytes each.
#[doc(hidden)]
pub const LOG_ENTRIES_MAX: usize = 36;

/// The longest quiet time that a log entry can promise, in milliseconds: 24 days. The quiet time is how
/// long a successor must wait for a leader with a lease to stop writing.
#[doc(hidden)]
pub const QUIET_MS_MAX: u32 = (1 << 31) - 1;

/// Writers of the region that a voter remembers: P active ones, and P that are gone.
pub(crate) const PEERS_MAX: usize = 2 * VOTERS_MAX;

/// Capacities of a voter's in-memory summary of the quorum region. They affect progress, not safety.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[doc(hidden)]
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
        peers: VOTERS_MAX + 2,
    };

    /// The capacities of a voter's arrays, and the limits of a voting `Mount`. Without the `voter`
    /// feature, an elector's capacities suffice.
    pub(crate) const CAPACITY: Self = if cfg!(feature = "voter") {
        Self {
            log_entries: LOG_ENTRIES_MAX,
            peers: PEERS_MAX,
        }
    } else {
        Self::ELECTOR
    };
}

/// Sequence numbers and barriers above this are invalid: no volume gets so many updates.
#[doc(hidden)]
pub const COUNTER_MAX: u64 = 1 << 62;

/// Terms above this are reported and ignored.
#[doc(hidden)]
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

/// Messages that a node sends per event loop iteration, so that its other work does not starve.
pub(crate) const MESSAGES_PER_TURN: usize = 256;

/// Requests of one session that may be in flight at once.
pub const REQUESTS_IN_FLIGHT_MAX: usize = 4;

/// Bytes of a response that the server caches until the client acknowledges it. A request with a longer
/// response must be idempotent.
pub const ANSWER_KEPT_BYTES: usize = 32;

/// Bytes of a request body. Both sides keep the body until the response: the client may resend it, and
/// the server defers execution until it may respond.
pub const REQUEST_KEPT_BYTES: usize = 48;

/// Frames that are encrypted with one key. After that, a new connection makes new keys. The cipher
/// allows 2^64, but 32-bit counters save memory, and a new connection is cheap.
pub(crate) const FRAMES_PER_KEY_MAX: u32 = u32::MAX;

/// The recommended number of extra connection slots for unauthenticated connections. A platform may
/// have more or fewer. When all are in use, a new connection replaces the oldest.
pub const UNAUTHENTICATED_MAX: usize = 16;

/// The largest useful number of slots for unauthenticated connections.
pub(crate) const UNAUTHENTICATED_LIMIT: usize = 1024;

/// The longest round trip that the timeouts allow for: across a continent, or a slow tunnel.
#[doc(hidden)]
pub const ROUND_TRIP_MAX: Duration = Duration::from_millis(200);

/// How long a new connection has to authenticate before a newer one may replace it. This covers the round
/// trip of challenge and hello. It also sets the rate at which clients get in during a flood of
/// unauthenticated connections.
pub(crate) const UNAUTHENTICATED_GRACE: Duration = Duration::from_millis(250);

/// A connection that has not authenticated within this time is closed.
pub(crate) const GREETING_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest grace period, for servers with many slots for unauthenticated connections. Many clients on
/// few CPUs take longer to respond.
pub(crate) const UNAUTHENTICATED_GRACE_MAX: Duration = Duration::from_secs(1);

/// An authenticated connection is closed if it sends no greeting (join request) within this time.
pub(crate) const AUTHENTICATED_TIMEOUT: Duration = Duration::from_secs(10);

/// Lower bound on the timeout that closes an unresponsive connection. A shorter failure-detection time
/// only starts the pre-vote sooner, because a new handshake costs a small CPU more than the wait.
pub(crate) const DISCONNECT_MIN: Duration = Duration::from_millis(500);

/// Timeout for establishing a connection.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Pings that a plain client sends per failure-detection time (`silence_max`). Pings are the only cost of
/// an idle connection. A few are enough, because TCP loses none.
pub(crate) const PINGS_PER_SILENCE: u16 = 3;

/// Like [`PINGS_PER_SILENCE`], for voters, which must detect an unresponsive server sooner.
pub(crate) const VOTER_PINGS_PER_SILENCE: u16 = 8;

/// With many clients, the ping interval of plain clients grows by this much per client. Together they
/// then send at most 500 pings per second.
pub(crate) const PING_INTERVAL_PER_CLIENT: Duration = Duration::from_millis(2);

/// The longest time between two pings.
pub(crate) const PING_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Extra time per client before absent clients are evicted. With many clients, each takes longer to
/// notice that its server is gone, and to reconnect.
pub(crate) const RETURN_TIME_PER_CLIENT: Duration = Duration::from_millis(5);

/// Shortest and longest delay between a client's connection attempts.
pub(crate) const RECONNECT_WAIT_MIN: Duration = Duration::from_millis(100);
/// See [`RECONNECT_WAIT_MIN`].
pub(crate) const RECONNECT_WAIT_MAX: Duration = Duration::from_secs(1);

/// The shortest retry delay after losing a server. A successor can be elected within 100 ms.
pub(crate) const LOST_WAIT_MIN: Duration = Duration::from_millis(10);
/// The longest retry delay during [`LOST_TIME`], so that clients quickly find a successor that had to
/// wait for a lease to expire.
pub(crate) const LOST_WAIT_MAX: Duration = Duration::from_millis(250);
/// Between these limits, the wait is the elapsed time divided by this number. The time counts from
/// the loss, or from the last change on the device.
pub(crate) const LOST_WAIT_DIVISOR: u64 = 8;
/// Within these limits, the delay is at least this multiple of the last attempt's duration. Thousands of
/// clients thus back off when they slow each other down.
pub(crate) const ATTEMPT_BACKOFF_FACTOR: u64 = 4;
/// How long the short retry delays apply after losing a server. A failover by lease has finished by then,
/// so a longer outage needs an operator.
pub(crate) const LOST_TIME: Duration = Duration::from_secs(20);

/// The longest time that an evicted voter spends on releasing its voter slot.
#[doc(hidden)]
pub const EVICTED_FAREWELL_TIME: Duration = Duration::from_secs(5);

/// Time that a resigning server gives its clients to receive its notice and disconnect.
pub(crate) const RESIGNING_TIME: Duration = Duration::from_millis(250);

/// Time that clients released by the unmount barrier get to fetch their response. Later ones find the
/// barrier in the superblock.
pub(crate) const DRAIN_TIME: Duration = Duration::from_secs(1);

/// Attempts to listen before a server gives up, and the delay between them.
pub(crate) const LISTEN_TRIES_MAX: u32 = 5;
/// See [`LISTEN_TRIES_MAX`].
pub(crate) const LISTEN_RETRY_WAIT: Duration = Duration::from_millis(200);

/// Attempts to read one part of the client table before a server gives up, and the delay between them.
pub(crate) const LOAD_TRIES_MAX: u32 = 5;
/// See [`LOAD_TRIES_MAX`].
pub(crate) const LOAD_RETRY_WAIT: Duration = Duration::from_millis(100);

/// After a failed write to one copy of a table block, the server tries again after W plus this
/// time.
pub(crate) const RENEW_WAIT: Duration = Duration::from_secs(60);

/// An evicted voter's slot is freed after this time plus W without a message or a write from it. A live
/// voter that reaches no server writes more often than that.
pub(crate) const EVICTED_SILENT_TIME: Duration = Duration::from_secs(120);

/// Maximum age of the collect on which a region write is based. A voter that was frozen for longer reads
/// the region again.
pub(crate) const COLLECT_AGE_MAX: Duration = Duration::from_secs(60);

/// Events that the client and the server each buffer until they are polled.
pub(crate) const EVENTS_MAX: usize = 8;

/// After this time without an answer to its greeting, a client checks whether the superblock names
/// another server. It keeps its connection, because a new one would queue behind all other clients.
pub(crate) const WELCOME_TIMEOUT: Duration = Duration::from_secs(2);

/// How many such checks a client makes before it reconnects.
pub(crate) const WELCOME_CHECKS_MAX: u8 = 8;

/// Blocks that one disk request may span: the client table of [`CLIENTS_DEFAULT`] fits in one.
pub const TRANSFER_BLOCKS_MAX: u32 = 2 * REGION_BLOCKS as u32;

/// Shortest election timeout. A slow disk raises it. Each timeout is randomized between one and two times
/// its base value.
pub(crate) const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(60);

/// The fewest cycles in an election timeout. A vote needs two or three, and voters are not synchronized.
pub(crate) const ELECTION_TIMEOUT_CYCLES: u64 = 6;

/// Pause between a voter's cycles, randomized up to twice this. A sealing voter does not pause.
pub(crate) const CYCLE_PAUSE: Duration = Duration::from_millis(5);

/// A follower helps to seal, without pauses, while at most this many other voters are active.
pub(crate) const HELPERS_MAX: usize = 4;

/// A voter is *much slower* than another if its cycles take more than this many times as long. It
/// lets the faster voter become a candidate first. If it wins anyway, it gets time to seal.
pub(crate) const MUCH_SLOWER: u64 = 4;

/// Longest pause between the cycles of a lone voter that waits for others to appear.
pub(crate) const LONE_VOTER_PAUSE_MAX: Duration = Duration::from_millis(200);

/// Pause after a failed I/O.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Longest random delay before the first region write of a voter that no server has admitted (A5).
pub(crate) const ENTRY_WAIT_MAX: Duration = Duration::from_millis(250);

/// Replaces [`ENTRY_WAIT_MAX`] when the region shows more than P / 2 other writers.
pub(crate) const CROWDED_ENTRY_WAIT_MAX: Duration = Duration::from_secs(1);

/// How often a leader polls the doorbell. Without a lease, that is nearly all the I/O of an idle volume.
/// Network conditions do not affect it, or an attacker who delays packets could get a live leader fenced.
/// A `silence_max` below 500 ms shortens it.
pub(crate) const BELL_INTERVAL: Duration = Duration::from_millis(500);

/// Interval at which a leading elector writes its heartbeat, and followers read it. A `silence_max` below
/// 600 ms shortens it.
pub const BEAT_INTERVAL: Duration = Duration::from_millis(100);

/// The fewest reads without a new heartbeat before an elector presumes its leader dead. Reader and writer
/// are not synchronized, so one or two are normal. The reader then rings both doorbells, and reads both
/// again.
pub(crate) const BEATS_MISSED_MIN: u32 = 6;

/// How long a leader keeps answering the doorbell after the last ring.
pub(crate) const RINGING_TIME: Duration = Duration::from_secs(3);

/// A leader waits this long for its voters' pongs before it first answers the doorbell.
pub(crate) const PONG_TIME: Duration = Duration(ROUND_TRIP_MAX.0 + ROUND_TRIP_MAX.0 / 4);

/// A new leader counts its voters only after this time, which the most distant voter needs to connect,
/// authenticate and join. A leader that counted earlier would find none, and would be deposed.
pub(crate) const VOTER_JOIN_TIME: Duration = ROUND_TRIP_MAX.times(4);

/// Shortest interval that a leader publishes in its answers to the doorbell.
pub(crate) const ANSWER_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// A leader is presumed dead when it leaves the doorbell unanswered for this long plus some cycles
/// (`DEAD_CYCLES`). A live leader polls the doorbell every `BELL_INTERVAL`, and may be late.
pub const DEAD_AFTER_MIN: Duration = Duration::from_millis(1_200);

/// Replaces [`DEAD_AFTER_MIN`] for a leader that has answered before: its disk may merely be stalled.
pub(crate) const STALLED_MIN: Duration = Duration::from_millis(5_600);

/// With a quorum of one, a leader that answered recently may stall for W plus this margin.
pub(crate) const STALL_MARGIN: Duration = Duration::from_millis(600);

/// The shortest wait for such a leader, however short W is.
pub(crate) const ANSWERING_STALLED_MIN: Duration = Duration::from_millis(4_200);

/// Pause between the cycles of a standby that reaches its leader only through the doorbell. It is below
/// [`ACTIVITY_WINDOW`], so the standby still counts as a pre-candidate.
pub(crate) const STANDBY_PAUSE: Duration = Duration::from_millis(750);

/// Minimum time between two alarms of the peer signal, so that a loose wire costs at most one election
/// per minute.
pub(crate) const ALARM_INTERVAL: Duration = Duration::from_secs(60);

/// The longest time that a leader without a quorum gives each other voter to get elected. It needs a cap
/// because it scales with the cycle time, and a freeze appears as one very long cycle.
pub(crate) const TURN_MAX: Duration = Duration::from_secs(20);

/// Replace [`BELL_INTERVAL`], [`DEAD_AFTER_MIN`] and [`STALLED_MIN`] on a volume with *seats* (two fixed
/// leader slots). Nobody is fenced there, so a false suspicion costs only an election.
pub(crate) const SEAT_BELL_INTERVAL: Duration = Duration::from_millis(100);
/// See [`SEAT_BELL_INTERVAL`].
pub(crate) const SEAT_DEAD_AFTER_MIN: Duration = SEAT_BELL_INTERVAL.times(3);
/// See [`SEAT_BELL_INTERVAL`].
pub(crate) const SEAT_STALLED_MIN: Duration = DEAD_AFTER_MIN;

/// Replaces [`LOOK_INTERVAL`] on a volume with seats. A replaced leader is not fenced there, and late
/// writes may erase the leader's address at any time.
pub(crate) const SEAT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Cycles added to [`DEAD_AFTER_MIN`], once for the leader to answer and once for the pre-candidate to
/// read the answer.
pub(crate) const DEAD_CYCLES: u64 = 2;

/// Initial backoff of a pre-candidate with too few votes to depose a live leader. Doubles each time.
pub(crate) const BACKOFF_MIN: Duration = Duration::from_secs(1);

/// The limit up to which [`BACKOFF_MIN`] doubles.
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(20);

/// How long a voter that won but could not serve refrains from candidacy. Doubles with each consecutive
/// failure.
pub(crate) const HOLDOFF_MIN: Duration = Duration::from_secs(1);

/// How long a voter with `Eagerness::Reluctant` delays its pre-vote.
pub(crate) const RELUCTANCE: Duration = Duration::from_secs(2);

/// The limit up to which [`HOLDOFF_MIN`] doubles.
pub(crate) const HOLDOFF_MAX: Duration = Duration::from_secs(60);

/// Pause between two rings by the same voter.
pub(crate) const RING_PAUSE: Duration = Duration::from_millis(500);

/// A leader that no voter had reached leaves elections to others for this long after it yields.
/// Voters that wait between two rings read the superblock only every [`BELL_INTERVAL`].
pub(crate) const UNREACHABLE_TIME: Duration = Duration::from_secs(4);

/// A leader that yielded remembers its voter count for this long. Meanwhile it deposes no live leader
/// that has at least as many voters.
pub(crate) const YIELD_MEMORY_TIME: Duration = Duration::from_secs(60);

/// How often the pause between changes of leader doubles if they do not help: up to 64 minutes.
#[doc(hidden)]
pub const DOUBLINGS_MAX: u8 = 6;

/// How long an outvoted pre-candidate continues its pre-vote, in case others join it.
pub(crate) const OUTVOTED_TIME: Duration = Duration::from_secs(2);

/// A voter that wrote within this time still counts as active. A reader allows eight of its own cycles if
/// that is longer.
pub(crate) const ACTIVITY_WINDOW: Duration = Duration::from_secs(1);

/// How long a live predecessor is given to stop cleanly before it is fenced.
pub(crate) const ASK_TIME: Duration = Duration::from_millis(2_800);

/// The platform of a deposed leader has this time plus W to step down. The successor waits for
/// `ASK_TIME` plus W before it fences a leader that still writes. Of that time, the leader needs
/// up to `BELL_INTERVAL` to notice, and some more for its clean stop.
pub const DEPOSED_TIME: Duration = Duration(ASK_TIME.0 - BELL_INTERVAL.0 - 200_000);

/// How late a platform may report that it has stepped down. After that the node ends, and its
/// ballot stays live.
pub const STEP_DOWN_LATE_MAX: Duration = Duration::from_secs(2);

/// Pause between attempts to fence one predecessor.
pub(crate) const FENCE_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// After this many refused fences of one predecessor, a candidate lets other voters try, if any.
pub(crate) const FENCE_TRIES: u16 = 3;

/// The most writes that a voter spends on erasing a ballot that it gave up from the region.
pub(crate) const VOID_WRITES_MAX: u32 = 2 * REGION_BLOCKS as u32;

/// A leader that no remote client has reached yields to a pre-candidate only after this time, which its
/// predecessor's clients need to find it.
pub(crate) const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);

/// Longest time between the leadership checks of a server without a lease. A check reads the superblock
/// and the region, and so detects late writes that have erased the server's address.
#[doc(alias = "leadership check interval")]
#[doc(hidden)]
pub const LOOK_INTERVAL: Duration = Duration::from_secs(60);

/// A serving leader renews its seal this often, which resets the budgets T and D.
pub(crate) const RESEAL_INTERVAL: Duration = Duration::from_secs(600);

/// After a failed claim (the superblock write that names a new leader), a ballot may be declared void if
/// this many consecutive reads of both copies do not name it (R3).
pub(crate) const READINGS_TO_VOID: u8 = 2;

/// Failed reads in a row after which a leader stops serving.
pub(crate) const LEADER_READS_FAILED_MAX: u32 = 3;

/// Immediate rereads of an invalid block before a collect may skip it.
pub(crate) const REREADS: u8 = 3;

const _: () = assert!(SEAL_BLOCKS <= REGION_BLOCKS, "a seal must fit in the region");
const _: () = assert!(SEAL_BLOCKS > VOTERS_MAX, "R4: N covers all blind writes and more");
const _: () = assert!(
    LOG_ENTRIES_MAX >= 2 * VOTERS_MAX,
    "a new candidate leaves room for P entries"
);
const _: () = assert!(
    Limits::ELECTOR.log_entries > VOTERS_MAX,
    "a purged log has room for the named server and an entry of each elector"
);
const _: () = assert!(
    Limits::ELECTOR.peers >= VOTERS_MAX,
    "the entry wait can count P - 1 others"
);
const _: () = assert!(
    Limits::ELECTOR.log_entries <= Limits::CAPACITY.log_entries
        && Limits::ELECTOR.peers <= Limits::CAPACITY.peers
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
    YIELD_MEMORY_TIME.0 > BACKOFF_MAX.0 + UNREACHABLE_TIME.0,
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
    RETURN_TIME_PER_CLIENT.0 >= 2 * PING_INTERVAL_PER_CLIENT.0,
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
