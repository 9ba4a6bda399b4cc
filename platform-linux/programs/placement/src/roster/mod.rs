//! The *roster*: the leader's list of reachable voters and their faults. Every voter reports to it, with
//! or without a service. A firmware leader keeps no roster.
//!
//! - `server`: the leader's side.
//! - `admin`, `switchover`: an operator command's connection to the leader, and a planned leader change.
//! - `access`: compares which clients the etcd gateways admit.
//! - `departures`: marks the voters that are stopping.
//! - `growth`: the commands and responses of an online growth.
//! - `port`: the ports of a standby that its peers test.
//! - `release`: recognizes a voter that is too old.
//! - `rival`: detects a running leader that this host's disk does not show.

mod access;
mod admin;
mod admin_link;
mod departures;
mod growth;
mod port;
mod release;
mod rival;
mod server;
mod switchover;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use ostrakon_host::{Copies, Fill, Part};
use ostrakon_linux_shim::untrusted::shorten;
use serde::{Deserialize, Serialize};

pub(crate) use access::AccessGap;
pub use access::ClientAccess;
pub use access::{Admitted, NameKind, TlsAccess, name_covers};
pub use access::{Fingerprint, Issuer};
pub use admin::ARRIVAL_TIME;
pub use admin::{AdminClient, NoReplyReason};
pub(super) use departures::Departures;
pub use growth::{GrowthCommand, GrowthGoal, GrowthResponse, GrowthStep};
pub(crate) use port::Port;
pub(crate) use release::UnsupportedRelease;
pub use rival::serves_other_volume;
pub use rival::{answering_leader, rival, sends_challenge};
pub(crate) use rival::{is_listening, search_rival};
pub(super) use server::{COMMANDS, RosterServer};
pub(crate) use switchover::HANDBACK_TIME;
pub use switchover::hand_over;
pub use switchover::{MoveError, Switchover, UncleanStop};

use super::chunks::MESSAGE_BYTES_MAX;
use super::{Blocker, MountId};

/// Settings that should agree on all hosts, by their keys.
pub type Settings = BTreeMap<String, String>;

/// What a voter does when it wins an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// It runs the server, and the store if there is one.
    Server,
    /// It also runs a service.
    Service,
    /// It never leads, because it holds no *seat* (one of the slots for hosts that may lead).
    #[default]
    #[serde(other)]
    OnlyVotes,
}

