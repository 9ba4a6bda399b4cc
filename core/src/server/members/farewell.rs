//! Decides when the server may grant a *farewell*, a client's request to leave.
//!
//! The remaining clients must keep a quorum of voters. `departures.rs` supplies the counts, and acts.

/// Counts of mounted and of leaving clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct MemberCounts {
    /// All clients, including those that are disconnected or being admitted, but not evicted ones.
    pub(crate) mounted: u32,
    /// Mounted clients that said farewell.
    pub(crate) leaving: u32,
    /// Connected voters that did not say farewell.
    pub(crate) voters_staying: u32,
    /// Connected voters, whether they said farewell or not.
    pub(crate) voters_connected: u32,
    /// The number of votes that elect a leader.
    pub(crate) quorum_count: u16,
}

/// The kind of client that wants to leave.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ClientKind {
    /// A client that does not vote.
    Plain,
    Voter,
    Evicted,
}

/// What to do with a farewell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    /// Delete the record, then acknowledge.
    Now,
    /// Release one voter, and then evaluate the others again.
    One,
    /// Invalidate all records at once by raising the superblock's unmount barrier, then acknowledge.
    Barrier,
    /// Wait for something to change.
    Hold,
}

/// A voter stays while the remaining clients need it to elect a server. A voter still votes while
/// its farewell waits. So if there are more voters than a quorum, one can always go.
pub(crate) const fn decide(counts: &MemberCounts, kind: ClientKind) -> Decision {
    match kind {
        ClientKind::Plain | ClientKind::Evicted => Decision::Now,
        ClientKind::Voter if counts.voters_staying >= counts.quorum_count as u32 => Decision::Now,
        ClientKind::Voter if counts.leaving == counts.mounted => Decision::Barrier,
        ClientKind::Voter if counts.voters_connected > counts.quorum_count as u32 => Decision::One,
        ClientKind::Voter => Decision::Hold,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_needed_for_quorum_unmount_last() {
        use ClientKind::{Evicted, Plain, Voter};
        use Decision::{Barrier, Hold, Now, One};
        // who, quorum, voters staying, voters there, mounted, leaving (of these) => decision
        let table = [
            // A quorum stays behind.
            (Voter, 2, 2, 3, 3, 1, Now),
            (Voter, 2, 5, 7, 9, 2, Now),
            (Voter, 1, 1, 2, 2, 1, Now),
            // The quorum would break, and somebody stays.
            (Voter, 2, 1, 2, 2, 1, Hold),
            (Voter, 2, 1, 2, 3, 2, Hold),
            // Of those that leave, one is not needed.
            (Voter, 2, 1, 3, 3, 2, One),
            (Voter, 2, 0, 3, 4, 3, One),
            // Every voter leaves, but a plain client has not said so.
            (Voter, 2, 0, 2, 3, 2, Hold),
            (Voter, 1, 0, 1, 2, 1, Hold),
            // Everybody leaves: the last quorum, or what is left of it.
            (Voter, 2, 0, 2, 2, 2, Barrier),
            (Voter, 2, 0, 5, 5, 5, Barrier),
            (Voter, 3, 0, 1, 1, 1, Barrier),
            (Voter, 1, 0, 1, 1, 1, Barrier),
            // Nobody needs them.
            (Plain, 2, 0, 0, 3, 1, Now),
            (Plain, 2, 0, 0, 1, 1, Now),
            (Evicted, 2, 0, 0, 3, 0, Now),
        ];
        for (who, quorum_count, voters_staying, voters_connected, mounted, leaving, expected) in table {
            let census = MemberCounts {
                mounted,
                leaving,
                voters_staying,
                voters_connected,
                quorum_count,
            };
            assert_eq!(decide(&census, who), expected, "{who:?} with {census:?}");
        }
    }
}
