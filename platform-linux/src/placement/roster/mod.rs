//! The *roster*: each voter that the leader hears, and what is wrong with it. Every voter takes
//! part, with or without a service. A leader before release 0.4.0 keeps no roster.
//!
//! - `desk`: the server's side.
//! - `visit`: reads the roster for a command, and orders a hand-over.
//! - `rival`: finds a leader that the disk of this host does not know.

mod desk;
mod rival;
mod visit;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

pub(super) use desk::{COMMANDS, Desk};
pub(crate) use rival::{greets, rival};
pub use visit::hand_over;
pub(crate) use visit::{Caller, Sighting, Silence};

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
    /// It has no seat, and never leads.
    #[default]
    #[serde(other)]
    OnlyVotes,
}

/// What a voter says of itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Voter {
    pub(crate) node: String,
    pub(crate) addr: SocketAddr,
    pub(crate) role: Role,
    /// Each part that does not work, with cause and remedy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) impaired: BTreeMap<Part, String>,
    /// Why this voter could not take over, by the examination of its set-up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unfit: Option<String>,
    /// Whether that reason would spoil a hand-over too, which needs no fence.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) cannot_lead: bool,
    /// Whether this voter has yet to find out if it could take over.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) examines: bool,
    /// `None` unless this voter's store serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) store: Option<Fill>,
    /// `None` on a volume with one disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) copies: Option<Copies>,
}

