//! Output helpers shared by the subcommands: the JSON form of on-disk structures, so that `dump` and
//! `status` agree, and printing to stdout.

use std::time::{Duration, UNIX_EPOCH};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{ClientRecord, Mark, QuorumHead, VoteKind};
use ostrakon_core::store::{Layout, RootSummary, SeatNumber};
use ostrakon_core::{Copies, FenceParam, LogEntry, SuperBlock};
use ostrakon_daemon::report::ballot;
use ostrakon_fence::published;
use ostrakon_linux_shim::untrusted::{printable, printable_lines};
use ostrakon_offline::first_layout::FenceRecord;
use ostrakon_offline::seats::SeatOwner;
use serde_json::{Value, json};

/// A position in the election order: a term, and a node's random ID (rid).
pub(super) fn mark(mark: Mark) -> Value {
    json!({ "term": mark.term.0, "rid": format!("{:016x}", mark.rid) })
}

pub(super) fn fence_param_text(param: &FenceParam) -> String {
    printable(published(param))
}

/// A superblock without the secret volume key.
pub(super) fn superblock(state: &SuperBlock) -> Value {
    let geometry = &state.geometry;
    json!({
        "volume": state.volume.to_string(),
        "seq": state.seq,
        "quorum_count": state.quorum_count,
        "silent_up_to": mark(state.silent_up_to),
        "server": state.server.map(ballot),
        "server_addr": state.server_addr.map(|addr| addr.to_string()),
        "unmount_barrier": state.unmount_barrier,
        "geometry": {
            "region": geometry.region.0,
            "doorbell": geometry.doorbell.0,
            "clients": geometry.clients.0,
            "clients_blocks": geometry.clients_blocks,
            "clients_max": geometry.clients_max,
            "reserved": geometry.reserved.0,
            "reserved_blocks": geometry.reserved_blocks,
        },
    })
}

/// How the two copies of the superblock compare.
pub(super) const fn copies(copies: Copies) -> &'static str {
    match copies {
        Copies::Equal => "equal",
        Copies::Newer(0) => "first newer",
        Copies::Newer(_) => "second newer",
        Copies::Only(0) => "only first valid",
        Copies::Only(_) => "only second valid",
    }
}

pub(super) fn client(record: &ClientRecord) -> Value {
    json!({
        "rid": record.rid.to_string(),
        "voter": record.voter,
        "evicted": record.evicted,
        "barrier": record.barrier,
        "host": record.host.to_string(),
        "boot": record.boot.to_string(),
        "addr": record.addr.map(|addr| addr.to_string()),
        "fingerprint": record.fingerprint.to_string(),
    })
}

pub(super) fn log_entry(entry: &LogEntry) -> Value {
    json!({
        "term": entry.ballot.term.0,
        "rid": entry.ballot.rid.to_string(),
        "host": entry.host.to_string(),
        "boot": entry.boot.to_string(),
        "addr": entry.addr.to_string(),
        "quiet_ms": entry.quiet_ms,
        "fenced": entry.fence_confirmed,
        "fence_param": fence_param_text(&entry.fence_param),
    })
}

pub(super) fn fence_record(record: &FenceRecord) -> Value {
    /// The end of the year 9999. RFC 3339 has no later time.
    const UNIX_S_MAX: u64 = 253_402_300_799;
    let at = (1..=UNIX_S_MAX)
        .contains(&record.unix_s)
        .then(|| UNIX_EPOCH + Duration::from_secs(record.unix_s));
    json!({
        "seq": record.seq,
        "at": at.map(|at| humantime::format_rfc3339_seconds(at).to_string()),
        "victim": record.victim.to_string(),
        "term": (record.term.0 > 0).then_some(record.term.0),
        "host": format!("{:016x}", record.host),
        "addr": record.addr.map(|addr| addr.to_string()),
        "by": ballot(record.by),
        "why": record.why,
        "how": record.how,
        "method": printable(&record.method),
        "result": record.result,
        "attempts": record.attempts,
        "others": record.others,
    })
}

