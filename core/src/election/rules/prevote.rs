//! Decides whether a *pre-candidate*, a voter in its pre-vote, may raise the term and become a candidate.
//!
//! It needs a quorum of supporters. To depose a leader that answers the doorbell, it also needs more
//! voters than that leader has, so a minority cannot disrupt a working cluster.

use crate::format::Answer;

/// What a pre-candidate has seen of the leader that the superblock names.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum LeaderSeen {
    /// The superblock names no live leader.
    None,
    /// The leader has answered since the bell was rung.
    Answers(Answer),
    /// The leader has not answered yet.
    MayAnswer,
    /// The leader has not answered for so long that it is presumed dead.
    Dead,
}

/// A pre-candidate's next step.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Verdict {
    /// Becomes a candidate.
    Stand,
    /// Continues the pre-vote.
    GoOnAsking,
    /// Backs off, because the leader answers and the pre-candidate has too few voters.
    Outvoted,
}

/// Evaluates a pre-vote. `votes` includes the pre-candidate's own.
///
/// `likely` is the number of voters that it expects to keep as leader. It deposes a live leader only if
/// this exceeds the leader's count.
pub(crate) const fn judge(votes: u16, likely: u16, quorum_count: u16, leader: LeaderSeen) -> Verdict {
    match leader {
        LeaderSeen::MayAnswer => Verdict::GoOnAsking,
        LeaderSeen::Answers(answer) if votes >= quorum_count && likely > answer.voters => Verdict::Stand,
        LeaderSeen::Answers(_) => Verdict::Outvoted,
        LeaderSeen::None | LeaderSeen::Dead if votes >= quorum_count => Verdict::Stand,
        LeaderSeen::None | LeaderSeen::Dead => Verdict::GoOnAsking,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::time::Duration;

    fn answers(voters: u16) -> LeaderSeen {
        LeaderSeen::Answers(Answer {
            voters,
            interval: Duration::ZERO,
        })
    }

    #[test]
    fn prevote_verdict_depends_on_votes_and_leader_state() {
        use Verdict::{GoOnAsking, Outvoted, Stand};
        for (votes, likely, quorum, leader, verdict) in [
            (1, 1, 2, LeaderSeen::None, GoOnAsking),
            (2, 1, 2, LeaderSeen::None, Stand),
            (2, 2, 2, LeaderSeen::MayAnswer, GoOnAsking),
            (2, 1, 2, LeaderSeen::Dead, Stand),
            (1, 1, 2, LeaderSeen::Dead, GoOnAsking),
            // Two controllers with a severed link, quorum 1: the leader stays.
            (1, 1, 1, answers(1), Outvoted),
            // A leader cut off from the majority steps down.
            (2, 2, 2, answers(1), Stand),
            (2, 2, 2, answers(2), Outvoted),
            (2, 2, 3, answers(1), Outvoted),
            // The requester was also isolated when it last led.
            (2, 1, 2, answers(1), Outvoted),
        ] {
            assert_eq!(
                judge(votes, likely, quorum, leader),
                verdict,
                "{votes} of {quorum}, {leader:?}"
            );
        }
    }
}
