//! Formats the events that the `Board` receives from core: as sentences for the log, and as
//! machine-readable lines for the control line.

use core::fmt::{self, Display};

use ostrakon_core::platform::event::Event;

use crate::control::Control;
use crate::log::{Debug, info, warning};

/// Displays each field with a leading space.
struct Fields<'a>(&'a [&'a dyn Display]);

impl Display for Fields<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|field| write!(f, " {field}"))
    }
}

/// Reports an event. The log gets a sentence. The control line gets `event NAME` and the event's fields:
/// mostly an election term and a node ID (rid), or an address.
pub(super) fn report_event(event: &Event, control: &mut Control) {
    macro_rules! tell {
        ($name:ident($($field:expr),*), $sentence:literal) => {{
            let fields: &[&dyn Display] = &[$(&$field),*];
            control.write_line(format_args!("event {}{}", stringify!($name), Fields(fields)));
            info!($sentence $(, $field)*);
        }};
    }
    match event {
        Event::Started => tell!(started(), "mounts the disk"),
        Event::Connected { server, addr } => {
            let at: &dyn Display = addr.as_ref().map_or(&"itself", |addr| addr);
            tell!(
                connected(server.term, server.rid, at),
                "is connected to server {}.{} ({})"
            );
        }
        Event::Disconnected { server } => {
            tell!(disconnected(server.term, server.rid), "has lost server {}.{}")
        }
        Event::PlainClient => tell!(plain_client(), "is a plain client: there are enough voters"),
        Event::VoterAfterAll => tell!(voter(), "is a voter now: a place was free"),
        Event::Asking { votes, needed } => tell!(
            asking(votes, needed),
            "reaches no server, and has {} of {} votes to replace it"
        ),
        Event::Elected(ballot) => tell!(elected(ballot.term), "has won the votes for term {}"),
        Event::Sealed(ballot) => tell!(sealed(ballot.term), "is on the disk as the winner of term {}"),
        Event::GaveUp { ballot, why } => tell!(
            gave_up(ballot.term, Debug(why)),
            "gives up its candidacy for term {}: {}"
        ),
        Event::Fencing { victim, attempt } => tell!(
            fencing(victim.term, victim.rid, attempt),
            "asks for the fence of {}.{}, attempt {}"
        ),
        Event::Silenced { victim, how } => tell!(
            silenced(victim.term, victim.rid, Debug(how)),
            "knows that {}.{} writes no more: {}"
        ),
        Event::FenceFailed { victim, attempt } => tell!(
            fence_failed(victim.term, victim.rid, attempt),
            "could not fence {}.{} in attempt {}"
        ),
        Event::Serving { ballot, addr } => tell!(
            serving(ballot.term, addr),
            "serves as the leader of term {} at {}"
        ),
        Event::Recovered { clients } => {
            tell!(recovered(clients), "waits for no earlier client; {} are mounted")
        }
        Event::Superseded { ballot, by } => tell!(
            superseded(ballot.term, by.term, by.rid),
            "was the leader of term {}, and is replaced by {}.{}"
        ),
        Event::StoppedServing { ballot, clean } => tell!(
            stopped_serving(ballot.term, clean),
            "serves term {} no more; the stop is on the disk: {}"
        ),
        Event::ClientEvicted(rid) => tell!(client_evicted(rid), "evicts {}, which was fenced or is missing"),
        Event::Evicted => tell!(evicted(), "was evicted while it did not answer"),
        Event::Unmounting => tell!(unmounting(), "begins to leave"),
        Event::WaitingForQuorum { votes, needed } => tell!(
            waiting_for_quorum(votes, needed),
            "needs a server to leave, and has {} of {} votes"
        ),
        Event::Unmounted(how) => tell!(unmounted(Debug(how)), "has left: {}"),
        Event::Fault(fault) => {
            warning!("fault: {}", Debug(fault));
            control.write_line(format_args!("event error {fault:?}"));
        }
        // Other events are only logged, in their debug form.
        other => info!("{}", Debug(other)),
    }
}