pub(super) const fn vote_kind(kind: VoteKind) -> &'static str {
    match kind {
        VoteKind::Vote => "vote",
        VoteKind::Ask => "ask",
        VoteKind::Yes => "yes",
        VoteKind::Leader => "leader",
    }
}

/// A voter's block in the quorum region, without its election log.
pub(super) fn quorum_head(head: &QuorumHead) -> Value {
    json!({
        "rid": head.writer.to_string(),
        "host": head.host.to_string(),
        "boot": head.boot.to_string(),
        "write_nr": head.write_nr.0,
        "term": head.term.0,
        "kind": vote_kind(head.kind),
        "vote_for": head.vote_for.map(|rid| rid.to_string()),
        "own": head.own.map(ballot),
        "void_term": head.void_term.0,
        "won": head.won,
        "sealed": head.sealed,
        "unreachable": head.unreachable,
        "round": head.round,
        "answer": head.answer.map(|answer| json!({
            "voters": answer.voters,
            "interval_us": answer.interval.0,
        })),
        "cycle_us": head.cycle.0,
    })
}

/// Prints one line on stdout, with all control characters escaped.
pub(super) fn print_line(line: &str) -> super::Exit {
    print_raw(&printable(line))
}

/// Like [`print_line`], but keeps line breaks. The caller escapes those within a path or an argument.
pub(super) fn print_text(text: &str) -> super::Exit {
    print_raw(&printable_lines(text.split('\n')))
}

/// Like [`print_text`], but redraws the terminal. Clearing only what follows the text avoids flicker.
pub(super) fn redraw_screen(text: &str) -> super::Exit {
    // `ESC [H` moves the cursor home, `ESC [K` erases the rest of a line, and `ESC [J` all below it.
    let lines = printable_lines(text.split('\n')).replace('\n', "\x1b[K\n");
    print_raw(&format!("\x1b[H{lines}\x1b[K\x1b[J"))
}

/// A broken pipe is not an error.
fn print_raw(text: &str) -> super::Exit {
    use std::io::Write;
    match writeln!(std::io::stdout().lock(), "{text}") {
        Ok(()) => super::Exit::Done,
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => super::Exit::Done,
        Err(error) => super::Exit::Failed.because(format_args!("cannot write to standard output: {error}")),
    }
}

/// The owner of a seat (leader slot). `holder` is for people, and `addr` for programs.
pub(super) fn seat(seat: SeatNumber, owners: [SeatOwner; 2]) -> Value {
    let owner = owners[seat.index() as usize];
    let addr = match owner {
        SeatOwner::Host(holder) => Some(holder.addr.to_string()),
        SeatOwner::Nobody | SeatOwner::Unsettled => None,
    };
    json!({ "seat": seat.index() + 1, "holder": owner.to_string(), "addr": addr })
}

/// A store's label, which records its format version and limits.
pub(super) fn store_label(layout: &Layout) -> Value {
    json!({
        "version": layout.version(),
        "size_bytes": layout.blocks() * BLOCK_BYTES as u64,
        "used_bytes_max": layout.capacity_bytes(),
        "request_bytes_max": layout.request_bytes(),
        "key_bytes_max": layout.key_bytes(),
        "txn_ops_max": layout.list_length(),
    })
}

/// A store's checkpoint record. `generation` is the epoch of the leader that wrote it.
pub(super) fn store_root(root: &RootSummary) -> Value {
    json!({
        "generation": root.generation,
        "seq": root.seq,
        "revision": root.revision,
        "used_bytes": root.used_bytes,
        "mirror": root.has_mirror,
    })
}

/// Whether the reader of stdout is gone.
pub(super) fn reader_is_gone() -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec};
    let stdout = std::io::stdout();
    let mut fds = [PollFd::new(&stdout, PollFlags::OUT)];
    // With a zero timeout this does not block. A pipe without a reader reports `ERR`.
    let polled = rustix::event::poll(&mut fds, Some(&Timespec::default()));
    polled.is_ok() && fds[0].revents().contains(PollFlags::ERR)
}
