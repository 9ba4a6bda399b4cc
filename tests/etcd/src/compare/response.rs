//! Sends a request, and removes from its response what may differ between two correct servers.

use std::fmt::Debug;

use super::random::Request;
use crate::client::{Client, Error};
use crate::messages::{Done, LeaseResponse, Leases, LeasesResponse, Op, OpResponse, TimeToLiveResponse};

#[derive(PartialEq, Debug)]
pub(super) enum Response {
    Op(OpResponse),
    Done(Done),
    Lease(LeaseResponse),
    TimeToLive(TimeToLiveResponse),
    Leases(LeasesResponse),
}

pub(super) fn call(client: &Client, request: &Request) -> Result<Response, Error> {
    Ok(match request {
        Request::Op(Op::Range(range)) => Response::Op(OpResponse::Range(client.call(range)?)),
        Request::Op(Op::Put(put)) => Response::Op(OpResponse::Put(client.call(put)?)),
        Request::Op(Op::Delete(delete)) => Response::Op(OpResponse::Delete(client.call(delete)?)),
        Request::Op(Op::Txn(txn)) => Response::Op(OpResponse::Txn(client.call(txn)?)),
        Request::Compact(compact) => Response::Done(client.call(compact)?),
        Request::Revoke(revoke) => Response::Done(client.call(revoke)?),
        Request::Grant(grant) => Response::Lease(client.call(grant)?),
        Request::KeepAlive(keep_alive) => Response::Lease(client.call(keep_alive)?),
        Request::TimeToLive(time_to_live) => {
            let mut response = client.call(time_to_live)?;
            // The time left depends on the clock, and etcd lists the keys in the order of a hash map.
            if (1..=response.granted_ttl).contains(&response.ttl) {
                response.ttl = response.granted_ttl;
            }
            response.keys.sort();
            Response::TimeToLive(response)
        }
        Request::Leases => {
            let mut response = client.call(&Leases {})?;
            response.leases.sort_by_key(|lease| lease.id);
            Response::Leases(response)
        }
    })
}

/// The debug text of a message, without the fields that have their default.
pub(super) fn brief(message: &impl Debug) -> String {
    let text = format!("{message:?}").replace(" }", ", }").replace("{ ", "{, ");
    let defaults = [": 0", ": false", ": b\"\"", ": \"\"", ": None", ": []"];
    let has_value = |field: &&str| !defaults.iter().any(|default| field.ends_with(default));
    let fields: Vec<_> = text.split(", ").filter(has_value).collect();
    fields.join(", ").replace("{, ", "{ ").replace(", }", " }")
}
