use ostrakon_core::{Ballot, Rid, Term};
use ostrakon_linux_shim::disk::Access;
use ostrakon_placement::roster::{Role, Voter};
use ostrakon_placement::{Activity, ServiceSnapshot};

use super::*;

/// Inspects the health of leader h1, standby h2, and h3, which only votes, after a change of the leader's reply.
fn inspect<T>(change: impl FnOnce(&mut LeaderReply), read: impl FnOnce(&Health<'_>) -> T) -> T {
    let image = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        &image,
        ostrakon_harness::released::stored("0.3.0/store.img").unwrap(),
    )
    .unwrap();

    let mut roster = Roster {
        leader: 1,
        ..Roster::default()
    };
    for (id, role) in [(1, Role::Server), (2, Role::Server), (3, Role::OnlyVotes)] {
        let voter = Voter::new(format!("h{id}"), ([10, 0, 0, id], 340).into(), role);
        roster.voters.insert(id.into(), voter);
    }

    let mut reply = LeaderReply {
        server: Ballot {
            term: Term(1),
            rid: Rid::new(1).unwrap(),
        },
        addr: roster.voters[&1].addr,
        quorum: 2,
        roster: Some(roster),
        snapshot: None,
        shares_disk: Some(true),
        lacks_admin: false,
    };
    change(&mut reply);

    let health = Health {
        import: super::Import::None,
        name: "test",
        file: &ServiceFile::default(),
        subject: Subject::Voters,
        volume: Volume::open(image.path(), Access::Read).unwrap(),
        leader: LeaderStatus::Answers(reply.addr, Box::new(reply)),
        has_store: false,
        application: None,
        store_format: None,
        absent: BTreeSet::new(),
        other_leaders: BTreeSet::new(),
        device_advice: None,
    };

    read(&health)
}

fn status_with(host: MountId, change: impl FnOnce(&mut Voter)) -> (Verdict, Vec<String>) {
    let change_voter = |reply: &mut LeaderReply| {
        let voters = &mut reply.roster.as_mut().unwrap().voters;
        change(voters.get_mut(&host).unwrap());
    };
    inspect(change_voter, |health| (health.verdict(), health.advice()))
}

#[test]
fn service_is_not_about_to_start_after_a_fence_during_maintenance() {
    for (maintenance, expected) in [(false, "about to start"), (true, "stopped")] {
        let mut snapshot = ServiceSnapshot::default();
        snapshot.bulletin.leader = 1;
        snapshot.bulletin.directives.maintenance = maintenance;
        snapshot.bulletin.hosts.entry(1).or_default().activity = Activity::Settling;

        let summary = inspect(
            |reply| reply.snapshot = Some(snapshot),
            |health| health.service_summary(),
        );
        assert!(summary.starts_with(expected), "{summary}");
    }
}

fn status_with_release(host: MountId, release: Option<&str>) -> (Verdict, Vec<String>) {
    status_with(host, |voter| voter.release = release.map(str::to_owned))
}

#[test]
fn risk_is_left_out_only_if_its_host_says_that_it_is_repeated() {
    let advice = |unfit_risk| {
        status_with(2, |voter| {
            voter.unfit = Some("sdb is slow".to_owned());
            voter.cannot_lead = true;
            voter.risks = ["no path to sdb", "no path to sdb1", "sdb is slow. Replace it"]
                .map(str::to_owned)
                .into();
            voter.unfit_risk = unfit_risk;
        })
        .1
    };

    let distinct = ["h2: sdb is slow", "h2: no path to sdb", "h2: no path to sdb1"];
    assert_eq!(advice(Some(2)), distinct);
    assert_eq!(
        advice(None),
        [&distinct[..], &["h2: sdb is slow. Replace it"]].concat()
    );
}

#[test]
fn accepted_hazard_is_a_note_in_a_healthy_status() {
    let accept = |reply: &mut LeaderReply| {
        let voter = reply.roster.as_mut().unwrap().voters.get_mut(&2).unwrap();
        voter.accepted_hazards = ["suspend", "volatile-cache"].map(str::to_owned).into();
    };

    let text = inspect(accept, |health| health.text());
    assert!(text.starts_with("test: healthy"), "{text}");
    assert!(
        text.ends_with("\nAccepted hazards on h2: suspend, volatile-cache"),
        "{text}"
    );
}

#[test]
fn unsupported_release_is_named_once_and_degrades_the_verdict() {
    for host in 1..=3 {
        assert_eq!(
            status_with_release(host, Some("0.10.0")),
            (Verdict::Healthy, Vec::new())
        );

        for (release, finding) in [
            (Some("0.9.1"), "it runs release 0.9.1"),
            (None, "it reports no release"),
        ] {
            let (verdict, advice) = status_with_release(host, release);
            let expected = format!("h{host}: {finding}, but all voters need 0.10.0 or later. Upgrade it");

            assert_eq!(verdict, Verdict::Degraded);
            assert!(
                advice.len() == 1 && advice[0].starts_with(&expected),
                "{advice:?}"
            );
        }
    }
}
