//! A round with users and roles. Each request goes to etcd, and to either of two gateways.
//!
//! The gateway checks permissions as etcd 3.7 does. etcd 3.4 checks fewer, so the round leaves out nested
//! transactions, leases and previous values in their puts, watches without an end, and most lease calls.

use std::collections::BTreeMap;
use std::fmt::Debug;

use bytes::Bytes;
use ostrakon_harness::failure::Result;
use prost::Message;

use super::random::{LEASES, Random, Request};
use super::response::call;
use super::{Stats, equal};
use crate::client::{Client, Error};
use crate::messages::{Delete, Header, Op, Revoke, Txn};
use crate::requests::{UNBOUNDED, bytes, delete, get_all};

const STEPS: usize = 200;
const ROOT: &str = "root";
const USERS: [&str; 3] = ["ann", "bob", "cy"];
const ROLES: [&str; 3] = ["one", "two", "three"];
const PASSWORDS: [&str; 2] = ["first", "zweites Wört"];

/// They touch and overlap. No two begin with one key, because etcd would keep a replaced one then.
const RANGES: [(&str, &str); 8] = [
    ("\0", "a/1"),
    ("a", "b"),
    ("a\0", ""),
    ("a/", "a0"),
    ("a/2", "c"),
    ("b", ""),
    ("b\0", "c"),
    ("c", UNBOUNDED),
];

/// Each request of the service `Auth` has this form.
#[derive(Clone, PartialEq, Message)]
struct Fields {
    #[prost(bytes = "bytes", tag = "1")]
    first: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    second: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    third: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct Permission {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(string, tag = "2")]
    key: String,
    #[prost(string, tag = "3")]
    range_end: String,
}

/// Names, permissions or a token.
#[derive(Clone, PartialEq, Message)]
struct Items {
    #[prost(message, required, tag = "1")]
    header: Header,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    items: Vec<Bytes>,
}

fn fields(first: &str, second: impl Into<Bytes>, third: &'static str) -> Fields {
    Fields {
        first: first.to_owned().into(),
        second: second.into(),
        third: third.into(),
    }
}

struct Round<'a> {
    /// etcd, and both gateways.
    clients: [Client; 3],
    random: Random,
    /// The tokens from etcd and from a gateway.
    tokens: BTreeMap<&'static str, [String; 2]>,
    stats: &'a mut Stats,
}

/// The round begins and ends without users, keys and leases.
pub(super) fn play(clients: [Client; 3], random: Random, stats: &mut Stats) -> Result<()> {
    let mut round = Round {
        clients,
        random,
        tokens: BTreeMap::new(),
        stats,
    };
    for (method, second) in [
        ("AuthEnable", ""),
        ("UserAdd", PASSWORDS[0]),
        ("Authenticate", PASSWORDS[0]),
        ("AuthEnable", ""),
        ("UserGrantRole", ROOT),
        ("AuthEnable", ""),
    ] {
        round.manage(ROOT, method, &fields(ROOT, second, ""))?;
    }
    round.log_in(ROOT, PASSWORDS[0])?;
    for (user, role) in USERS.into_iter().zip(ROLES) {
        round.manage(ROOT, "UserAdd", &fields(user, PASSWORDS[0], ""))?;
        round.manage(ROOT, "RoleAdd", &fields(role, "", ""))?;
        round.manage(ROOT, "UserGrantRole", &fields(user, role, ""))?;
    }
    (0..STEPS).try_for_each(|_| round.step())?;
    round.manage(ROOT, "AuthDisable", &Fields::default())?;
    round.tokens.clear();
    for name in USERS.into_iter().chain(ROLES).chain([ROOT]) {
        round.manage(ROOT, "UserDelete", &fields(name, "", ""))?;
        round.manage(ROOT, "RoleDelete", &fields(name, "", ""))?;
    }
    LEASES
        .into_iter()
        .try_for_each(|id| round.send(ROOT, &Request::Revoke(Revoke { id })))?;
    round.send(
        ROOT,
        &Request::Op(Op::Delete(Delete {
            range_end: bytes(UNBOUNDED),
            ..delete(UNBOUNDED)
        })),
    )
}

fn is_checked_alike(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).all(|step| match &step.op {
        Some(Op::Put(put)) => put.lease == 0 && !put.prev_kv,
        Some(Op::Txn(_)) => false,
        _ => true,
    })
}

