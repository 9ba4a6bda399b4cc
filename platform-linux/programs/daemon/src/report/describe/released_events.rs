//! Checks the names and fields of events, also of those that only a rare fault causes. Each `event` line of
//! `tests/released/interface.txt` is a *fact* that programs rely on.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ostrakon_core::format::hello::Offer;
use ostrakon_core::format::wire::{RequestId, Status};
use ostrakon_core::{
    Ballot, BlockNo, DiskError, DiskRequest, Duration, Event, Fault, GaveUp, IoId, Rid, Silenced, SuperError,
    Term, Unmounted, VolumeId, store,
};
use ostrakon_fence::coverage::Silencing;
use ostrakon_fence::{FenceReport, How};
use ostrakon_harness::promises;
use ostrakon_host::{HookReport, HostEvent, Notice, Occasion, Wait, Waiting};
use ostrakon_supervisor::{Condition, End, Ending, Limit, RunnerEvent};
use serde_json::Value;

use super::Narrator;

const KINDS: [&str; 1] = ["event"];

const RID: Rid = Rid::new(7).unwrap();
const BALLOT: Ballot = Ballot {
    term: Term(3),
    rid: RID,
};
const BLOCK: BlockNo = BlockNo(70);
const TIME: Duration = Duration(1_000);
const ADDR: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 340);

/// Fields with enumerated values that programs match on.
const CHOICES: [&str; 6] = ["kind", "why", "how", "for", "hook", "limit"];

#[test]
fn released_events_keep_their_names_and_fields() {
    let today = facts();

    if promises::is_recording() {
        // Leaves out the path of each field that is also listed with its type.
        let has_type = |fact: &str| today.iter().any(|other| other.starts_with(&format!("{fact}: ")));
        let facts = today.iter().filter(|fact| !has_type(fact)).cloned();
        promises::record(&KINDS, facts, "").unwrap();
    }

    // A release may add facts, so only a recorded fact that no longer holds is a failure.
    let promised = promises::promised(&KINDS).unwrap();
    let lost = promised
        .into_iter()
        .filter(|fact| !today.contains(fact))
        .collect();
    if let Err(failure) = promises::judge(&KINDS, &lost) {
        panic!("{failure}");
    }
}

/// Adds the path of each field, with and without its type. Of a field that is null, only the path is known.
fn add_fields(facts: &mut BTreeSet<String>, path: &str, value: &Value) {
    facts.insert(path.trim_end().to_owned());

    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                add_fields(facts, &format!("{path}.{name}"), value);
            }
        }
        Value::Array(items) => {
            for item in items {
                add_fields(facts, &format!("{path}[]"), item);
            }
        }
        Value::Null => {}
        Value::Bool(_) => facts.extend([format!("{path}: bool")]),
        Value::Number(_) => facts.extend([format!("{path}: number")]),
        Value::String(_) => facts.extend([format!("{path}: string")]),
    }
}

fn facts() -> BTreeSet<String> {
    let mut facts = BTreeSet::new();
    let mut narrator = Narrator::new(RID, VolumeId([1; 16]), Some(ADDR));
    let of_core = of_election()
        .into_iter()
        .chain(of_mount())
        .chain(faults().into_iter().map(Event::Fault));
    let notices = of_host()
        .into_iter()
        .chain(of_program())
        .chain(of_store())
        .chain(waits());
    for event in of_core
        .map(HostEvent::Mount)
        .chain(notices.map(HostEvent::Notice))
    {
        let description = narrator.describe(&event);
        let line: Value = serde_json::from_str(&narrator.json_line(&description, 1)).unwrap();
        add_fields(&mut facts, &format!("event {} ", description.event), &line);
        for field in CHOICES {
            // A value with a space is free text, such as that of `words`, and not an enumerated value.
            if let Some(word) = line[field].as_str().filter(|word| !word.contains(' ')) {
                facts.insert(format!("event {} .{field} = {word}", description.event));
            }
        }
    }

    facts
}

fn of_election() -> Vec<Event> {
    let ballot = BALLOT;
    let victim = BALLOT;
    let attempt = 1;
    let mut events = vec![
        Event::Asking { votes: 1, needed: 2 },
        Event::Elected(ballot),
        Event::Sealed(ballot),
        Event::Fencing { victim, attempt },
        Event::FenceFailed { victim, attempt },
    ];
    let reasons = [
        GaveUp::TooFewVotes,
        GaveUp::Higher(ballot),
        GaveUp::Overtaken,
        GaveUp::FenceRefused(victim),
        GaveUp::CannotFence(victim),
        GaveUp::ServerReached,
        GaveUp::Unmounting,
        GaveUp::ServerFailed,
    ];
    events.extend(reasons.map(|why| Event::GaveUp { ballot, why }));
    let ways = [
        Silenced::Fenced,
        Silenced::FencedBefore,
        Silenced::Void,
        Silenced::Stopped,
        Silenced::LeaseRanOut,
    ];
    events.extend(ways.map(|how| Event::Silenced { victim, how }));
    events
}

