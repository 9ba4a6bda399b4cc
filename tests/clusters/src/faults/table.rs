//! The fault matrix: how each fault is injected, and the expected outcome.

use std::fmt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use ostrakon_harness::failure::Result;
use rustix::process::Signal;

use super::pair::{GATEWAY, LEADER, Pair, STANDBY};

/// What the hosts run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    /// `ostrakon etcd`, with seats.
    Etcd,
    /// `ostrakon run`, with a fence agent.
    Run,
    /// `ostrakon etcd`, with a witness. A host's disk is its replica.
    Replicas,
    /// `ostrakon mount NAME`, with a fence agent and a store, but no service.
    Mount,
}

/// The host that has the fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum Victim {
    Leader,
    Standby,
    Both,
}

/// A component and its failure mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum Fault {
    LinkGone,
    /// The network manager removes the address with the carrier.
    LinkAndAddressGone,
    /// The carrier stays, and no packet arrives.
    LinkHangs,
    /// The link goes while the machine of --must-reach is off.
    LinkGoneAfterGateway,
    LinkSlow,
    LinkFlaps,
    AddressGone,
    AddressFlaps,
    DiskGone,
    DiskHangs,
    DiskWritesHang,
    DiskSlow,
    DiskFlaps,
    ProcessGone,
    ProcessHangs,
    ProcessSlow,
    ProcessFlaps,
    RoomShort,
    RoomGone,
    /// The floating IP is on a second network, whose link flaps. The cluster network works.
    SecondNetworkFlaps,
    /// The quorum is 2, so the healthy standby could not be elected either.
    DiskGoneOfThreeHosts,
    DiskWritesHangOfThreeHosts,
    /// A firewall blocks the server address.
    PortDropped,
    PortRejected,
    /// A switchover begins before any probe has noticed the firewall.
    PortDroppedBeforeMove,
    /// A firewall blocks the etcd gateway's port on one host only.
    ClientPortDropped,
    /// The etcd gateway dies, and cannot start again.
    GatewayGone,
    GatewayHangs,
    /// A finding of `check`: the program of a hook is missing.
    HookGone,
    /// Another one: an unrelated file has the name of the undo file.
    UndoBlocked,
    WitnessHangs,
    WitnessLost,
    PutOnStandby,
    Maintenance,
    /// The quorum is 2, and the third voter runs no service.
    SwitchRestartWithThirdVoter,
    LinkHangsWithThirdVoter,
    ProcessGoneWithThirdVoter,
    /// The program exits soon after its start, and has no health check.
    ServiceExits,
    /// Another volume's leader answers at the dead leader's address.
    OtherVolumeAtAddress,
    CertificateExpired,
    CertificateOfOtherHost,
    CertificateOfOtherCa,
    CertificateOfOtherKey,
    /// The host trusts another client CA.
    CertificateOfClientsRejected,
    /// The witness is on the replicas' filesystem, behind a bind mount of its own.
    WitnessBesideReplica,
    /// The voter is stopped, and its program needs 20 s to exit.
    ServiceStopsSlowly,
    /// All voters are stopped, and wait for a plain client. With a service, the quorum is 2.
    LastQuorumStops,
}

/// One row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub struct Row {
    pub program: Program,
    pub victim: Victim,
    pub fault: Fault,
}

