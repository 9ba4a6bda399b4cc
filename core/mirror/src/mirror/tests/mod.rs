//! Shows that the mirror obeys each rule. The model shows why each rule is needed.

mod extent;
mod histories;
mod history_format;
mod lineage;
mod outages;
mod promotion;
mod refusal;
mod resync;
mod rig;
mod verification;

use alloc::vec::Vec;

use ostrakon_core::session::handshake::Entropy;
use ostrakon_core::{DiskRequest, IoId};

use self::rig::{Rig, WITNESS, test_block, version};
use crate::blocks::{LABELS, SLOTS};
use crate::message::{Body, Command, SessionRequest, UndoPolicy};
use crate::rules::Standing::{Alone, Behind, Paired};
use crate::rules::{Head, Invitation, PairId, Rule, Rules, Standing, WitnessId};
use crate::{Device, Message, Output};

const EPOCH: u64 = 5;
const PAIR: PairId = PairId::new(50).unwrap();
const OTHER_PAIR: PairId = PairId::new(60).unwrap();

const fn header(replica_state: Standing) -> Head {
    Head {
        standing: replica_state,
        epoch: EPOCH,
        pair: Some(PAIR),
        witness: Some(WITNESS),
    }
}

/// Two hosts that have read their devices, but are not connected.
fn disconnected(rules: Rules, headers: [Head; 2]) -> Rig {
    let mut rig = Rig::new(rules, headers);
    rig.settle();
    rig
}

/// Host 0 leads standalone, and has not yet invited its peer, which has an older block.
fn before_resync(rules: Rules) -> Rig {
    let mut rig = Rig::new(rules, [header(Alone), header(Behind)]);
    for (host, seq) in rig.hosts.iter_mut().zip([2, 1]) {
        host.replica.durable.insert(test_block(), version(seq));
    }
    rig.link();
    let read = rig.elect(0, 1);
    assert!(rig.succeeds(0, read));
    rig
}

fn resync(mut rig: Rig) -> Rig {
    rig.notify_recovered(0);
    rig.settle();
    assert_eq!(rig.replica_states(), [Paired; 2]);
    rig
}

/// Host 0 leads both replicas.
fn paired(rules: Rules) -> Rig {
    resync(before_resync(rules))
}

fn leads(mut rig: Rig, host: usize) -> bool {
    let read = rig.elect(host, 9);
    rig.succeeds(host, read)
}

fn writes_store(device: Device, request: &DiskRequest) -> bool {
    device == Device::Copy && matches!(*request, DiskRequest::Write { first, .. } if first == test_block())
}

fn reads_store(device: Device, request: &DiskRequest) -> bool {
    device == Device::Copy && matches!(*request, DiskRequest::Read { first, .. } if first == test_block())
}

/// Whether a request stays open while the peer is silent, and after the link has ended.
fn waits_for_peer(rules: Rules, submit: fn(&mut Rig) -> IoId) -> bool {
    let mut rig = paired(rules);
    rig.hosts[1].holds_messages = true;
    let request = submit(&mut rig);
    rig.settle();
    rig.hosts[0].mirror.handle_unlinked(rig.now);
    !rig.succeeds(0, request)
}

/// The header of host 1 after an invitation.
fn invited(rules: Rules, own: Head) -> Head {
    let mut rig = Rig::new(rules, [Head::default(), own]);
    rig.link();
    let epoch = EPOCH + 1;
    let pair = OTHER_PAIR;
    let command = Command::Open(
        SessionRequest::Invite(Invitation { epoch, pair }),
        UndoPolicy::Optional,
    );
    rig.hosts[1]
        .mirror
        .handle_message(rig.now, Message(Body::Command(1, command)));
    rig.settle();
    rig.header(1)
}

/// Returns whether the mirror has behaved correctly.
type Scenario = fn(Rules) -> bool;

