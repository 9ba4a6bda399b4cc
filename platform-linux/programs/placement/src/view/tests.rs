use ostrakon_core::Spares;
use ostrakon_host::Part;

use super::*;
use crate::roster::{ClientAccess, TlsAccess, Voter};
use crate::{HostReport, Obstacle, Profile};

/// What is wrong with a host.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    None,
    Failed(Part),
    Setup,
    Fence,
    Checking,
}

/// Each fault, and whether its host can still vote, and be the target of a switchover.
const FAULTS: [(Fault, bool, bool); 17] = [
    (Fault::None, true, true),
    (Fault::Failed(Part::Link), true, false),
    (Fault::Failed(Part::Address), true, false),
    (Fault::Failed(Part::Route), true, false),
    (Fault::Failed(Part::Disk), false, false),
    (Fault::Failed(Part::SharedDisk), false, false),
    (Fault::Failed(Part::Room), true, false),
    (Fault::Failed(Part::Copy), true, false),
    (Fault::Failed(Part::Witness), true, true),
    (Fault::Failed(Part::Store), true, false),
    (Fault::Failed(Part::Gateway), true, false),
    (Fault::Failed(Part::Port), true, false),
    (Fault::Failed(Part::Setup), true, false),
    (Fault::Failed(Part::Other), true, false),
    (Fault::Setup, true, false),
    (Fault::Fence, true, true),
    (Fault::Checking, true, true),
];

/// Host 0 leads.
#[derive(Default)]
struct Reports {
    roster: Roster,
    edition: ServiceSnapshot,
}

impl Reports {
    fn of(hosts: impl IntoIterator<Item = (Role, Fault)>) -> Self {
        let mut reports = Self::default();
        for (id, (role, fault)) in (0..).zip(hosts) {
            let mut voter = Voter::new(format!("h{id}"), ([10, 0, 0, id as u8], 340).into(), role);
            if let Fault::Failed(part) = fault {
                voter.impaired.insert(part, "failed".to_owned());
            }
            let unfit = matches!(fault, Fault::Setup | Fault::Fence).then(|| "unfit".to_owned());
            let cannot_run = fault == Fault::Setup;
            let self_check_pending = fault == Fault::Checking;
            // The view must also find a service's self-check if only the bulletin has it.
            if role == Role::Service {
                reports.report(id).node.clone_from(&voter.node);
                reports.edition.extras.profiles.insert(
                    id,
                    Profile {
                        self_check_pending,
                        unfit,
                        cannot_run,
                        ..Profile::default()
                    },
                );
            } else {
                (voter.unfit, voter.cannot_lead, voter.self_check_pending) =
                    (unfit, cannot_run, self_check_pending);
            }
            reports.roster.voters.insert(id, voter);
        }
        reports
    }

    fn report(&mut self, id: MountId) -> &mut HostReport {
        self.edition.bulletin.hosts.entry(id).or_default()
    }

    fn voter(&mut self, id: MountId) -> &mut Voter {
        self.roster.voters.get_mut(&id).unwrap()
    }

    fn view(&self, quorum: usize) -> ClusterView<'_> {
        ClusterView::new(
            quorum,
            Some(&self.roster),
            self.roster.has_service().then_some(&self.edition),
        )
    }
}

/// Each follower is an index into [`FAULTS`], with its role.
fn check(leader: Role, followers: &[(Role, usize)]) {
    let faults = followers.iter().map(|&(role, fault)| (role, FAULTS[fault].0));
    let reports = Reports::of([(leader, Fault::None)].into_iter().chain(faults));
    let ready = (1..).zip(followers).filter(|&(_, &host)| host == (leader, 0));
    let ready: Vec<_> = ready.map(|(id, _)| format!("h{id}")).collect();
    let votes = followers.iter().filter(|host| FAULTS[host.1].1).count();
    let has_target = followers.iter().any(|host| host.0 == leader && FAULTS[host.1].2);
    let mut view = reports.view(0);
    let mut spares = Spares::default();
    (spares.ready, spares.voting) = (ready.len() as u16, (votes - ready.len()) as u16);
    for quorum in 1..=followers.len() + 1 {
        (view.quorum, spares.needed) = (quorum, quorum as u16);
        let case = (leader, followers, quorum);
        assert_eq!(
            view.successors(),
            if spares.suffice() { &ready[..] } else { &[] },
            "{case:?}"
        );
        let target = view.move_target(None);
        assert_eq!(target.is_ok(), has_target && votes + 1 >= quorum, "{case:?}");
        if let (Ok(target), Some(best)) = (target, ready.first()) {
            assert_eq!(target.node(), best, "{case:?}");
        }
    }
}

