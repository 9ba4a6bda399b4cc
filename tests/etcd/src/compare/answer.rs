//! Sends a request, and removes from its response what may differ between two correct servers.

use std::fmt::Debug;

use super::random::Request;
use crate::client::{Client, Error};
use crate::messages::{Done, LeaseAnswer, Leases, LeasesAnswer, Op, OpAnswer, TimeToLiveAnswer};

#[derive(PartialEq, Debug)]
pub(super) enum Answer {
    Op(OpAnswer),
    Done(Done),
    Lease(LeaseAnswer),
    TimeToLive(TimeToLiveAnswer),
    Leases(LeasesAnswer),
}

pub(super) fn ask(client: &Client, request: &Request) -> Result<Answer, Error> {
    Ok(match request {
        Request::Op(Op::Range(range)) => Answer::Op(OpAnswer::Range(client.call(range)?)),
        Request::Op(Op::Put(put)) => Answer::Op(OpAnswer::Put(client.call(put)?)),
        Request::Op(Op::Delete(delete)) => Answer::Op(OpAnswer::Delete(client.call(delete)?)),
        Request::Op(Op::Txn(txn)) => Answer::Op(OpAnswer::Txn(client.call(txn)?)),
        Request::Compact(compact) => Answer::Done(client.call(compact)?),
        Request::Revoke(revoke) => Answer::Done(client.call(revoke)?),
        Request::Grant(grant) => Answer::Lease(client.call(grant)?),
        Request::KeepAlive(keep_alive) => Answer::Lease(client.call(keep_alive)?),
        Request::TimeToLive(time_to_live) => {
            let mut answer = client.call(time_to_live)?;
            // The time left depends on the clock, and etcd lists the keys in the order of a hash map.
            if (1..=answer.granted_ttl).contains(&answer.ttl) {
                answer.ttl = answer.granted_ttl;
            }
            answer.keys.sort();
            Answer::TimeToLive(answer)
        }
        Request::Leases => {
            let mut answer = client.call(&Leases {})?;
            answer.leases.sort_by_key(|lease| lease.id);
            Answer::Leases(answer)
        }
    })
}

/// The debug text of a message, without the fields that have their default.
pub(super) fn brief(message: &impl Debug) -> String {
    let text = format!("{message:?}").replace(" }", ", }").replace("{ ", "{, ");
    let defaults = [": 0", ": false", ": b\"\"", ": \"\"", ": None", ": []"];
    let has_value = |field: &&str| !defaults.iter().any(|default| field.ends_with(default));
    let fields = Vec::from_iter(text.split(", ").filter(has_value));
    fields.join(", ").replace("{, ", "{ ").replace(", }", " }")
}
