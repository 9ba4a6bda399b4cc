//! The JSON of `ostrakon status` and `ostrakon dump`. No other file knows the names of the fields.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::Value;

use crate::failure::{During, Failure, Result};

/// A ballot, or the bound up to which leaders can no longer write. Ordered by term, then by rid (16 hex
/// digits).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ballot {
    /// Term.
    pub term: u64,
    /// Rid of the node.
    pub rid: String,
}

/// A record of the client table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Client {
    /// Rid of the node.
    pub rid: String,
    /// Whether it votes.
    pub voter: bool,
}

/// The device as `ostrakon status` describes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// Votes that elect a leader.
    pub quorum_count: u64,
    /// Number of updates of the superblock.
    pub seq: u64,
    /// No leader with a ballot up to this one can ever write again.
    pub silent_up_to: Ballot,
    /// The serving leader's ballot, if any.
    pub server: Option<Ballot>,
    /// Address of the server.
    pub server_addr: Option<SocketAddr>,
    /// How often the last quorum has left.
    pub unmount_barrier: u64,
    /// The nodes in the client table.
    pub clients: Vec<Client>,
}

impl Status {
    pub(super) fn from_json(json: &Value) -> Result<Self> {
        let silent_up_to = &json["silent_up_to"];
        Ok(Self {
            quorum_count: number(json, "quorum_count")?,
            seq: number(json, "super_seq")?,
            silent_up_to: ballot(silent_up_to)?,
            server: optional(live(&json["server"]), ballot)?,
            server_addr: optional(&json["server_addr"], address)?,
            unmount_barrier: number(json, "unmount_barrier")?,
            clients: mounted(list(json, "clients")?)?,
        })
    }

    /// Whether this rid is recorded as mounted.
    pub fn is_mounted(&self, rid: &str) -> bool {
        self.clients.iter().any(|client| client.rid == rid)
    }

    /// Number of voters that are recorded as mounted.
    pub fn voters(&self) -> usize {
        self.clients.iter().filter(|client| client.voter).count()
    }
}

/// A valid block of the quorum region.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct QuorumBlock {
    /// Number of the block on the device.
    pub block: u64,
    /// Rid of the writer.
    pub rid: String,
    /// How many writes the writer had made.
    pub write_nr: u64,
    /// Term of the writer.
    pub term: u64,
}

/// The device as `ostrakon dump` describes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Dump {
    /// Valid blocks of the quorum region.
    pub quorum: Vec<QuorumBlock>,
    /// Blocks of the region that were never written.
    pub empty: Vec<u64>,
    /// Blocks of the region that are invalid, each with the reason.
    pub invalid: Vec<(u64, String)>,
}

impl Dump {
    pub(super) fn from_json(json: &Value) -> Result<Self> {
        let mut dump = Self {
            quorum: Vec::new(),
            empty: Vec::new(),
            invalid: Vec::new(),
        };
        for value in list(json, "quorum")? {
            let block = number(value, "block")?;
            match value["invalid"].as_str() {
                Some(reason) => dump.invalid.push((block, reason.to_owned())),
                None if value["empty"] == true => dump.empty.push(block),
                None => dump.quorum.push(QuorumBlock {
                    block,
                    rid: text(value, "rid")?,
                    write_nr: number(value, "write_nr")?,
                    term: number(value, "term")?,
                }),
            }
        }
        Ok(dump)
    }

    /// Numbers of all blocks of the region.
    pub fn region(&self) -> BTreeSet<u64> {
        let written = self.quorum.iter().map(|block| block.block);
        let invalid = self.invalid.iter().map(|(block, _)| *block);
        written.chain(invalid).chain(self.empty.iter().copied()).collect()
    }

    /// Blocks that this rid wrote.
    pub fn written_by(&self, rid: &str) -> Vec<&QuorumBlock> {
        self.quorum.iter().filter(|block| block.rid == rid).collect()
    }
}

/// The leader, or null if it stopped or was fenced, even though the superblock still names it.
fn live(server: &Value) -> &Value {
    if server["live"] == false {
        &Value::Null
    } else {
        server
    }
}

/// Records of mounted clients. The record of an evicted client stays so that the client can read
/// it.
fn mounted(records: &[Value]) -> Result<Vec<Client>> {
    let mounted = records.iter().filter(|record| record["evicted"] != true);
    mounted.map(client).collect()
}

fn ballot(value: &Value) -> Result<Ballot> {
    Ok(Ballot {
        term: number(value, "term")?,
        rid: text(value, "rid")?,
    })
}

fn client(value: &Value) -> Result<Client> {
    Ok(Client {
        rid: text(value, "rid")?,
        voter: value["voter"].as_bool().ok_or_else(|| missing(value, "voter"))?,
    })
}

fn address(value: &Value) -> Result<SocketAddr> {
    let text = value.as_str().ok_or_else(|| missing(value, "an address"))?;
    text.parse().during(format!("reading the address {text:?}"))
}

fn optional<T>(value: &Value, read: impl Fn(&Value) -> Result<T>) -> Result<Option<T>> {
    if value.is_null() {
        Ok(None)
    } else {
        read(value).map(Some)
    }
}

fn number(value: &Value, field: &str) -> Result<u64> {
    value[field].as_u64().ok_or_else(|| missing(value, field))
}

fn text(value: &Value, field: &str) -> Result<String> {
    value[field]
        .as_str()
        .map(str::to_owned)
        .ok_or_else(|| missing(value, field))
}

fn list<'a>(value: &'a Value, field: &str) -> Result<&'a Vec<Value>> {
    value[field].as_array().ok_or_else(|| missing(value, field))
}

fn missing(value: &Value, field: &str) -> Failure {
    Failure::new(format!("expected {field} in {value}"))
}