/// What the operator must be told.
pub(super) enum Symptom {
    /// No host could take over.
    NoSuccessor,
    /// No successor, because of this component of the faulty host.
    Impaired(usize, &'static str),
    /// No successor, because this host cannot write.
    Unfit(usize),
    /// A warning about this component, with this text. Another host may still be able to take over.
    Degraded(usize, &'static str, &'static str),
    /// The store is low on space, reported with this text.
    Room(&'static str),
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut name = String::new();
        for letter in format!("{:?}{:?}{:?}", self.program, self.victim, self.fault).chars() {
            name.extend((letter.is_uppercase() && !name.is_empty()).then_some(' '));
            name.push(letter.to_ascii_lowercase());
        }
        f.pad(&name)
    }
}

const fn ms(time: u64) -> Duration {
    Duration::from_millis(time)
}

impl Row {
    pub(super) fn all() -> Vec<Self> {
        use Fault::*;
        let of_leader = [LinkGoneAfterGateway, RoomShort, RoomGone, WitnessLost];
        let of_both = [LinkGone, LinkAndAddressGone, LinkHangs];
        let of_one = [
            LinkSlow,
            LinkFlaps,
            AddressGone,
            AddressFlaps,
            DiskGone,
            DiskHangs,
            DiskWritesHang,
            DiskSlow,
            DiskFlaps,
            ProcessGone,
            ProcessHangs,
            ProcessSlow,
            ProcessFlaps,
            HookGone,
            UndoBlocked,
            ClientPortDropped,
            GatewayGone,
            GatewayHangs,
            WitnessHangs,
        ];
        let of_standby = [PortDropped, PortRejected, PortDroppedBeforeMove];
        let faults = [
            (Victim::Leader, [&of_both[..], &of_one, &of_leader].concat()),
            (Victim::Standby, [&of_both[..], &of_one, &of_standby].concat()),
            (Victim::Both, of_both.to_vec()),
        ];
        let mut rows = Vec::new();
        for program in [Program::Etcd, Program::Run, Program::Replicas] {
            for (victim, faults) in faults.clone() {
                rows.extend(faults.into_iter().map(|fault| Self {
                    program,
                    victim,
                    fault,
                }));
            }
        }
        rows.retain(|row| match row.fault {
            ClientPortDropped | GatewayGone | GatewayHangs => row.program != Program::Run,
            HookGone => row.program == Program::Run,
            UndoBlocked | WitnessHangs | WitnessLost => row.program == Program::Replicas,
            _ => true,
        });
        let of_service = [
            (Victim::Standby, PutOnStandby),
            (Victim::Standby, Maintenance),
            (Victim::Leader, SecondNetworkFlaps),
            (Victim::Both, SecondNetworkFlaps),
            (Victim::Both, SwitchRestartWithThirdVoter),
            (Victim::Leader, LinkHangsWithThirdVoter),
            (Victim::Leader, ProcessGoneWithThirdVoter),
            (Victim::Standby, ServiceExits),
            (Victim::Leader, ServiceStopsSlowly),
            (Victim::Both, LastQuorumStops),
            (Victim::Standby, DiskGoneOfThreeHosts),
            (Victim::Standby, DiskWritesHangOfThreeHosts),
        ];
        let program = Program::Run;
        rows.extend(of_service.map(|(victim, fault)| Self {
            program,
            victim,
            fault,
        }));
        let of_store = [
            (Program::Etcd, Victim::Leader, OtherVolumeAtAddress),
            (Program::Etcd, Victim::Leader, CertificateExpired),
            (Program::Etcd, Victim::Standby, CertificateExpired),
            (Program::Etcd, Victim::Standby, CertificateOfOtherHost),
            (Program::Etcd, Victim::Standby, CertificateOfOtherCa),
            (Program::Etcd, Victim::Standby, CertificateOfOtherKey),
            (Program::Etcd, Victim::Standby, CertificateOfClientsRejected),
            (Program::Replicas, Victim::Leader, WitnessBesideReplica),
            (Program::Etcd, Victim::Both, LastQuorumStops),
            (Program::Mount, Victim::Both, LastQuorumStops),
            (Program::Mount, Victim::Leader, ProcessGone),
        ];
        rows.extend(of_store.map(|(program, victim, fault)| Self {
            program,
            victim,
            fault,
        }));
        rows
    }

    /// The third voter runs on the gateway.
    pub(super) const fn voters(self) -> usize {
        match self.fault {
            Fault::DiskGoneOfThreeHosts | Fault::DiskWritesHangOfThreeHosts => 3,
            Fault::LastQuorumStops if matches!(self.program, Program::Run) => 3,
            _ if self.has_plain_voter() => 3,
            _ => 2,
        }
    }

    pub(super) const fn has_plain_voter(self) -> bool {
        use Fault::*;
        matches!(
            self.fault,
            SwitchRestartWithThirdVoter | LinkHangsWithThirdVoter | ProcessGoneWithThirdVoter
        )
    }

