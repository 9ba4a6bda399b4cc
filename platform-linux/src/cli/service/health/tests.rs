use ostrakon_core::format::ids::{Ballot, Rid, Term};

use super::*;
use crate::disk::Access;
use crate::placement::roster::{Role, Voter};

/// The verdict and the advice for leader h1, standby h2, and h3, which only votes.
fn status_with_release(host: MountId, release: Option<&str>) -> (Verdict, Vec<String>) {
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
    roster.voters.get_mut(&host).unwrap().release = release.map(str::to_owned);

    let reply = LeaderReply {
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

    (health.verdict(), health.advice())
}

#[test]
fn voter_older_than_0_9_1_is_named_once_and_degrades_the_verdict() {
    for host in 1..=3 {
        assert_eq!(
            status_with_release(host, Some("0.9.1")),
            (Verdict::Healthy, Vec::new())
        );

        for (release, finding) in [
            (Some("0.9.0"), "it runs release 0.9.0"),
            (None, "it reports no release"),
        ] {
            let (verdict, advice) = status_with_release(host, release);
            let expected = format!("h{host}: {finding}, but all voters need 0.9.1 or later. Upgrade it");

            assert_eq!(verdict, Verdict::Degraded);
            assert!(
                advice.len() == 1 && advice[0].starts_with(&expected),
                "{advice:?}"
            );
        }
    }
}
