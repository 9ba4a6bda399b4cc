//! The *roster*: the leader's list of reachable voters and their faults. Every voter reports to it, with
//! or without a service. A leader before release 0.4.0 keeps no roster.
//!
//! - `server`: the leader's side.
//! - `admin`, `switchover`: an operator command's connection to the leader, and a planned leader change.
//! - `growth`: the commands and responses of an online growth.
//! - `rival`: detects a running leader that this host's disk does not show.

mod admin;
mod growth;
mod rival;
mod server;
mod switchover;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

pub(crate) use admin::{ARRIVAL_TIME, AdminClient, NoReplyReason};
pub(crate) use growth::{GrowthCommand, GrowthGoal, GrowthResponse, GrowthStep};
pub(crate) use rival::{rival, sends_challenge};
pub(super) use server::{COMMANDS, RosterServer};
pub use switchover::hand_over;
pub(crate) use switchover::{MoveError, Switchover};

use super::MountId;
use crate::host::{Copies, Fill, Part};

/// What a voter does when it wins an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    /// It runs the server, and the store if there is one.
    Server,
    /// It also runs a service.
    Service,
    /// It never leads, because it holds no *seat* (one of the slots for hosts that may lead).
    #[default]
    #[serde(other)]
    OnlyVotes,
}

/// A voter's report about itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Voter {
    pub(crate) node: String,
    pub(crate) addr: SocketAddr,
    pub(crate) role: Role,
    /// Each failed component, with cause and remedy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) impaired: BTreeMap<Part, String>,
    /// Why this voter could not take over, according to its self-check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unfit: Option<String>,
    /// Whether that reason also prevents a planned switchover, which needs no fence.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) cannot_lead: bool,
    /// Whether this voter's self-check is still pending.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) examines: bool,
    /// Space usage, if this voter serves the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) store: Option<Fill>,
    /// Replication status, in replicated mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) copies: Option<Copies>,
    /// Whether this voter supports online growth. `false` before release 0.6.0.
    #[serde(default)]
    pub(crate) grows: bool,
    /// This voter has led the store, and found format 4. Only a voter that `grows` can lead that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_large_store: bool,
    /// The response to the growth command with this id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) growth: Option<(u64, GrowthResponse)>,
}

/// A message to the leader.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    Voter(Box<Voter>),
    HandOver(MountId),
    Grow(GrowthCommand),
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Roster {
    pub(crate) leader: MountId,
    /// The voter to which the leader is about to hand over.
    pub(crate) target: Option<MountId>,
    pub(crate) voters: BTreeMap<MountId, Voter>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) growth: Option<GrowthCommand>,
}

impl Voter {
    pub(crate) const fn new(node: String, addr: SocketAddr, role: Role) -> Self {
        Self {
            node,
            addr,
            role,
            impaired: BTreeMap::new(),
            unfit: None,
            cannot_lead: false,
            examines: false,
            store: None,
            copies: None,
            grows: true,
            has_large_store: false,
            growth: None,
        }
    }
}

impl Roster {
    pub(crate) fn leading(&self) -> Option<&Voter> {
        self.voters.get(&self.leader)
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = (MountId, &Voter)> {
        let all = self.voters.iter().map(|(&id, voter)| (id, voter));
        all.filter(|&(id, _)| id != self.leader)
    }

    pub(crate) fn has_service(&self) -> bool {
        self.voters.values().any(|voter| voter.role == Role::Service)
    }

    /// The name of a voter's host, or its address if that name is not unique.
    pub(crate) fn name_of(&self, voter: &Voter) -> String {
        match self
            .voters
            .values()
            .filter(|each| each.node == voter.node)
            .count()
        {
            1 => voter.node.clone(),
            _ => voter.addr.to_string(),
        }
    }
}