    pub(super) const fn has_tls(self) -> bool {
        self.rejects_clients() || matches!(self.fault, Fault::CertificateOfOtherKey)
    }

    /// Whether `drill`, and `check` on the victim, must fail.
    pub(super) const fn rejects_clients(self) -> bool {
        use Fault::*;
        matches!(
            self.fault,
            CertificateExpired | CertificateOfOtherHost | CertificateOfOtherCa | CertificateOfClientsRejected
        )
    }

    /// Whether the leader must hand over, although the standby's gateway serves without that.
    pub(super) const fn hands_over(self) -> bool {
        matches!(
            (self.victim, self.fault),
            (Victim::Leader, Fault::GatewayGone | Fault::CertificateExpired)
        )
    }

    /// Whether `move` and `drill` are run, and must refuse.
    pub(super) const fn blocks_move(self) -> bool {
        use Fault::*;
        matches!(
            (self.victim, self.fault),
            (
                Victim::Standby,
                PortDropped | PortRejected | ClientPortDropped | GatewayGone | PutOnStandby | Maintenance
            )
        )
    }

    /// Whether a command must be advised.
    pub(super) const fn has_remedy(self) -> bool {
        use Fault::*;
        matches!(
            self.fault,
            RoomShort | RoomGone | WitnessLost | PutOnStandby | Maintenance | ServiceExits
        )
    }

    pub(super) const fn victims(self) -> &'static [usize] {
        match self.victim {
            Victim::Leader => &[LEADER],
            Victim::Standby => &[STANDBY],
            Victim::Both => &[LEADER, STANDBY],
        }
    }

    /// The host on which the service must be available. A gateway also works on a non-leader.
    pub(super) fn server(self) -> Option<usize> {
        use Fault::*;
        match (self.victim, self.fault) {
            (_, SwitchRestartWithThirdVoter | LastQuorumStops) => None,
            // Each host first yields to the other, and then either may claim the witness.
            (Victim::Both, _) if self.program == Program::Replicas => None,
            (Victim::Standby | Victim::Both, _) | (_, RoomShort | RoomGone | HookGone) => Some(LEADER),
            (Victim::Leader, LinkSlow | DiskSlow | ProcessSlow) if self.program == Program::Run => None,
            // A service with disks of its own writes nothing to the volume.
            (Victim::Leader, DiskWritesHang) if self.program == Program::Run => None,
            (Victim::Leader, _) => Some(STANDBY),
        }
    }

    /// The times of the table in docs/failover-time.md#partial-failures.
    pub(super) fn serve_time(self) -> Duration {
        use Fault::*;
        let has_fence = matches!(self.program, Program::Run | Program::Mount);
        Duration::from_secs(match self.fault {
            PortDroppedBeforeMove | SwitchRestartWithThirdVoter | LinkHangsWithThirdVoter => 15,
            ProcessGoneWithThirdVoter => 10,
            ServiceStopsSlowly | LastQuorumStops => 5,
            ServiceExits
            | OtherVolumeAtAddress
            | WitnessBesideReplica
            | CertificateExpired
            | CertificateOfOtherHost
            | CertificateOfOtherCa
            | CertificateOfOtherKey
            | CertificateOfClientsRejected => 2,
            _ if self.victim == Victim::Both && self.program == Program::Replicas => 10,
            // Writes pause until the leader gives up on the other replica.
            _ if self.victim != Victim::Leader && self.program == Program::Replicas => 7,
            _ if self.victim != Victim::Leader => 2,
            PortDropped | PortRejected | ClientPortDropped | GatewayGone | GatewayHangs | UndoBlocked
            | HookGone | WitnessHangs | WitnessLost | PutOnStandby | Maintenance => 2,
            LinkGone | LinkAndAddressGone | LinkHangs | LinkGoneAfterGateway | AddressGone => 5,
            LinkFlaps | AddressFlaps | SecondNetworkFlaps => 10,
            DiskGoneOfThreeHosts | DiskWritesHangOfThreeHosts => 2,
            LinkSlow | ProcessSlow | RoomShort | RoomGone => 5,
            ProcessGone | ProcessHangs | ProcessFlaps => {
                if has_fence {
                    10
                } else {
                    3
                }
            }
            DiskGone | DiskFlaps => {
                if has_fence {
                    15
                } else {
                    5
                }
            }
            DiskHangs | DiskWritesHang | DiskSlow => {
                if has_fence {
                    30
                } else {
                    20
                }
            }
        })
    }