/// A message to the server.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    Voter(Box<Voter>),
    HandOver(MountId),
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Roster {
    pub(crate) leader: MountId,
    /// The voter to which the leader is about to hand over.
    pub(crate) target: Option<MountId>,
    pub(crate) voters: BTreeMap<MountId, Voter>,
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
        }
    }

    /// Why the leader must not hand over to this voter.
    pub(crate) fn refusal(&self) -> Option<&str> {
        let own = self.unfit.as_deref().filter(|_| self.cannot_lead);
        // The leader's consent replaces the witness.
        let impaired = self.impaired.iter().find(|(part, _)| **part != Part::Witness);
        let copies = self
            .copies
            .as_ref()
            .filter(|copies| copies.count < 2 || copies.obstacle.is_some());
        let copies = copies.map(|copies| copies.obstacle.as_ref().unwrap_or(&copies.message));
        match self.role {
            Role::OnlyVotes => Some("it has no seat"),
            _ => impaired
                .map(|(_, why)| why)
                .or(copies)
                .map(String::as_str)
                .or(own),
        }
    }

    /// Why this voter could not succeed a leader that dies.
    pub(crate) fn hindrance(&self) -> Option<&str> {
        let unknown = self.examines.then_some("it has just begun, and is not ready yet");
        let witness = self.impaired.get(&Part::Witness).map(String::as_str);
        self.refusal().or(witness).or(self.unfit.as_deref()).or(unknown)
    }

    fn can_vote(&self) -> bool {
        !self.impaired.contains_key(&Part::Disk) && !self.impaired.contains_key(&Part::SharedDisk)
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

    /// The votes that are left if the leader dies.
    pub(crate) fn other_votes(&self) -> usize {
        self.others().filter(|(_, voter)| voter.can_vote()).count()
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

    /// The names of the voters that would lead if the leader died now.
    pub(crate) fn successors(&self, quorum: usize) -> Vec<String> {
        // A standby that is frozen or cut off has not said yet that its copy is behind.
        let has_copy = self
            .leading()
            .and_then(|leader| leader.copies.as_ref())
            .is_none_or(|copies| copies.count == 2);
        let has_votes = self.other_votes() >= quorum && has_copy;
        let able = self
            .others()
            .filter(|(_, voter)| has_votes && voter.hindrance().is_none());
        let mut names = Vec::from_iter(able.map(|(_, voter)| self.name_of(voter)));
        names.sort();
        names
    }

    /// The voter to hand over to: the one with this name or address, or else any that can lead.
    pub(crate) fn choose(&self, name: Option<&str>) -> Result<MountId, String> {
        let is_meant = |id, voter: &Voter| match name {
            Some(name) => [
                voter.node.clone(),
                voter.addr.to_string(),
                voter.addr.ip().to_string(),
            ]
            .iter()
            .any(|known| known == name),
            None => id != self.leader && voter.role != Role::OnlyVotes,
        };
        let mut meant = Vec::from_iter(self.voters.iter().filter(|&(&id, voter)| is_meant(id, voter)));
        meant.sort_by_key(|(_, voter)| (voter.refusal().is_some(), voter.hindrance().is_some()));
        match (name, &meant[..]) {
            (None, []) => Err("the leader hears no other host that may lead".to_owned()),
            (Some(name), []) => Err(format!(
                "the leader hears no host {name}; expected a name or an address from `ostrakon status`"
            )),
            (Some(name), [_, _, ..]) => Err(format!(
                "several voters are called {name}. Give the address and port of one"
            )),
            (_, [(id, _), ..]) if **id == self.leader => Ok(self.leader),
            (_, [(id, voter), ..]) => match voter.refusal() {
                Some(why) => Err(format!("{} cannot lead: {why}", self.name_of(voter))),
                None => Ok(**id),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Voter 1 leads.
    pub(super) fn roster(nodes: &[&str]) -> Roster {
        let voter = |(id, node): (u8, &&str)| {
            let addr = ([10, 0, 0, id], 340).into();
            (id.into(), Voter::new((*node).to_owned(), addr, Role::Server))
        };
        Roster {
            leader: 1,
            target: None,
            voters: (1..).zip(nodes).map(voter).collect(),
        }
    }

    #[test]
    fn each_hindrance_leaves_no_successor_and_only_some_forbid_a_hand_over() {
        assert_eq!(roster(&["a", "b"]).successors(1), ["b"]);
        type Hindrance = fn(&mut Voter);
        let hindrances: [(Hindrance, bool); 5] = [
            (|voter| voter.role = Role::OnlyVotes, false),
            (
                |voter| drop(voter.impaired.insert(Part::Disk, "gone".to_owned())),
                false,
            ),
            (
                |voter| (voter.unfit, voter.cannot_lead) = (Some(String::new()), true),
                false,
            ),
            (|voter| voter.unfit = Some("no fence".to_owned()), true),
            (|voter| voter.examines = true, true),
        ];
        for (hinder, may_be_chosen) in hindrances {
            let mut roster = roster(&["a", "b"]);
            hinder(roster.voters.get_mut(&2).unwrap());
            assert!(roster.successors(1).is_empty(), "{roster:?}");
            assert_eq!(roster.choose(None).is_ok(), may_be_chosen, "{roster:?}");
        }
    }

    #[test]
    fn a_voter_without_its_disk_does_not_count_for_the_quorum() {
        let mut roster = roster(&["a", "b", "c"]);
        assert_eq!(roster.successors(2), ["b", "c"]);
        let third = roster.voters.get_mut(&3).unwrap();
        third.impaired.insert(Part::Disk, String::new());
        assert!(roster.successors(2).is_empty());
    }

    #[test]
    fn clones_with_one_name_are_told_apart_by_their_addresses() {
        let roster = roster(&["a", "a"]);
        assert_eq!(roster.successors(1), ["10.0.0.2:340"]);
        assert!(roster.choose(Some("a")).unwrap_err().contains("several"));
        assert_eq!(roster.choose(Some("10.0.0.2")), Ok(2));
    }

    #[test]
    fn a_part_of_a_later_release_still_hinders() {
        let text =
            r#"{"node":"b","addr":"10.0.0.2:340","role":"server","impaired":{"fan":"stands"},"new":1}"#;
        let voter: Voter = serde_json::from_str(text).unwrap();
        assert_eq!(voter.hindrance(), Some("stands"));
    }
}