/// `None` for a rule that the mirror cannot leave out. Each of those has a test below.
fn scenario(rule: Rule) -> Option<Scenario> {
    Some(match rule {
        Rule::OneRole | Rule::ForgetClaim | Rule::AlwaysResync | Rule::LeaderFirst => return None,
        // It takes an election, so the simulator tests it.
        Rule::TermLeap => return None,
        // These take a real log or a promotion, so the simulator tests them too.
        Rule::LogEnd | Rule::RequireUndo => return None,
        Rule::OwnWritesEnd => |rules| {
            let mut rig = paired(rules);
            rig.hosts[1].holds_io = writes_store;
            rig.write(0, 3, true);
            rig.settle();
            !leads(rig, 1)
        },
        Rule::FlushFirst => |rules| {
            let mut rig = paired(rules);
            rig.write(0, 3, false);
            rig.settle();
            let read = rig.elect(1, 2);
            rig.succeeds(1, read) && rig.hosts[1].replica.durable[&test_block()] == version(3)
        },
        Rule::BehindNeverLeads => |rules| !leads(disconnected(rules, [header(Behind); 2]), 0),
        Rule::WaitForPeer => |rules| waits_for_peer(rules, |rig| rig.write(0, 3, true)),
        Rule::PeerDurable => |rules| {
            let mut rig = paired(rules);
            let write = rig.write(0, 3, true);
            rig.succeeds(0, write) && rig.hosts[1].replica.durable[&test_block()] == version(3)
        },
        Rule::ConfirmReads => |rules| waits_for_peer(rules, |rig| rig.read(0)),
        Rule::ReadBefore => |rules| {
            let mut rig = disconnected(rules, [header(Paired); 2]);
            rig.put_claim(1, EPOCH);
            rig.elect(0, 1);
            rig.settle();
            !rig.has_claimed(0, EPOCH)
        },
        Rule::ReadAfter => |rules| {
            let mut rig = disconnected(rules, [header(Paired); 2]);
            for host in 0..2 {
                rig.elect(host, 1);
            }
            rig.settle();
            assert!(rig.has_claimed(0, EPOCH) && rig.has_claimed(1, EPOCH));
            rig.replica_states() != [Alone; 2]
        },
        Rule::OrHigher => |rules| {
            let mut rig = disconnected(rules, [header(Paired); 2]);
            rig.put_claim(1, EPOCH + SLOTS);
            !leads(rig, 0)
        },
        Rule::OwnSlot => |rules| {
            let mut rig = disconnected(rules, [header(Paired); 2]);
            let read = rig.elect(0, 1);
            rig.succeeds(0, read) && rig.has_claimed(0, EPOCH)
        },
        Rule::NamedWitness => |rules| {
            let witness = WitnessId::new(7);
            !leads(
                disconnected(
                    rules,
                    [Head {
                        witness,
                        ..header(Paired)
                    }; 2],
                ),
                0,
            )
        },
        Rule::Consent => |rules| {
            let mut rig = Rig::new(
                rules,
                [Head {
                    witness: None,
                    ..header(Paired)
                }; 2],
            );
            rig.link();
            leads(rig, 0)
        },
        Rule::ConsentDurable => |rules| {
            // Otherwise the leader's new rank would mark its peer out of date a moment later.
            let mut rig = Rig::new(rules.without(Rule::HeedRank), [header(Paired); 2]);
            rig.link();
            let read = rig.elect(0, 1);
            rig.succeeds(0, read) && rig.replica_states() == [Alone, Behind]
        },
        Rule::OneConsent => |rules| {
            let mut rig = Rig::new(rules, [header(Paired); 2]);
            rig.link();
            rig.hosts[0].holds_messages = true;
            rig.elect(0, 2);
            rig.settle();
            rig.hosts[0].ballot = None;
            rig.elect(1, 1);
            rig.settle();
            rig.replica_states() == [Paired; 2]
        },
        Rule::SamePair => |rules| {
            let one = Head {
                witness: None,
                ..header(Paired)
            };
            let pair = Some(OTHER_PAIR);
            let mut rig = Rig::new(rules, [one, Head { pair, ..one }]);
            rig.link();
            !leads(rig, 0)
        },
        Rule::RandomPair => |rules| {
            let mut other = before_resync(rules);
            other.hosts[0].mirror.node.io.entropy = Entropy::new([9; 32]);
            resync(other).header(0).pair != paired(rules).header(0).pair
        },
        Rule::AloneRefuses => |rules| invited(rules, header(Alone)) == header(Alone),
        Rule::BehindFirst => |rules| {
            let found = invited(rules, header(Paired));
            (found.standing, found.pair) == (Behind, Some(OTHER_PAIR))
        },
        Rule::ForwardInResync => |rules| {
            let mut rig = before_resync(rules);
            rig.hosts[1].holds_io = writes_store;
            rig.notify_recovered(0);
            rig.settle();
            rig.hosts[1].holds_messages = true;
            let flush = rig.flush(0);
            !rig.succeeds(0, flush)
        },
        Rule::RangeLock => |rules| {
            let mut rig = before_resync(rules);
            rig.hosts[1].holds_io = reads_store;
            rig.notify_recovered(0);
            rig.settle();
            rig.write(0, 3, true);
            rig.settle();
            rig.hosts[1].holds_io = |_, _| false;
            resync(rig).hosts[1].replica.block(test_block()) == version(3)
        },
        // A sync point would flush a moment later.
        Rule::FlushResync => |rules| {
            paired(rules.without(Rule::FlushSyncPoint)).hosts[1]
                .replica
                .durable[&test_block()]
                == version(2)
        },
        Rule::ProveWitness => |rules| {
            let mut rig = before_resync(rules);
            rig.hosts[1].own_witness = Some(rig.witness.clone());
            let rig = resync(rig);
            [rig.header(0).witness, rig.header(1).witness] == [Some(WITNESS), None]
        },
        Rule::HealReads => |rules| {
            let mut rig = paired(rules);
            rig.hosts[0].replica.durable.remove(&test_block());
            let read = rig.read(0);
            rig.succeeds(0, read) && rig.hosts[0].replica.block(test_block()) == version(2)
        },
        Rule::KeepIntact => |rules| {
            let mut rig = before_resync(rules);
            rig.hosts[0].replica.durable.remove(&test_block());
            resync(rig).hosts[1].replica.block(test_block()) == version(1)
        },
        Rule::ReadAgain => |rules| {
            let mut rig = before_resync(rules);
            rig.hosts[0].replica.corrupts_next_read = true;
            resync(rig)
                .hosts
                .iter()
                .all(|host| host.replica.block(test_block()) == version(2))
        },
        Rule::HeedRank => |rules| {
            let epoch = EPOCH + 1;
            let mut rig = Rig::new(
                rules,
                [
                    header(Alone),
                    Head {
                        epoch,
                        ..header(Paired)
                    },
                ],
            );
            rig.link();
            rig.replica_states() == [Behind, Paired]
        },
        Rule::Ancestry => histories::returned_disk_does_not_stop_the_leader,
        Rule::ForkPosition => histories::newer_replica_refuses_a_restored_leader,
        Rule::BranchLease => histories::leader_changes_its_branch_after_missed_heartbeats,
        Rule::LateWrites => promotion::only_writes_after_the_last_heartbeat_begin_a_branch,
        Rule::ConfirmStart => promotion::standalone_replica_waits_for_evidence,
        Rule::KeepLeader => promotion::diverged_host_does_not_depose_the_leader,
        Rule::ExportFirst => promotion::abandoned_replica_waits_for_its_export,
        Rule::VerifySource => promotion::peer_of_corrupt_source_is_exported_once,
        Rule::MarkFirst => resync::a_write_waits_for_its_mark,
        Rule::BothBitmaps => resync::an_unacknowledged_write_of_the_peer_is_reverted,
        Rule::SharedPoint => resync::a_restored_replica_is_compared_in_full,
        Rule::NamedBitmap => resync::a_write_without_marks_is_found,
        Rule::FlushSyncPoint => resync::a_cached_write_outlives_its_mark,
        Rule::KeepOpenWrites => resync::a_hanging_write_stays_marked,
        Rule::KeepUncompared => resync::a_resumed_resync_skips_nothing,
        Rule::SaveFirst => resync::a_write_waits_for_the_undo_file,
        Rule::SaveOnce | Rule::KeepUndo => resync::a_restart_keeps_the_state_from_before_the_resync,
        Rule::NewerWins => resync::a_new_leader_takes_the_write_that_it_has_lost,
        Rule::OnlyAcknowledged => resync::an_unfinished_checkpoint_is_no_lost_write,
        Rule::SameHistory => resync::a_block_of_another_history_never_wins,
        Rule::HaltOnSplit => resync::split_brain_outlives_its_evidence,
        Rule::OwnHistory => lineage::a_promoted_replica_takes_nothing,
    })
}