/// A voter's report about itself. It travels as JSON, where most fields are omitted while they have their
/// default. The roster has the last report of each voter.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Voter {
    /// The host's name, which need not be unique.
    pub node: String,
    /// The address of its server, while it leads.
    pub addr: SocketAddr,
    pub role: Role,

    // Health, and fitness to take over.
    /// Each failed component, with cause and remedy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub impaired: BTreeMap<Part, String>,
    /// Why this voter could not take over, according to its self-check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfit: Option<String>,
    /// Whether `unfit` also prevents a planned switchover, which needs no fence.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cannot_lead: bool,
    /// Whether `unfit` is a filesystem without the service's stamp. A leader reports this one too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_refused_filesystem: bool,
    /// Whether this voter's self-check is still pending.
    #[serde(rename = "examines", default, skip_serializing_if = "std::ops::Not::not")]
    pub self_check_pending: bool,

    // The store and its replicas.
    /// Space usage, if this voter serves the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<Fill>,
    /// Replication status, in replicated mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<Copies>,
    /// The response to the growth command with this id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub growth: Option<(u64, GrowthResponse)>,

    // Configuration, and the risks in it.
    /// The version of ostrakon that this voter runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// Its values of the settings that should agree on all hosts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: Settings,
    /// If this voter runs an etcd gateway, those of its settings that differ from the defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<Settings>,
    /// Findings that put data at risk, with their remedies. Not in `impaired`, which blocks a switchover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub risks: Vec<String>,
    /// The names of the hazards that this host has, and that its operator has accepted.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub accepted_hazards: BTreeSet<String>,
    /// The addresses of the voters that it has fenced, and that have not returned.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub fenced_hosts: BTreeSet<SocketAddr>,
    /// The index in `risks` of the finding that is also in `unfit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfit_risk: Option<usize>,
    /// The fence timeout with which this voter has started, if it has an agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence_timeout_ms: Option<u64>,

    // Reachability.
    /// Whether this standby accepts probes at `addr`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub listens: bool,
    /// Where this voter accepts the replication link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_addr: Option<SocketAddr>,
    /// The ports of standbys to which this voter cannot connect.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unreachable: BTreeSet<SocketAddr>,
    /// Where this voter's etcd gateway accepts clients from other machines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_addr: Option<SocketAddr>,
    /// Whether this voter can connect to the other voters' client ports. One in doubt is left out.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub client_ports: BTreeMap<SocketAddr, bool>,

    // The durable application.
    /// The name and version of the durable application that this voter runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application: Option<String>,
    /// Whether this voter leads a volume with a durable application, and does not serve it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_application_down: bool,
    /// How full the application's state is, while this voter serves it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application_usage: Option<Fill>,
    /// The name and version of the stored state, if this standby has found that it could serve that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub servable_state: Option<String>,

    // Fencing of clients.
    /// Why the first few quarantined clients are not fenced yet, by their IDs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fence_obstacles: BTreeMap<String, String>,
    /// Whether this voter knows that no fenced client's host is still booting after a start of all voters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_no_boots: bool,

    // The etcd gateway, and details of the faults in `impaired`.
    /// Which clients this voter's etcd gateway admits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<ClientAccess>,
    /// Whether the gateway process works, and its fault in `impaired` is in a TLS file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_invalid_certificate: bool,
    /// Whether the fault of the shared disk in `impaired` is proven, and not merely suspected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_copied_disk: bool,

    // Leading and stopping.
    /// Why the store on this leader fails every write, and the remedy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_failure: Option<String>,
    /// Why this leader's service could not stop cleanly, so that a switchover would end in a fence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_obstacle: Option<String>,
    /// What this voter waits for, if it is stopping. The leader sets this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopping: Option<String>,
    /// This voter's `fence-param`, which identifies it to the fence device. It is set only if the voter has
    /// fence agents, and so queries its standbys' devices when it leads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plug: Option<String>,
}

/// A message to the leader.
#[derive(Debug, Serialize, Deserialize)]
pub enum Message {
    /// The sender's own report.
    Voter(Box<Voter>),
    /// Asks for a switchover to this voter, on a volume without a service.
    HandOver(MountId),
    /// The next step of an online growth.
    Grow(GrowthCommand),
}

/// The voters' reports and the operator's pending commands, as the leader publishes them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Roster {
    pub leader: MountId,
    /// The voter to which the leader is about to hand over.
    pub target: Option<MountId>,
    pub voters: BTreeMap<MountId, Voter>,
    /// The current step of an online growth. The voters respond in their reports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub growth: Option<GrowthCommand>,
}

impl Voter {
    /// The report of a healthy voter of this release.
    pub fn new(node: String, addr: SocketAddr, role: Role) -> Self {
        Self {
            node,
            addr,
            role,
            impaired: BTreeMap::new(),
            unfit: None,
            cannot_lead: false,
            has_refused_filesystem: false,
            self_check_pending: false,
            store: None,
            copies: None,
            growth: None,
            release: Some(env!("CARGO_PKG_VERSION").to_owned()),
            settings: Settings::new(),
            gateway: None,
            risks: Vec::new(),
            accepted_hazards: BTreeSet::new(),
            fenced_hosts: BTreeSet::new(),
            unfit_risk: None,
            fence_timeout_ms: None,
            listens: false,
            replication_addr: None,
            unreachable: BTreeSet::new(),
            client_addr: None,
            client_ports: BTreeMap::new(),
            application: None,
            is_application_down: false,
            application_usage: None,
            servable_state: None,
            fence_obstacles: BTreeMap::new(),
            awaits_no_boots: false,
            access: None,
            has_invalid_certificate: false,
            has_copied_disk: false,
            write_failure: None,
            stop_obstacle: None,
            stopping: None,
            plug: None,
        }
    }

