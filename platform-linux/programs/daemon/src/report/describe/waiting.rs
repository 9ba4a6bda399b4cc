//! The `waiting` event, which explains why a node makes no progress: what it waits for, what the operator
//! can do, and during shutdown, how to force an exit.

use std::net::SocketAddr;

use ostrakon_core::{Ballot, Instant};
use ostrakon_host::{AwaitedRequest, CANDIDATE_REPORT_DELAY, Wait, Waiting};
use ostrakon_linux_shim::clock;
use serde_json::json;

use super::{Description, new_description};

pub(super) fn describe(waiting: &Waiting) -> Description {
    // Each arm gives the stable value of the `for` field, further JSON fields, and the message.
    let (kind, about, mut text) = match &waiting.wait {
        Wait::Device(error) => (
            "device",
            json!({}),
            format!("the device is failing: {error}; this node will continue when it recovers"),
        ),
        Wait::SuperBlock => (
            "super_block",
            json!({}),
            "no copy of this volume's superblock can be read; check the path to the device. If the device \
             was reformatted, restart this node. For a replicated volume, see `ostrakon status`. If both \
             copies are lost on a shared disk, the volume must be reformatted, which discards all keys and \
             application state: stop all nodes, and on one host run `ostrakon format DEVICE --force \
             --quorum-count 1`, adjusted to your original quorum count and options, such as --store"
                .to_owned(),
        ),
        Wait::Fence { victim, attempts } => (
            "fence",
            json!({ "victim_rid": victim.rid.to_string(), "victim_term": victim.term.0, "attempts": attempts }),
            match attempts {
                0 => format!(
                    "leader {victim} may be alive, and this host has no agent to fence it; restart this node \
                     with the fence agent that the other hosts use"
                ),
                _ => format!(
                    "leader {victim} is not fenced yet (attempt {attempts}). An attempt lasts for up to one \
                     fence timeout. If it fails, fix the error in the fence_report event, or make sure that \
                     its host is off and run `ostrakon fence DEVICE {} --confirmed`. Confirming a host that \
                     is still running can corrupt data",
                    victim.rid
                ),
            },
        ),
        Wait::LastLeader { ballot, addr, until } => (
            "last_leader",
            json!({ "victim_rid": ballot.rid.to_string(), "victim_term": ballot.term.0 }),
            describe_boot_wait("DEVICE", *ballot, *addr, *until),
        ),
        Wait::Votes { votes, needed } => (
            "votes",
            json!({ "votes": votes, "needed": needed }),
            format!("{votes} of {needed} votes to elect a leader; start another voter"),
        ),
        Wait::Server { server, addr } => (
            "server",
            json!({ "server_rid": server.rid.to_string(), "server_addr": addr.to_string(), "term": server.term.0 }),
            if waiting.voter {
                format!(
                    "leader {server} at {addr} is unreachable from this host, and there is no new leader \
                     yet. If it is still running, check the network. If not, wait for the election and the \
                     fence. After slow I/O, the election can take minutes"
                )
            } else {
                format!(
                    "leader {server} at {addr} does not respond; check the network, or start a voter that \
                     can take over"
                )
            },
        ),
        Wait::Voter => (
            "voter",
            json!({}),
            "there is no leader, and this node does not vote; start a node with --server-addr".to_owned(),
        ),
        Wait::Holdoff => (
            "holdoff",
            json!({}),
            "there is no leader, and this host pauses before its next candidacy, because it could not serve. The \
             pause doubles with each failure, up to a minute. Remove the cause, which earlier events name; a \
             restart of this node ends the pause"
                .to_owned(),
        ),
        Wait::Hook(occasion) => (
            "hook",
            json!({ "hook": occasion.name() }),
            format!(
                "--on-{} is still running, and blocks this node; if it hangs, stop ostrakon on this host so \
                 that another host takes over",
                occasion.name()
            ),
        ),
        Wait::Others => (
            "others",
            json!({}),
            "the last voters of a volume shut down together, after all non-voting clients such as an etcd \
             gateway or a watch; stop the others too"
                .to_owned(),
        ),
    };

    if waiting.leaving {
        text += ". A second signal forces an immediate exit; the next leader then removes this node from the \
            client table";
    }

    let mut description = new_description("waiting", json!({ "for": kind }), text);
    let fields = &mut description.fields;
    fields.insert("seconds".to_owned(), json!(waiting.time.as_millis_ceil() / 1000));
    fields.insert("message".to_owned(), json!(description.text));
    fields.extend(about.as_object().cloned().unwrap_or_default());
    description
}

/// Why this host is no candidate before `until`. `target` is the argument by which commands name the cluster.
pub fn describe_boot_wait(target: &str, leader: Ballot, addr: SocketAddr, until: Instant) -> String {
    let seconds = until.since(clock::now()).as_millis_ceil().div_ceil(1000);
    format!(
        "the last leader at {addr} may still be booting, so this host waits up to {seconds} s more before it fences \
         that host. If that host is off and stays off, run `ostrakon fence {target} {leader} --confirmed` here to end \
         the wait. A false confirmation can cause split brain"
    )
}

/// The `waiting` event for a fence request of `predecessor` that may still take effect.
pub(super) fn for_request(predecessor: Ballot, request: AwaitedRequest, text: &str) -> Description {
    let fields = json!({
        "for": request.name(),
        "seconds": CANDIDATE_REPORT_DELAY.as_millis_ceil() / 1000,
        "message": text,
        "victim_rid": predecessor.rid.to_string(),
        "victim_term": predecessor.term.0,
    });
    new_description("waiting", fields, text)
}

#[cfg(test)]
mod tests {
    use ostrakon_core::{Duration, Rid, Term};
    use ostrakon_host::Occasion;

    use super::*;

    #[test]
    fn wait_messages_include_remedy() {
        let ballot = Ballot {
            term: Term(1),
            rid: Rid::new(0x28d5).unwrap(),
        };
        let server = Wait::Server {
            server: ballot,
            addr: "10.77.0.1:4790".parse().unwrap(),
        };
        let fence = |attempts| Wait::Fence {
            victim: ballot,
            attempts,
        };
        let votes = Wait::Votes { votes: 1, needed: 2 };
        for (wait, voter, kind, word) in [
            (
                Wait::Device("gone".to_owned()),
                true,
                "device",
                "when it recovers",
            ),
            (
                fence(3),
                true,
                "fence",
                "fence DEVICE 00000000000028d5 --confirmed",
            ),
            (fence(0), true, "fence", "no agent"),
            (votes, true, "votes", "start another voter"),
            (
                server.clone(),
                true,
                "server",
                "If it is still running, check the network. If not, wait",
            ),
            (server, false, "server", "start a voter"),
            (Wait::Voter, false, "voter", "--server-addr"),
            (Wait::Others, true, "others", "stop the others too"),
            (Wait::Hook(Occasion::Elected), true, "hook", "--on-elected"),
        ] {
            let mut waiting = Waiting {
                wait,
                voter,
                leaving: false,
                time: Duration::from_secs(20),
            };
            let told = describe(&waiting);
            assert_eq!(
                (&told.fields["for"], &told.fields["seconds"]),
                (&json!(kind), &json!(20))
            );
            assert!(
                told.text.contains(word) && !told.text.contains("signal"),
                "{}",
                told.text
            );
            waiting.leaving = true;
            assert!(
                describe(&waiting)
                    .text
                    .contains("second signal forces an immediate exit")
            );
        }
    }
}
