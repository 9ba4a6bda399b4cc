//! The list of members, and who leads.

use std::time::Duration;

use ostrakon_harness::fixture::{Fixture, free_addr};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::client::{Client, number};
use super::gateway::{Gateway, TEST_TIMEOUT, store};

/// Each gateway registers itself shortly after it starts.
async fn members(client: &Client, count: usize) -> Vec<Value> {
    let listed = async {
        loop {
            let list = client.try_call("cluster/member/list", "{}").await.1;
            match list["members"].as_array() {
                Some(members) if members.len() == count => return members.clone(),
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, listed)
        .await
        .expect("the list has so many members")
}

/// The id of the gateway, and that of the leader.
async fn ids(client: &Client) -> (Value, Value) {
    let status = client.call("maintenance/status", json!({})).await;
    (status["header"]["member_id"].clone(), status["leader"].clone())
}

fn with_seats() -> Fixture {
    let fixture = Fixture::empty();
    fixture.expect(
        0,
        &[
            "format",
            "IMAGE",
            "--size",
            "8M",
            "--quorum-count",
            "1",
            "--store",
            "--no-fence",
        ],
    );
    fixture
}

#[tokio::test]
async fn member_stays_listed_until_removed() {
    let fixture = with_seats();
    let addrs = [free_addr(), free_addr()];
    let seat = |seat: usize| {
        Gateway::standalone(
            &fixture,
            &["--server-addr", &addrs[seat - 1], "--seat", &seat.to_string()],
        )
    };
    let mut first = seat(1);
    first.command.wait("elected");
    let second = seat(2);
    let here = first.client().await;
    let there = second.client().await;
    let list = members(&here, 2).await;
    assert_eq!(members(&there, 2).await, list);
    assert_ne!(list[0]["name"], list[1]["name"]);
    let (id, leader) = ids(&here).await;
    let (other_id, same_leader) = ids(&there).await;
    assert!(id == leader && id == same_leader && id != other_id);
    for (id, gateway) in [(&id, &first), (&other_id, &second)] {
        let member = list.iter().find(|member| member["ID"] == *id).unwrap();
        assert_eq!(member["clientURLs"], json!([format!("http://{}", gateway.addr)]));
    }

    first.command.signal(Signal::KILL);
    first.command.wait_exit();
    there.put("a", "").await;
    assert_eq!((members(&there, 2).await, ids(&there).await.1), (list, other_id));
    let removal = json!({ "ID": id });
    assert_eq!(
        there.call("cluster/member/remove", removal.clone()).await["members"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    assert_eq!(
        there.try_call("cluster/member/remove", removal).await.1["message"],
        "etcdserver: member not found"
    );
    let again = seat(1);
    assert_eq!(ids(&again.client().await).await.0, id);
    members(&there, 2).await;
    // A running gateway registers again.
    there.call("cluster/member/remove", json!({ "ID": id })).await;
    members(&there, 2).await;
}

#[tokio::test]
async fn move_leader_requires_voting_member() {
    let fixture = with_seats();
    let seat = |seat| Gateway::standalone(&fixture, &["--server-addr", &free_addr(), "--seat", seat]);
    let mut first = seat("1");
    first.command.wait("elected");
    let second = seat("2");
    let standalone = Gateway::standalone(&fixture, &[]);
    let here = first.client().await;
    let there = second.client().await;
    members(&here, 3).await;
    let other = ids(&there).await.0;
    let lone = ids(&standalone.client().await).await.0;
    let path = "maintenance/transfer-leadership";
    for (client, target, words) in [
        (&there, &other, "etcdserver: not leader"),
        (&here, &lone, "etcdserver: bad leader transferee"),
        (&here, &json!(1), "etcdserver: bad leader transferee"),
    ] {
        assert_eq!(
            client.try_call(path, json!({ "targetID": target })).await.1["message"],
            words
        );
    }
    here.call(path, json!({ "targetID": other })).await;
    assert_eq!(ids(&here).await.1, other);
}

/// The call has a deadline of 100 ms.
mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "needs an idle machine"]
    async fn status_reports_nonzero_sizes_before_first_election() {
        let fixture = store("8M");
        let gateway = Gateway::standalone(&fixture, &["--no-leader-timeout", "100ms"]);
        let client = gateway.client().await;
        gateway.wait_for_log("no leader has responded");
        let status = client.call("maintenance/status", json!({})).await;
        assert!(
            number(&status["dbSize"]) > 0 && number(&status["dbSizeQuota"]) > 0 && status["leader"].is_null(),
            "{status}"
        );
        members(&client, 1).await;
    }
}