#[test]
fn each_replication_safety_rule_is_necessary() {
    let behaves = |&rule: &Rule| Some((rule, [Rules::ALL, Rules::ALL.without(rule)].map(scenario(rule)?)));
    let failures = Rule::ALL
        .iter()
        .filter_map(behaves)
        .filter(|(_, found)| *found != [true, false]);
    assert_eq!(
        failures.into_iter().collect::<Vec<_>>(),
        [],
        "whether the mirror behaves with the rule, and without it"
    );
}

#[test]
fn leader_fails_requests_after_yielding_to_successor() {
    let mut rig = paired(Rules::ALL);
    // Only the store's read hangs. The scan of the log reads more blocks.
    rig.hosts[0].holds_io = |device, request| {
        reads_store(device, request) && matches!(request, DiskRequest::Read { count: 1, .. })
    };
    let open = rig.read(0);
    let theirs = rig.elect(1, 2);
    assert!(rig.succeeds(1, theirs));
    rig.hosts[0].holds_io = |_, _| false;
    let later = rig.write(0, 3, true);
    rig.settle();
    assert_eq!([open, later].map(|id| rig.hosts[0].completions[&id]), [false; 2]);
    assert!(
        rig.hosts
            .iter()
            .all(|host| host.replica.block(test_block()) == version(2))
    );
}

