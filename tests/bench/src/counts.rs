//! `cargo xtask counts`: counts the instructions of small, frequent operations of core. Unlike
//! times, the counts do not depend on the load of the machine.

#![forbid(unsafe_code)]

use std::fmt::Write;
use std::hint::black_box;
use std::process::{Command, ExitCode};

use ostrakon_boards::{Pair, Role, Setup};
use ostrakon_core::bounds::{BLOCK_BYTES, REGION_BLOCKS};
use ostrakon_core::election::Election;
use ostrakon_core::format::{
    CLIENTS_PER_BLOCK, ClientRecord, QuorumHead, SUPER_COPIES, VoteKind, WriteNr, encode_quorum,
    encode_table_block,
};
use ostrakon_core::platform::checksum::{Checksum, portable};
use ostrakon_core::superblock::SuperStore;
use ostrakon_core::{
    Ballot, BlockNo, BootId, Config, DiskOutcome, DiskRequest, Duration, FenceParam, Geometry, HostId,
    Instant, LogEntry, Rid, SuperBlock, Term, VolumeId, VolumeKey, VoterConfig,
};
use ostrakon_harness::failure::{During, Failure, Result, ensure, exit};
use ostrakon_harness::processes::is_installed;

const HELP: &str = "\
cargo xtask counts [--write | --check]

Counts the instructions of collects, checksums and encoders with callgrind, and prints them. Needs
valgrind (Debian: apt-get install valgrind).

  --write  writes the counts to docs/benchmarks.md
  --check  fails if a count is more than a tenth above docs/benchmarks.md
";

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/benchmarks.md");

/// The header of our table in that page. An empty line ends the table.
const HEAD: &str = "| what | instructions |\n|---|--:|\n";

const VOLUME: VolumeId = VolumeId([7; 16]);
const AT: BlockNo = BlockNo(70);