impl Round<'_> {
    /// Asks etcd and one gateway. A user that has not logged in sends no token.
    fn both<T>(&mut self, user: &str, call: impl Fn(&Client) -> T) -> [T; 2] {
        let places = [(0, 0), (self.random.pick(&[1, 2]), 1)];
        places.map(|(client, token)| {
            self.clients[client].token = self.tokens.get(user).map(|tokens| tokens[token].clone());
            call(&self.clients[client])
        })
    }

    /// Returns whether both accepted the request.
    fn compare<T: PartialEq + Debug>(
        &mut self,
        user: &str,
        request: &impl Debug,
        call: impl Fn(&Client) -> std::result::Result<T, Error>,
    ) -> Result<bool> {
        let responses = self.both(user, call);
        equal(&(user, request), &responses)?;
        self.stats.count(&responses[0]).map(|()| responses[0].is_ok())
    }

    fn manage(&mut self, user: &str, method: &str, request: &Fields) -> Result<bool> {
        self.compare(user, &(method, request), |client| {
            client.call_method::<Items>(&format!("Auth/{method}"), request)
        })
    }

    fn send(&mut self, user: &str, request: &Request) -> Result<()> {
        self.compare(user, request, |client| call(client, request))?;
        let after = self.both(ROOT, |client| client.call(&get_all()));
        equal(&("all keys after", user, request), &after)?;
        let [after, _] = after;
        self.random.now = after?.header.revision;
        Ok(())
    }

    fn log_in(&mut self, user: &'static str, password: &'static str) -> Result<()> {
        let login = fields(user, password, "");
        match self.both("", |client| {
            client.call_method::<Items>("Auth/Authenticate", &login)
        }) {
            [Ok(theirs), Ok(ours)] => {
                let token = |response: Items| String::from_utf8_lossy(&response.items.concat()).into_owned();
                self.tokens.insert(user, [token(theirs), token(ours)]);
                Ok(())
            }
            responses => equal(&login, &responses).and_then(|()| self.stats.count(&responses[0])),
        }
    }

    fn step(&mut self) -> Result<()> {
        let user = self.random.pick(&USERS);
        // etcd revokes only one token of a user whose password changes, so each user has only one.
        if !self.tokens.contains_key(user) && !self.random.one_in(4) {
            let password = self.random.pick(&PASSWORDS);
            return self.log_in(user, password);
        }
        match self.random.pick(&[0, 0, 0, 1, 2, 3, 4, 4, 4, 4]) {
            0 => self.change(ROOT),
            1 => self.change(user),
            2 if self.tokens.contains_key(user) => {
                let watch = self.random.watch(self.random.now);
                let watch = crate::messages::Watch {
                    start_revision: 0,
                    ..watch
                };
                if watch.range_end == UNBOUNDED {
                    return Ok(());
                }
                let begin =
                    |client: &Client| client.watch(watch.clone()).map(|(_, first)| first.cancel_reason);
                self.compare(user, &watch, begin).map(drop)
            }
            3 => self.use_keys(ROOT),
            _ => self.use_keys(user),
        }
    }

    fn use_keys(&mut self, user: &str) -> Result<()> {
        let request = self.random.request(false);
        match &request {
            Request::Op(Op::Txn(txn)) if !is_checked_alike(txn) => Ok(()),
            Request::Op(_) => self.send(user, &request),
            Request::Grant(_) | Request::Revoke(_) if self.tokens.contains_key(user) => {
                self.send(user, &request)
            }
            _ => self.send(ROOT, &request),
        }
    }

    fn change(&mut self, actor: &str) -> Result<()> {
        let user = self.random.pick(&USERS);
        let role = self.random.pick(&ROLES);
        let password = self.random.pick(&PASSWORDS);
        let (key, range_end) = self.random.pick(&RANGES);
        let permission = Permission {
            kind: self.random.pick(&[0, 1, 2, 2]),
            key: key.into(),
            range_end: range_end.into(),
        };
        let choices = [
            (
                12,
                "RoleGrantPermission",
                fields(role, permission.encode_to_vec(), ""),
            ),
            (3, "RoleRevokePermission", fields(role, key, range_end)),
            (5, "UserGrantRole", fields(user, role, "")),
            (1, "UserGrantRole", fields(user, ROOT, "")),
            (2, "UserRevokeRole", fields(user, role, "")),
            (2, "UserRevokeRole", fields(user, ROOT, "")),
            (3, "UserAdd", fields(user, password, "")),
            (1, "UserChangePassword", fields(user, password, "")),
            (1, "UserDelete", fields(user, "", "")),
            (3, "RoleAdd", fields(role, "", "")),
            (1, "RoleDelete", fields(role, "", "")),
            (3, "UserGet", fields(user, "", "")),
            (3, "RoleGet", fields(role, "", "")),
            (1, "UserList", Fields::default()),
            (1, "RoleList", Fields::default()),
            (1, "UserAdd", Fields::default()),
            (1, "UserDelete", fields(ROOT, "", "")),
            (1, "RoleDelete", fields(ROOT, "", "")),
            (1, "UserRevokeRole", fields(ROOT, ROOT, "")),
        ];
        let weighted: Vec<_> = choices
            .iter()
            .flat_map(|choice| std::iter::repeat_n(choice, choice.0))
            .collect();
        let (_, method, request) = self.random.pick(&weighted);
        if self.manage(actor, method, request)? && ["UserChangePassword", "UserDelete"].contains(method) {
            self.send(user, &Request::Op(Op::Range(get_all())))?;
            self.tokens.remove(user);
        }
        Ok(())
    }
}