#[test]
fn witness_claim_has_no_effect_after_leadership_loss() {
    let mut rig = disconnected(Rules::ALL, [header(Paired); 2]);
    rig.hosts[0].holds_io =
        |device, request| device == Device::Witness && matches!(request, DiskRequest::Write { .. });
    rig.elect(0, 1);
    rig.settle();
    rig.hosts[0].ballot = None;
    rig.hosts[0].holds_io = |_, _| false;
    rig.settle();
    assert!(rig.has_claimed(0, EPOCH));
    assert_eq!(rig.replica_states(), [Paired; 2]);
}

#[test]
fn peer_marked_paired_is_still_resynced() {
    let mut rig = paired(Rules::ALL);
    rig.hosts[1].holds_io = writes_store;
    rig.write(0, 3, true);
    rig.settle();
    rig.hosts[1].holds_io = |_, _| false;
    rig.hosts[0].ballot = None;
    rig.power_cycle(1);
    assert_eq!(rig.replica_states(), [Paired; 2]);
    rig.elect(0, 2);
    rig.settle();
    assert!(resync(rig).hosts[1].replica.block(test_block()) == version(3));
}

#[test]
fn leader_records_pairing_before_peer() {
    let mut rig = before_resync(Rules::ALL);
    rig.hosts[0].holds_io = |device, request| {
        device == Device::Copy
            && matches!(request, DiskRequest::Write { first, .. } if LABELS.contains(first))
    };
    rig.notify_recovered(0);
    rig.settle();
    assert!(rig.hosts[1].replica.block(test_block()) == version(2));
    assert_eq!(rig.replica_states(), [Alone, Behind]);
    rig.hosts[0].holds_io = |_, _| false;
    resync(rig);
}

#[test]
fn resync_starts_only_after_store_recovery() {
    let mut rig = before_resync(Rules::ALL);
    rig.write(0, 3, true);
    // Longer than a store that has not written may take to open.
    for _ in 0..50 {
        rig.settle();
    }
    assert_eq!(rig.header(1), header(Behind));
    resync(rig);
}

#[test]
fn out_of_range_epoch_closes_link() {
    let mut rig = Rig::new(Rules::ALL, [header(Paired); 2]);
    rig.link();
    let epoch = u64::MAX;
    let pair = OTHER_PAIR;
    let mirror = &mut rig.hosts[1].mirror;
    let command = Command::Open(
        SessionRequest::Invite(Invitation { epoch, pair }),
        UndoPolicy::Optional,
    );
    mirror.handle_message(rig.now, Message(Body::Command(1, command)));
    assert!(matches!(mirror.next_output(), Some(Output::Disconnect)));
    rig.settle();
    assert_eq!(rig.header(1), header(Paired));
}

#[test]
fn accepts_ipv4_mapped_peer_address() {
    let mut rig = before_resync(Rules::ALL);
    rig.hosts[1].mirror.node.io.settings.addr = "[::ffff:10.0.0.1]:341".parse().unwrap();
    let mut rig = resync(rig);
    for _ in 0..20 {
        rig.settle();
    }
    assert_eq!(rig.hosts[0].mirror.report(rig.now).replica, None);
}