/// Checks every way to add followers of these kinds, up to five hosts. Returns how many there were.
fn check_all(leader: Role, kinds: &[(Role, usize)], followers: &[(Role, usize)]) -> usize {
    check(leader, followers);
    if followers.len() >= 4 {
        return 1;
    }
    let counts =
        (0..kinds.len()).map(|at| check_all(leader, &kinds[at..], &[&[kinds[at]], followers].concat()));
    1 + counts.sum::<usize>()
}

#[test]
fn service_state_can_block_failover_and_switchover() {
    let changes: [fn(&mut Reports); 5] = [
        |it| it.report(1).obstacle = Some(Obstacle::Standby),
        |it| it.report(1).obstacle = Some(Obstacle::Failures),
        |it| it.report(0).mounted_by_hand = true,
        |it| it.edition.bulletin.directives.maintenance = true,
        |it| drop(it.edition.bulletin.hosts.remove(&1)),
    ];
    for change in changes {
        let mut reports = Reports::of([(Role::Service, Fault::None); 2]);
        change(&mut reports);
        let view = reports.view(1);
        assert!(
            view.successors().is_empty() && view.move_target(Some("h1")).is_err(),
            "{view:?}"
        );
    }
}

#[test]
fn switchover_goes_to_the_preferred_host() {
    let mut reports = Reports::of([(Role::Service, Fault::None); 3]);
    reports.report(1).rank = 1;
    assert_eq!(reports.view(2).move_target(None).unwrap().id, 2);
}

#[test]
fn either_host_can_report_a_stale_replica() {
    for id in [0, 1] {
        let mut reports = Reports::of([(Role::Server, Fault::None); 2]);
        reports.voter(id).copies = Some(Copies::default());
        assert!(reports.view(1).successors().is_empty());
    }
}

#[test]
fn absent_and_stale_voters_do_not_count_toward_quorum() {
    let mut reports = Reports::of([Role::Service, Role::Service, Role::Server].map(|it| (it, Fault::None)));
    assert_eq!(reports.view(2).successors(), ["h1"]);
    reports.roster.voters.remove(&2);
    reports.report(9).node = "h1".to_owned();
    assert!(reports.view(2).successors().is_empty());
}

#[test]
fn hosts_with_one_name_are_told_apart_by_their_addresses() {
    let mut reports = Reports::of([(Role::Server, Fault::None); 2]);
    reports.voter(1).node = "h0".to_owned();
    let view = reports.view(1);
    assert_eq!(view.successors(), ["10.0.0.1:340"]);
    assert!(view.move_target(Some("h0")).unwrap_err().contains("several"));
    assert_eq!(view.move_target(Some("10.0.0.1")).unwrap().id, 1);
}

#[test]
fn plain_voter_does_not_hide_service_host_of_same_name() {
    let mut reports = Reports::of([Role::Service, Role::Service, Role::Server].map(|it| (it, Fault::None)));
    reports.voter(2).node = "h1".to_owned();
    assert_eq!(reports.view(1).successors(), ["h1"]);
    assert_eq!(reports.view(1).move_target(Some("h1")).unwrap().id, 1);
}

#[test]
fn unknown_impaired_component_blocks_switchover() {
    let mut reports = Reports::of([(Role::Server, Fault::None); 2]);
    let text = r#"{"node":"b","addr":"10.0.0.2:340","role":"server","release":"1.0.0",
                   "impaired":{"fan":"stalls"},"new":1}"#;
    *reports.voter(1) = serde_json::from_str(text).unwrap();
    assert!(reports.view(1).move_target(None).unwrap_err().contains("stalls"));
}

#[test]
fn unsupported_release_is_neither_successor_nor_move_target() {
    for role in [Role::Server, Role::Service] {
        for (release, words) in [
            (Some("0.9.1"), "it runs release 0.9.1, but all voters need 0.10.0"),
            (Some("latest"), "it runs release latest, but"),
            (None, "it reports no release, but all voters need 0.10.0"),
        ] {
            let mut reports = Reports::of([(role, Fault::None); 3]);
            reports.voter(1).release = release.map(str::to_owned);
            let view = reports.view(2);

            assert_eq!(view.successors(), ["h2"]);
            assert_eq!(view.move_target(None).unwrap().node(), "h2");
            let why = view.move_target(Some("h1")).unwrap_err();
            assert!(why.contains(words), "{why}");
        }
    }
}

#[test]
fn releases_are_compared_as_numbers() {
    for release in ["0.10.0", "0.10.10", "0.11.0-rc.1", "0.100.0", "1.0.0"] {
        let mut reports = Reports::of([(Role::Server, Fault::None); 2]);
        reports.voter(1).release = Some(release.to_owned());

        assert_eq!(reports.view(1).successors(), ["h1"], "{release}");
    }
}