    /// The report as a message. The longest texts are shortened until it fits, because the leader rejects
    /// a longer one, and would then miss this voter.
    pub(super) fn to_message(&self) -> Message {
        let mut voter = self.clone();
        loop {
            let message = Message::Voter(Box::new(voter.clone()));
            if serde_json::to_vec(&message).is_ok_and(|text| text.len() <= MESSAGE_BYTES_MAX) {
                return message;
            }

            let longest = (voter.impaired.values_mut())
                .chain(voter.fence_obstacles.values_mut())
                .chain(&mut voter.risks)
                .chain(&mut voter.unfit)
                .chain(&mut voter.write_failure)
                .chain(&mut voter.stop_obstacle)
                .chain(voter.settings.values_mut())
                .chain(voter.copies.iter_mut().flat_map(|replicas| {
                    replicas
                        .obstacle
                        .iter_mut()
                        .chain(&mut replicas.resync_risk)
                        .chain(&mut replicas.undo_obstacle)
                        .chain(&mut replicas.exports)
                        .chain([&mut replicas.message])
                }))
                .max_by_key(|text| text.len());
            match longest.filter(|text| !text.is_empty()) {
                // Cut a quarter off the longest text, and measure the message again.
                Some(text) => *text = shorten(text, text.chars().count() * 3 / 4),
                // `access` cannot be shortened. Omit it, and start again with the full texts.
                None if voter.access.is_some() => {
                    return Self {
                        access: None,
                        ..self.clone()
                    }
                    .to_message();
                }
                None => return message,
            }
        }
    }
}

impl Roster {
    /// The leader's own report, once it has sent one.
    pub fn leading(&self) -> Option<&Voter> {
        self.voters.get(&self.leader)
    }

    pub fn others(&self) -> impl Iterator<Item = (MountId, &Voter)> {
        let all = self.voters.iter().map(|(&id, voter)| (id, voter));
        all.filter(|&(id, _)| id != self.leader)
    }

    /// Why the other voters could not use this standby as their leader, if one of them cannot reach it.
    pub(crate) fn blocked_port(&self, standby: &Voter) -> Option<Blocker<'_>> {
        self.voters.values().find_map(|peer| {
            let port = standby
                .ports_to_test(peer.addr)
                .find(|port| peer.unreachable.contains(&port.addr))
                .or_else(|| standby.blocked_client_port(peer))?;
            Some(Blocker::Unreachable {
                addr: port.addr,
                from: &peer.node,
            })
        })
    }

    /// Why this voter's gateway would reject clients that another host admits. Only hosts that may lead count.
    pub fn access_gap<'a>(&'a self, voter: &'a Voter) -> Option<AccessGap<'a>> {
        if voter.role == Role::OnlyVotes {
            return None;
        }

        let own: &ClientAccess = voter.access.as_ref()?;
        self.voters
            .values()
            .filter(|peer| {
                peer.addr != voter.addr
                    && peer.role != Role::OnlyVotes
                    && !peer.impaired.contains_key(&Part::Gateway)
            })
            .find_map(|peer| {
                Some(AccessGap {
                    cause: own.gap(peer.access.as_ref()?)?,
                    peer: &peer.node,
                })
            })
    }

    pub(crate) fn has_service(&self) -> bool {
        self.voters.values().any(|voter| voter.role == Role::Service)
    }

    /// Whether the leader has reported, and no voter runs a service.
    pub fn lacks_service(&self) -> bool {
        self.leading().is_some() && !self.has_service()
    }

    /// The name of a voter's host, or its address if that name is not unique.
    pub fn name_of(&self, voter: &Voter) -> String {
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
