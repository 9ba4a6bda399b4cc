//! Formats the events that the `Board` receives from core: as sentences for the log, and as
//! machine-readable lines for the control line.

use core::fmt::{self, Display};

use ostrakon_core::Event;

use crate::control::Control;
use crate::log::{Debug, info, warning};

/// Displays each field with a leading space.
struct Fields<'a>(&'a [&'a dyn Display]);

impl Display for Fields<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for field in self.0 {
            write!(f, " {field}")?;
        }
        Ok(())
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
        Event::Started => tell!(started(), "joins the cluster"),
        Event::Connected { server, addr } => {
            let at: &dyn Display = addr.as_ref().map_or(&"itself", |addr| addr);
            tell!(
                connected(server.term, server.rid, at),
                "is connected to leader {}.{} ({})"
            );
        }
        Event::Disconnected { server } => {
            tell!(disconnected(server.term, server.rid), "has lost leader {}.{}")
        }
        Event::PlainClient => tell!(plain_client(), "is a plain client: there are enough voters"),
        Event::VoterAfterAll => tell!(voter(), "is now a voter"),
        Event::Asking { votes, needed } => tell!(
            asking(votes, needed),
            "cannot reach a leader; votes: {}, needed: {}"
        ),
        Event::Elected(ballot) => tell!(elected(ballot.term), "is elected for term {}"),
        Event::Sealed(ballot) => tell!(sealed(ballot.term), "has recorded term {} on disk"),
        Event::GaveUp { ballot, why } => tell!(
            gave_up(ballot.term, Debug(why)),
            "gives up its candidacy for term {}: {}"
        ),
        Event::Fencing { victim, attempt } => tell!(
            fencing(victim.term, victim.rid, attempt),
            "is fencing {}.{}, attempt {}"
        ),
        Event::Silenced { victim, how } => tell!(
            silenced(victim.term, victim.rid, Debug(how)),
            "knows that {}.{} can no longer write: {}"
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
            tell!(recovered(clients), "has finished recovery with {} clients")
        }
        Event::Superseded { ballot, by } => tell!(
            superseded(ballot.term, by.term, by.rid),
            "was the leader of term {}, and is replaced by {}.{}"
        ),
        Event::StoppedServing { ballot, clean } => tell!(
            stopped_serving(ballot.term, clean),
            "stops serving term {}; clean stop: {}"
        ),
        Event::ClientEvicted(rid) => tell!(client_evicted(rid), "evicts {}, which was fenced or is missing"),
        Event::Evicted => tell!(evicted(), "was evicted while unresponsive"),
        Event::Unmounting => tell!(unmounting(), "is shutting down"),
        Event::WaitingForQuorum { votes, needed } => tell!(
            waiting_for_quorum(votes, needed),
            "needs a leader to shut down, and has {} of {} votes"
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