#[test]
fn old_leader_is_recognized_and_may_hand_over() {
    let mut reports = Reports::of([(Role::Server, Fault::None); 2]);
    reports.voter(0).release = Some("0.9.1".to_owned());
    let view = reports.view(1);

    assert!(view.leader().unwrap().unsupported_release().is_some());
    assert_eq!(view.move_target(None).unwrap().node(), "h1");
}

#[test]
fn old_leader_is_named_as_the_cause_of_a_single_replica() {
    let mut reports = Reports::of([(Role::Server, Fault::None); 2]);
    reports.voter(0).copies = Some(Copies::default());
    assert!(matches!(
        reports.view(1).cluster_blocker(),
        Some(Blocker::Degraded(_))
    ));

    reports.voter(0).release = Some("0.9.1".to_owned());
    let advice = reports.view(1).cluster_blocker().unwrap().to_string();
    assert!(advice.contains("release 0.9.1"), "{advice}");
}

#[test]
fn service_host_that_is_missing_from_the_roster_is_no_successor() {
    let mut reports = Reports::of([(Role::Service, Fault::None); 3]);
    reports.roster.voters.remove(&1);

    assert_eq!(reports.view(1).successors(), ["h2"]);
}

#[test]
fn gateway_with_invalid_certificate_still_serves_its_plain_url() {
    let mut reports = Reports::of([(Role::Server, Fault::Failed(Part::Gateway))]);
    let tls = TlsAccess {
        has_plain_url: true,
        ..TlsAccess::default()
    };
    reports.voter(0).access = Some(ClientAccess {
        tls: Some(tls),
        ..ClientAccess::default()
    });
    assert!(reports.view(1).has_lost_all_gateways());

    reports.voter(0).has_invalid_certificate = true;
    assert!(!reports.view(1).has_lost_all_gateways());
}

#[test]
fn unreachable_standby_is_neither_successor_nor_move_target() {
    for peer in [0, 2] {
        let mut reports = Reports::of([(Role::Server, Fault::None); 3]);
        reports
            .voter(peer)
            .unreachable
            .insert(([10, 0, 0, 1], 340).into());
        assert_eq!(reports.view(2).successors(), ["h2"]);
        let why = reports.view(2).move_target(Some("h1")).unwrap_err();
        assert!(
            why.starts_with(&format!("h1 cannot lead: h{peer} cannot connect to 10.0.0.1:340")),
            "{why}"
        );
    }
}

#[test]
fn compares_only_the_hosts_that_have_a_gateway() {
    let mut reports = Reports::of([Fault::Failed(Part::Gateway), Fault::None].map(|it| (Role::Server, it)));
    reports.voter(0).gateway = Some([("max-txn-ops".to_owned(), "9".to_owned())].into());
    assert!(reports.view(1).disagreements().is_empty());
    assert_eq!(reports.view(1).only_gateway().unwrap().node(), "h0");
    assert!(reports.view(1).has_lost_all_gateways());
    reports.voter(1).gateway = Some([].into());
    assert!(reports.view(1).only_gateway().is_none());
    assert!(!reports.view(1).has_lost_all_gateways());
    assert!(reports.view(1).disagreements()["max-txn-ops"].contains(&("h1".to_owned(), "the default")));
}

#[test]
fn failed_move_message_names_fault_of_target_or_refers_to_its_log() {
    for (fault, words) in [
        (Fault::Setup, "back leadership: unfit"),
        (Fault::Checking, "See its log"),
    ] {
        let reports = Reports::of([Fault::None, fault].map(|it| (Role::Server, it)));
        let why = reports.view(1).why_handed_back(9, "h1");
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn closed_client_port_blocks_only_if_peer_port_is_open() {
    let addr = |host: u8| -> std::net::SocketAddr { ([10, 0, 0, host], 2379).into() };
    for (is_peers_open, successors) in [(None, 1), (Some(false), 1), (Some(true), 0)] {
        let mut reports = Reports::of([(Role::Server, Fault::None); 2]);
        reports.voter(0).client_addr = Some(addr(0));
        reports.voter(1).client_addr = Some(addr(1));
        reports.voter(0).client_ports.insert(addr(1), false);
        reports
            .voter(1)
            .client_ports
            .extend(is_peers_open.map(|it| (addr(0), it)));
        assert_eq!(reports.view(1).successors().len(), successors);
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn reported_successor_agrees_with_core_for_all_roles_and_faults() {
        assert!(
            Part::WATCHED
                .iter()
                .all(|&part| FAULTS.iter().any(|it| it.0 == Fault::Failed(part)))
        );
        // A service needs a fence, so it never meets a voter without a seat.
        for roles in [[Role::Service, Role::Server], [Role::Server, Role::OnlyVotes]] {
            let kinds = (0..FAULTS.len()).flat_map(|fault| roles.map(|role| (role, fault)));
            assert_eq!(
                check_all(roles[0], &kinds.into_iter().collect::<Vec<_>>(), &[]),
                73_815
            );
        }
    }
}