    /// `None` if the hosts could tolerate one more fault.
    pub(super) fn symptom(self) -> Option<Symptom> {
        use Fault::*;
        let victim = self.victims()[0];
        let part = match self.fault {
            DiskSlow if self.program == Program::Replicas => return None,
            DiskGone | DiskHangs | DiskWritesHang | DiskFlaps if self.program == Program::Replicas => "copy",
            PortDropped | PortRejected | PortDroppedBeforeMove => "port",
            ClientPortDropped => return Some(Symptom::Degraded(victim, "port", ":2379. Open that")),
            GatewayGone | GatewayHangs if victim == STANDBY => "gateway",
            GatewayGone | GatewayHangs => {
                return Some(Symptom::Degraded(victim, "gateway", "the etcd gateway"));
            }
            SwitchRestartWithThirdVoter | ServiceExits | ServiceStopsSlowly | LastQuorumStops => return None,
            LinkHangsWithThirdVoter | ProcessGoneWithThirdVoter | OtherVolumeAtAddress => {
                return Some(Symptom::NoSuccessor);
            }
            CertificateExpired => return Some(Symptom::Degraded(victim, "gateway", "expired at")),
            CertificateOfOtherHost => return Some(Symptom::Degraded(victim, "setup", "is not valid for")),
            CertificateOfOtherCa => return Some(Symptom::Degraded(victim, "setup", "another CA")),
            CertificateOfOtherKey => return Some(Symptom::Degraded(victim, "setup", "does not match")),
            CertificateOfClientsRejected => {
                return Some(Symptom::Degraded(victim, "setup", "trusted-ca-file"));
            }
            WitnessBesideReplica => return Some(Symptom::Degraded(victim, "setup", "share a filesystem")),
            UndoBlocked => return Some(Symptom::Degraded(victim, "setup", "the undo file")),
            HookGone => return Some(Symptom::Degraded(victim, "setup", "is not an executable")),
            WitnessHangs | WitnessLost => {
                return Some(Symptom::Degraded(victim, "witness", "witness impaired"));
            }
            PutOnStandby | Maintenance => return Some(Symptom::NoSuccessor),
            DiskWritesHang if (self.program, self.victim) == (Program::Run, Victim::Leader) => return None,
            DiskWritesHang => return Some(Symptom::Unfit(self.victims()[0])),
            LinkSlow | ProcessSlow => return None,
            ProcessGone | ProcessHangs | ProcessFlaps | DiskGoneOfThreeHosts | DiskWritesHangOfThreeHosts => {
                return Some(Symptom::NoSuccessor);
            }
            RoomShort => return Some(Symptom::Room("% full")),
            RoomGone => return Some(Symptom::Room("refuses puts")),
            // The victim is fenced, and may be off before it has said anything.
            DiskGone | DiskHangs | DiskFlaps
                if (self.program, self.victim) == (Program::Run, Victim::Leader) =>
            {
                return Some(Symptom::NoSuccessor);
            }
            LinkGone | LinkGoneAfterGateway | LinkFlaps | SecondNetworkFlaps => "link",
            LinkAndAddressGone | AddressGone | AddressFlaps => "address",
            LinkHangs => "route",
            DiskGone | DiskHangs | DiskSlow | DiskFlaps => "disk",
        };
        Some(Symptom::Impaired(self.victims()[0], part))
    }