/// An operation. Its argument is the function whose instructions are counted.
type Task = (&'static str, fn(fn(&mut dyn FnMut())));

const TASKS: [Task; 8] = [
    ("checksum of a block", |measured| checksums(measured, 1)),
    ("checksum of 64 blocks", |measured| {
        checksums(measured, REGION_BLOCKS);
    }),
    ("collect and merge of 64 blocks", |measured| {
        collect(measured, 3, portable, REGION_BLOCKS as u32);
    }),
    ("the same, full logs", |measured| {
        collect(measured, 36, portable, REGION_BLOCKS as u32);
    }),
    // Without checksums, which the others measure.
    (
        "election: last block of a collect, and the decision",
        |measured| collect(measured, 3, |_| 0, 1),
    ),
    ("quorum block: encode", |measured| {
        let log = [1, 2, 3].map(entry);
        let mut block = [0; BLOCK_BYTES];
        measured(&mut || encode_quorum(&head(1, 1), &log, AT, VOLUME, portable, black_box(&mut block)));
    }),
    ("client table block: encode", |measured| {
        let records = (1..=CLIENTS_PER_BLOCK as u64).map(|number| Some(record(number)));
        let mut block = [0; BLOCK_BYTES];
        measured(&mut || encode_table_block(5, records.clone(), AT, VOLUME, portable, black_box(&mut block)));
    }),
    ("takeover of an elector, 32 KiB buffer", |measured| {
        let setup = Setup {
            has_portable_checksums: true,
            ..Setup::new(Role::Electors, None, 32)
        };
        let mut pair = Pair::settled(setup, 0);
        measured(&mut || _ = black_box(pair.fail_over()));
    }),
];

fn main() -> ExitCode {
    let argument = std::env::args().nth(1);
    exit(match argument.as_deref() {
        Some("--help" | "-h") => {
            print!("{HELP}");
            Ok(())
        }
        None | Some("--write" | "--check") => count_all(argument.as_deref()),
        Some(name) => match TASKS.iter().find(|(task, _)| *task == name) {
            Some((_, task)) => {
                // The first run fills tables, so it is not counted.
                task(|run| run());
                task(measured);
                Ok(())
            }
            None => Err(Failure::usage(format!("{name} is not an option\n\n{HELP}"))),
        },
    })
}

/// callgrind counts the instructions of this function only.
#[inline(never)]
fn measured(run: &mut dyn FnMut()) {
    run();
}

fn count_all(pending_read: Option<&str>) -> Result<()> {
    if !cfg!(target_arch = "x86_64") || !is_installed("valgrind") {
        println!(
            "SKIPPED instruction counts: they need x86_64 and valgrind (Debian: apt-get install valgrind)"
        );
        return Ok(());
    }
    let kept = std::fs::read_to_string(FILE).during("reading docs/benchmarks.md")?;
    let (above, (rows, below)) = kept
        .split_once(HEAD)
        .and_then(|(above, rest)| Some((above, rest.split_once("\n\n")?)))
        .ok_or_else(|| Failure::new("docs/benchmarks.md has no table of instructions"))?;
    let mut table = String::new();
    let mut errors = String::new();
    for (name, _) in TASKS {
        let count = count(name)?;
        let _ = writeln!(table, "| {name} | {count} |");
        let before = rows.lines().find_map(|row| {
            row.strip_prefix(&format!("| {name} | "))?
                .trim_end_matches(" |")
                .parse::<u64>()
                .ok()
        });
        // A few more instructions of a short operation do not matter.
        if before.is_none_or(|before| count > before.max(100) * 11 / 10) {
            let _ = writeln!(
                errors,
                "{name}: {count} instructions, {before:?} in docs/benchmarks.md"
            );
        }
    }
    print!("{table}");
    if pending_read == Some("--write") {
        return std::fs::write(FILE, format!("{above}{HEAD}{table}\n{below}"))
            .during("writing docs/benchmarks.md");
    }
    ensure(pending_read.is_none() || errors.is_empty(), || {
        format!("{errors}To accept this, run cargo xtask counts --write")
    })
}

fn count(name: &str) -> Result<u64> {
    let program = std::env::current_exe().during("locating this program")?;
    let mut command = Command::new("valgrind");
    command
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .args(["--toggle-collect=*measured*", "--collect-atstart=no"])
        .arg(program)
        .arg(name);
    let output = command.output().during("running valgrind")?;
    let text = String::from_utf8_lossy(&output.stderr);
    let total = text
        .lines()
        .find_map(|line| line.split_once("Collected : ")?.1.trim().parse().ok());
    total
        .filter(|&total| total > 0)
        .ok_or_else(|| Failure::new(format!("callgrind counted nothing:\n{text}")))
}

fn checksums(measured: fn(&mut dyn FnMut()), blocks: usize) {
    let bytes: Vec<u8> = (0..blocks * BLOCK_BYTES).map(|n| (n * 7) as u8).collect();
    measured(&mut || {
        black_box(portable(black_box(&bytes)));
    });
}

/// A voter that is alone and has no quorum reads the region, where every log has this many leaders.
/// Counts the last part of its second collect: the checks, the merge and the decision.
fn collect(measured: fn(&mut dyn FnMut()), leaders: u64, checksum: Checksum, transfer_blocks: u32) {
    let geometry = Geometry::plan(4096, 64).expect("4096 blocks are enough for 64 clients");
    let mut volume = vec![0; 4096 * BLOCK_BYTES];
    let bytes = |first: BlockNo, count: u32| {
        let from = first.0 as usize * BLOCK_BYTES;
        from..from + count as usize * BLOCK_BYTES
    };
    for at in SUPER_COPIES {
        let state = SuperBlock::of_new_volume(VOLUME, VolumeKey([1; 32]), 2, geometry);
        state.encode(at, checksum, &mut volume[bytes(at, 1)]);
    }
    let log: Vec<LogEntry> = (1..=leaders).map(entry).collect();
    for index in 0..REGION_BLOCKS as u64 {
        let at = BlockNo(geometry.region.0 + index);
        encode_quorum(
            &head(1 + index % 16, index),
            &log,
            at,
            VOLUME,
            checksum,
            &mut volume[bytes(at, 1)],
        );
    }
    let voter = VoterConfig::fencing(([10, 0, 1, 244], 4790).into(), FenceParam::default());
    let config = Config {
        host: HostId(500),
        boot: BootId([5; 16]),
        voter: Some(voter),
        checksum,
        transfer_blocks,
        ..Config::client(rid(500))
    };
    let mut now = Instant(1_000_000);
    let mut collects = 0;
    let mut election = Election::new(&config, voter, 1);
    let mut supers = SuperStore::empty();
    election.set_wanted(now, true, None);
    election.set_admitted(true);
    let mut buffer = vec![0; REGION_BLOCKS * BLOCK_BYTES];
    while collects < 2 {
        now += Duration(1_000);
        election.poll(now);
        while election.poll_event().is_some() {}
        while let Some(request) = election.poll_disk(now, &mut supers, &mut buffer) {
            match request {
                DiskRequest::Read { id, first, count, .. } => {
                    let read = &volume[bytes(first, count)];
                    let mut answer = || election.handle_disk(now, &mut supers, id, DiskOutcome::Read(read));
                    let is_last = first.0 + u64::from(count) == geometry.region.0 + REGION_BLOCKS as u64;
                    collects += u32::from(is_last);
                    if is_last && collects == 2 {
                        measured(&mut answer);
                    } else {
                        answer();
                    }
                }
                DiskRequest::Write { id, first, count, .. } => {
                    volume[bytes(first, count)].copy_from_slice(&buffer[..count as usize * BLOCK_BYTES]);
                    election.handle_disk(now, &mut supers, id, DiskOutcome::Done);
                }
                DiskRequest::Flush { id, .. } => {
                    election.handle_disk(now, &mut supers, id, DiskOutcome::Done);
                }
            }
        }
    }
}

fn rid(number: u64) -> Rid {
    Rid::new(number).expect("a rid is not 0")
}

/// A log entry of some leader.
fn entry(number: u64) -> LogEntry {
    LogEntry {
        ballot: Ballot {
            term: Term(number),
            rid: rid(1000 + number),
        },
        host: HostId(number),
        boot: BootId([1; 16]),
        addr: ([10, 0, 0, 1], 4790).into(),
        quiet_ms: 7000,
        fence_confirmed: false,
        fence_param: FenceParam::default(),
    }
}

/// The head of a region block of some voter.
fn head(writer: u64, write_nr: u64) -> QuorumHead {
    QuorumHead {
        writer: rid(writer),
        host: HostId(writer),
        boot: BootId([1; 16]),
        write_nr: WriteNr(write_nr),
        term: Term(3),
        kind: VoteKind::Vote,
        vote_for: None,
        own: None,
        void_term: Term(0),
        won: false,
        sealed: false,
        unreachable: false,
        doublings: 0,
        round: 0,
        answer: None,
        cycle: Duration::from_millis(3),
    }
}

fn record(number: u64) -> ClientRecord {
    ClientRecord {
        rid: rid(number),
        barrier: 1,
        voter: true,
        evicted: false,
        host: HostId(1),
        boot: BootId([1; 16]),
        addr: Some(([10, 0, 0, 1], 4790).into()),
        fingerprint: Default::default(),
    }
}