fn of_mount() -> Vec<Event> {
    let ballot = BALLOT;
    let server = BALLOT;
    let mut events = vec![
        Event::Started,
        Event::Connected { server, addr: None },
        Event::Disconnected { server },
        Event::PlainClient,
        Event::VoterAfterAll,
        Event::Serving { ballot, addr: ADDR },
        Event::Recovered { clients: 1 },
        Event::Superseded { ballot, by: ballot },
        Event::StoppedServing { ballot, clean: true },
        Event::ClientEvicted(RID),
        Event::Evicted,
        Event::Unmounting,
        Event::WaitingForQuorum { votes: 1, needed: 2 },
        Event::Answered {
            id: RequestId(1),
            status: Status::Ok,
            length: 1,
        },
    ];
    let ends = [
        Unmounted::Farewell,
        Unmounted::Barrier,
        Unmounted::NeverMounted,
        Unmounted::LeftRecord,
        Unmounted::Forced,
        Unmounted::Evicted,
        Unmounted::Superseded,
        Unmounted::NotSteppedDown,
    ];
    events.extend(ends.map(Event::Unmounted));
    events
}

fn faults() -> Vec<Fault> {
    vec![
        Fault::Super(SuperError::Medium),
        Fault::Disk {
            first: BLOCK,
            write: true,
            error: DiskError::Failed,
        },
        Fault::DamagedBlock(BLOCK),
        Fault::AbsurdTerm(BLOCK),
        Fault::LogFull,
        Fault::LogAlmostFull,
        Fault::TooManyVoters { active: 16 },
        Fault::TableDamaged(BLOCK),
        Fault::TableTooLarge { volume: 2, memory: 1 },
        Fault::CannotListen(ADDR),
        Fault::Refused(Status::Ok),
        Fault::ServerSpeaks(Offer::OURS),
        Fault::PeerSpeaks(Offer::OURS),
        Fault::Impostor(RID),
        Fault::Unproven(ADDR),
        Fault::LeaseRanOut,
    ]
}

fn words() -> String {
    "some words".to_owned()
}

fn of_host() -> Vec<Notice> {
    let mut notices = vec![
        Notice::PageCache(words().into()),
        Notice::DeviceInUse(words()),
        Notice::VolatileCache(words()),
        Notice::NotInMap(words()),
        Notice::NotFenceable(words()),
        Notice::Fenceable,
        Notice::FenceSelfTest(Some(words())),
        Notice::Unregistered(words()),
        Notice::FenceForgotten(words()),
        Notice::CannotListen(words()),
        Notice::DiskError {
            request: DiskRequest::Read {
                id: IoId(1),
                first: BLOCK,
                count: 1,
                limit: TIME,
            },
            words: words(),
        },
        Notice::Silencing(Silencing {
            agent: false,
            kill: false,
            scsi: false,
            lease: true,
            watchdog: false,
        }),
        Notice::Fence(FenceReport {
            victim: BALLOT,
            how: Some(How::Operator),
            failures: vec![words()],
            was_skipped: false,
            covers_address: false,
        }),
        Notice::Settling(TIME),
        Notice::ServiceFailed(words()),
        Notice::Eligibility(None),
        Notice::Eligibility(Some(words())),
        Notice::Maintenance(true),
        Notice::HandOver(words()),
    ];
    let occasions = [Occasion::Elected, Occasion::Deposed, Occasion::Connected];
    notices.extend(occasions.map(|occasion| {
        Notice::Hook(HookReport {
            occasion,
            error: Some(words()),
        })
    }));
    notices
}

fn of_program() -> impl Iterator<Item = Notice> {
    let events = [
        RunnerEvent::Started(1, BALLOT),
        RunnerEvent::Condition(Condition::Launched),
        RunnerEvent::Condition(Condition::Healthy),
        RunnerEvent::Condition(Condition::Failed(words())),
        RunnerEvent::Stopping(BALLOT),
        RunnerEvent::Ended(Ending::Code(1)),
        RunnerEvent::Ended(Ending::Signal(9)),
        RunnerEvent::Lingering(words()),
        RunnerEvent::Unmounting(vec![words().into()]),
        RunnerEvent::Gone(End::Left(words())),
        RunnerEvent::Failed(words()),
        RunnerEvent::Limited(Limit::NoNamespaces),
        RunnerEvent::Limited(Limit::NoBlockDevices),
    ];
    events.into_iter().map(Notice::Program)
}

fn of_store() -> impl Iterator<Item = Notice> {
    let notices = [
        store::Notice::Recovered {
            generation: 1,
            revision: 1,
            records: 1,
        },
        store::Notice::NoLabel,
        store::Notice::Unreadable(BLOCK),
        store::Notice::Unwritable(BLOCK),
        store::Notice::HasMirror,
        store::Notice::Damaged(BLOCK),
        store::Notice::Stuck {
            block: BLOCK,
            revision: 1,
        },
        store::Notice::Superseded,
    ];
    notices.into_iter().map(|notice| Notice::Store(notice, TIME))
}

fn waits() -> impl Iterator<Item = Notice> {
    let waits = [
        Wait::Device(words()),
        Wait::SuperBlock,
        Wait::Fence {
            victim: BALLOT,
            attempts: 1,
        },
        Wait::Votes { votes: 1, needed: 2 },
        Wait::Server {
            server: BALLOT,
            addr: ADDR,
        },
        Wait::Voter,
        Wait::Others,
        Wait::Hook(Occasion::Elected),
    ];
    waits.into_iter().map(|wait| {
        Notice::Waiting(Waiting {
            wait,
            voter: true,
            leaving: false,
            time: TIME,
        })
    })
}