    /// Begins or ends the fault on one host.
    fn set(self, pair: &Pair, host: usize, on: bool) -> Result<()> {
        use Fault::*;
        match self.fault {
            LinkGone | LinkFlaps => pair.set_link(host, !on),
            LinkAndAddressGone => pair
                .set_link(host, !on)
                .and_then(|()| pair.set_address(host, !on)),
            LinkGoneAfterGateway => pair
                .set_link(host, !on)
                .and_then(|()| pair.set_link(GATEWAY, !on)),
            SecondNetworkFlaps => pair.set_second_link(host, !on),
            LinkHangs | LinkHangsWithThirdVoter => pair.set_forwarding(host, !on),
            LinkSlow => pair.set_throttled(host, on),
            AddressGone | AddressFlaps => pair.set_address(host, !on),
            DiskGone | DiskFlaps | DiskGoneOfThreeHosts => pair.set_disk(host, !on),
            DiskHangs | WitnessHangs => pair.set_stall(host, on.then_some("")),
            DiskSlow => pair.set_stall(host, on.then_some("slow")),
            DiskWritesHang | DiskWritesHangOfThreeHosts => pair.set_stall(host, on.then_some("writes")),
            ProcessGone | ProcessGoneWithThirdVoter | OtherVolumeAtAddress => pair.set_power(host, !on),
            // These were over before the clock started.
            SwitchRestartWithThirdVoter | ServiceExits | ServiceStopsSlowly | LastQuorumStops => Ok(()),
            CertificateExpired
            | CertificateOfOtherHost
            | CertificateOfOtherCa
            | CertificateOfOtherKey
            | CertificateOfClientsRejected => pair.set_certificate(host, on.then_some(self.fault)),
            WitnessBesideReplica => pair.link_witness(on),
            ProcessHangs | ProcessSlow | ProcessFlaps => {
                pair.signal(host, if on { Signal::STOP } else { Signal::CONT })
            }
            // The store was filled before the clock started.
            RoomShort | RoomGone if on => Ok(()),
            RoomShort | RoomGone => pair.empty(),
            PortDroppedBeforeMove if on => pair
                .set_firewall(host, Some("drop"))
                .and_then(|()| pair.fail_to_move()),
            PortDropped | PortDroppedBeforeMove | ClientPortDropped => {
                pair.set_firewall(host, on.then_some("drop"))
            }
            PortRejected => pair.set_firewall(host, on.then_some("reject with tcp reset")),
            GatewayGone => pair.set_gateway(host, !on),
            GatewayHangs => pair.signal_gateway(host, if on { Signal::STOP } else { Signal::CONT }),
            UndoBlocked => pair.block_undo(host, on),
            HookGone => pair.set_hook(host, !on),
            // Only following the advice ends these.
            WitnessLost | PutOnStandby | Maintenance if !on => Ok(()),
            WitnessLost => pair.erase_witness(),
            PutOnStandby => pair.admin("standby", &["--node=h1"]).map(drop),
            Maintenance => pair.admin("maintenance", &[]).map(drop),
        }
    }

    /// The on and off times of an intermittent fault.
    pub(super) const fn flap_times(self) -> Option<(Duration, Duration)> {
        match self.fault {
            Fault::LinkFlaps | Fault::AddressFlaps => Some((ms(1_200), ms(800))),
            Fault::SecondNetworkFlaps => Some((ms(1_200), ms(300))),
            Fault::DiskFlaps => Some((ms(6_000), ms(2_000))),
            Fault::ProcessSlow => Some((ms(150), ms(50))),
            Fault::ProcessFlaps => Some((ms(6_000), ms(2_000))),
            _ => None,
        }
    }

    /// Injects the fault until `is_over`, then clears it.
    pub(super) fn inject(self, pair: &Pair, is_over: &dyn Fn() -> bool) -> Result<()> {
        let (there, away) = self.flap_times().unwrap_or((Duration::MAX, Duration::ZERO));
        while !is_over() {
            for (on, time) in [(true, there), (false, away)] {
                self.victims()
                    .iter()
                    .try_for_each(|&host| self.set(pair, host, on))?;
                let started_at = Instant::now();
                while started_at.elapsed() < time && !is_over() {
                    sleep(ms(10));
                }
            }
        }
        Ok(())
    }
}
