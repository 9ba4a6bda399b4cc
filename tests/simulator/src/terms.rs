//! Counts how orderly the leaders of a volume with seats follow each other. Their terms may repeat (F8), so
//! these figures are compared between versions instead of being checked in each run.

use std::ops::AddAssign;

use ostrakon_core::{Ballot, Event, Term};

/// The elections of some runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TermCounts {
    /// Ballots that won the votes.
    pub elected: u64,
    /// Ballots that served.
    pub served: u64,
    /// Those of them that were elected before the previous one began to serve.
    pub double_claims: u64,
    /// Those that served in the highest term so far.
    pub repeated: u64,
    /// Those that served in a lower term.
    pub fallen: u64,
}

impl AddAssign for TermCounts {
    fn add_assign(&mut self, other: Self) {
        self.elected += other.elected;
        self.served += other.served;
        self.double_claims += other.double_claims;
        self.repeated += other.repeated;
        self.fallen += other.fallen;
    }
}

/// Follows the events of all nodes of one run.
#[derive(Default, Debug)]
pub struct TermWatch {
    /// The ballots that were elected since a leader last began to serve.
    elected: Vec<Ballot>,
    highest: Term,
}

impl TermWatch {
    /// Adds an event to `counts`.
    pub fn observe(&mut self, event: &Event, counts: &mut TermCounts) {
        match *event {
            Event::Elected(ballot) => {
                counts.elected += 1;
                self.elected.push(ballot);
            }
            Event::Serving { ballot, .. } => {
                counts.served += 1;
                counts.double_claims += u64::from(!self.elected.contains(&ballot));
                counts.repeated += u64::from(ballot.term == self.highest);
                counts.fallen += u64::from(ballot.term < self.highest);
                self.highest = self.highest.max(ballot.term);
                self.elected.clear();
            }
            _ => {}
        }
    }
}
