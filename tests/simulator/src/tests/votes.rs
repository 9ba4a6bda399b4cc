//! Tests of two writes to the region that contradict each other.

use ostrakon_core::Term;
use ostrakon_core::format::{QuorumHead, VoteKind, WriteNr};

use super::stub::{ballot, expect_violation, world, write_head};
use crate::world::World;

/// The first voter makes one write, and then another.
fn says(first: impl FnOnce(&mut QuorumHead), second: impl FnOnce(&mut QuorumHead)) -> World {
    let mut world = world(1);
    write_head(&mut world, 0, 0, first);
    assert_eq!(world.failure, None);
    write_head(&mut world, 0, 1, second);
    world
}

#[test]
fn detects_double_vote_in_one_term() {
    let rids = [1, 2].map(|proc| world(1).procs[proc].rid);
    let votes = |nth: usize| move |head: &mut QuorumHead| head.vote_for = Some(rids[nth]);
    expect_violation(&says(votes(0), votes(1)), "votes twice");
    assert_eq!(says(votes(0), votes(0)).failure, None);
    let later = |head: &mut QuorumHead| (head.term, head.vote_for) = (Term(2), Some(rids[1]));
    assert_eq!(says(votes(0), later).failure, None);
    // Support for a pre-vote is not a vote, and does not replace an earlier one.
    let supports = |head: &mut QuorumHead| (head.kind, head.vote_for) = (VoteKind::Yes, Some(rids[1]));
    let mut world = says(votes(0), supports);
    assert_eq!(world.failure, None);
    write_head(&mut world, 0, 2, votes(1));
    expect_violation(&world, "votes twice");
}

#[test]
fn detects_term_regression() {
    let in_term = |term| move |head: &mut QuorumHead| head.term = Term(term);
    expect_violation(&says(in_term(3), in_term(2)), "earlier term");
}

#[test]
fn detects_write_number_reuse() {
    let number = |nr| move |head: &mut QuorumHead| head.write_nr = WriteNr(nr);
    for again in [7, 6] {
        expect_violation(&says(number(7), number(again)), "one number");
    }
}

#[test]
fn detects_invalid_ballot_transitions() {
    let own = ballot(&world(1), 2, 0);
    let names = move |head: &mut QuorumHead| (head.term, head.own) = (Term(2), Some(own));
    let voids = |head: &mut QuorumHead| (head.term, head.void_term) = (Term(2), Term(2));
    expect_violation(
        &says(names, |head| head.term = Term(2)),
        "neither void nor covered",
    );
    assert_eq!(says(names, voids).failure, None);
    expect_violation(
        &says(voids, |head| (head.term, head.void_term) = (Term(2), Term(1))),
        "takes a void back",
    );
    expect_violation(&says(voids, names), "names a ballot that is void");
}
