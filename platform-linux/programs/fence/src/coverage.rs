//! Which leader failures each fencing method survives without split brain. The table only informs the
//! operator, for example in `--help` and in a startup event. It does not control fencing.

use std::fmt;

/// A combination of fencing methods. All voters are assumed to use the same one.
#[doc(alias = "fencing method")]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Silencing {
    /// By fence agents.
    pub agent: bool,
    /// By `ostrakon fence-kill`, which kills a process of the same host.
    pub kill: bool,
    /// By reservations of SCSI or NVMe disks.
    pub scsi: bool,
    /// By the read lease: a leader stops acting unless a recent disk read has confirmed its leadership.
    pub lease: bool,
    /// By a watchdog that is fed only within the lease.
    pub watchdog: bool,
}

/// A failure of a leader.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Failure {
    /// The process ends.
    Crash,
    /// The network to the leader is cut.
    SeveredNetwork,
    /// The leader's path to the disk is cut.
    SeveredDisk,
    /// The kernel or the disk delays a write, and applies it after other hosts assume that it has completed.
    HeldWrite,
    /// The process freezes, and resumes later.
    FrozenProcess,
    /// The whole host freezes, and resumes later.
    FrozenHost,
    /// The host is a virtual machine that is paused, migrated or restored.
    PausedMachine,
    /// The host is a virtual machine that is started twice. The first instance does not write to the
    /// volume, for example because it is paused, and resumes after the second was elected.
    PausedTwin,
    /// A fence agent confirms, but the leader is not off.
    LyingAgent,
}

/// Whether there is still only one writer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Survives {
    /// Always.
    Yes,
    /// Not always.
    No,
    /// If this condition holds.
    If(&'static str),
}

/// All failures, in the order of the table.
pub(crate) const FAILURES: [Failure; 9] = [
    Failure::Crash,
    Failure::SeveredNetwork,
    Failure::SeveredDisk,
    Failure::HeldWrite,
    Failure::FrozenProcess,
    Failure::FrozenHost,
    Failure::PausedMachine,
    Failure::PausedTwin,
    Failure::LyingAgent,
];

/// No fencing method; the base for `COMBINATIONS`.
const NONE: Silencing = Silencing {
    agent: false,
    kill: false,
    scsi: false,
    lease: false,
    watchdog: false,
};

/// The combinations that `--help` lists.
pub(crate) const COMBINATIONS: [Silencing; 7] = [
    Silencing { agent: true, ..NONE },
    Silencing {
        agent: true,
        kill: true,
        ..NONE
    },
    Silencing { scsi: true, ..NONE },
    Silencing { lease: true, ..NONE },
    Silencing {
        lease: true,
        watchdog: true,
        ..NONE
    },
    Silencing {
        agent: true,
        lease: true,
        ..NONE
    },
    Silencing {
        agent: true,
        lease: true,
        watchdog: true,
        ..NONE
    },
];

const IF_SAME_HOST: Survives = Survives::If("both leaders run on the same host");

const IF_CONFIRMED: Survives =
    Survives::If("the agent succeeds (otherwise the new leader only waits for the lease)");

impl Silencing {
    /// Whether only one writer is left after this failure of a leader.
    pub(crate) const fn survives(self, failure: Failure) -> Survives {
        if self.kill && !self.lease {
            return match failure {
                Failure::Crash
                | Failure::SeveredNetwork
                | Failure::SeveredDisk
                | Failure::HeldWrite
                | Failure::FrozenProcess => IF_SAME_HOST,
                Failure::FrozenHost | Failure::PausedMachine | Failure::PausedTwin | Failure::LyingAgent => {
                    Survives::No
                }
            };
        }

        if self.scsi {
            // The device itself rejects late writes, so no agent is needed. But it identifies initiators,
            // not hosts.
            return Survives::If(
                "each host and each clone of a virtual machine has its own initiator name, no memory \
                 snapshot is restored, and all disks of the service are listed. The storage must keep keys \
                 across a restart (scsi:volatile does not check that), and finish each accepted write within \
                 --io-timeout-ms. Do not remove a key or a host at the storage while a preempted host could \
                 still write. On NVMe over Fabrics, no virtual machine may be paused repeatedly. The \
                 filesystem must report rejected writes, which ext4 may not: see \
                 docs/filesystems.md#false-success-of-fsync",
            );
        }

        match failure {
            Failure::SeveredDisk if self.lease => {
                Survives::If("no failed write is delivered when the path recovers (see docs/storage.md)")
            }
            Failure::Crash | Failure::SeveredNetwork | Failure::SeveredDisk => Survives::Yes,
            // A lease bypasses a failed agent, so adding one weakens the guarantee unless a watchdog
            // resets the host.
            Failure::HeldWrite => match (self.agent, self.lease, self.watchdog) {
                (_, true, true) | (true, false, _) => Survives::Yes,
                (true, true, false) => IF_CONFIRMED,
                (false, ..) => Survives::If("the kernel aborts it within --io-timeout-ms"),
            },
            Failure::FrozenProcess | Failure::FrozenHost => match (self.agent, self.lease, self.watchdog) {
                (_, true, true) | (true, false, _) => Survives::Yes,
                (true, true, false) => IF_CONFIRMED,
                (false, ..) => Survives::No,
            },
            // The clock and the watchdog of the machine stop too.
            Failure::PausedMachine => match (self.agent, self.lease) {
                (true, false) => {
                    Survives::If("the agent acts on the hypervisor, and no memory snapshot is restored")
                }
                (true, true) => Survives::If(
                    "the agent acts on the hypervisor and succeeds, and no memory snapshot is restored",
                ),
                (false, _) => Survives::No,
            },
            // The second instance takes the first for a dead earlier boot of its own host, and a host never
            // asks an agent to power itself off.
            Failure::PausedTwin => Survives::No,
            Failure::LyingAgent => {
                if self.agent {
                    Survives::No
                } else {
                    Survives::Yes
                }
            }
        }
    }

    /// One line for the log, with the most likely failure that this combination does not cover.
    pub fn summary(self) -> String {
        let uncovered = self.row().with(|survives| survives == Survives::No);
        let limit = match uncovered.first() {
            _ if self.kill => "only for trials on one host".to_owned(),
            Some(failure) => format!("NOT safe after {failure}, among others"),
            None => "safe only under certain conditions".to_owned(),
        };
        format!("{self}: {limit}. See docs/fences.md#what-each-fence-covers")
    }

    /// The failures that this combination covers.
    pub fn row(self) -> Row {
        Row(FAILURES.map(|failure| (failure, self.survives(failure))))
    }
}

/// The result for each failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row(pub(crate) [(Failure, Survives); FAILURES.len()]);

impl Row {
    /// Names of the failures with this result.
    pub fn with(&self, wanted: impl Fn(Survives) -> bool) -> Vec<&'static str> {
        let chosen = self.0.iter().filter(|(_, survives)| wanted(*survives));
        chosen.map(|(failure, _)| failure.name()).collect()
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut groups = Vec::new();
        for (index, &(_, survives)) in self.0.iter().enumerate() {
            // Group the failures by result, in order of first occurrence.
            if self.0[..index].iter().any(|&(_, before)| before == survives) {
                continue;
            }

            let names = self.with(|other| other == survives).join(", ");
            groups.push(match survives {
                Survives::Yes => format!("safe after: {names}"),
                Survives::If(condition) => format!("safe after: {names}, but only if {condition}"),
                Survives::No => format!("NOT safe after: {names}"),
            });
        }
        f.write_str(&groups.join("; "))
    }
}

impl Failure {
    /// Human-readable name.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Crash => "a crash",
            Self::SeveredNetwork => "a cut network",
            Self::SeveredDisk => "a disk that is cut off",
            Self::HeldWrite => "a write that the kernel holds back",
            Self::FrozenProcess => "a frozen process",
            Self::FrozenHost => "a frozen host",
            Self::PausedMachine => "a paused, migrated or restored virtual machine",
            Self::PausedTwin => {
                "a second start of a virtual machine whose first instance is silent but not off"
            }
            Self::LyingAgent => "an agent that confirms wrongly",
        }
    }
}

impl fmt::Display for Silencing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = [
            (self.agent && !self.kill, "agent"),
            (self.kill, "kill agent"),
            (self.scsi, "scsi"),
            (self.lease, "lease"),
            (self.watchdog, "watchdog"),
        ];
        let names: Vec<_> = named
            .iter()
            .filter(|(has, _)| *has)
            .map(|(_, name)| *name)
            .collect();
        f.write_str(&names.join(" + "))
    }
}

/// A note on programs that run while a host leads.
const PROGRAMS: &str = "\nWhen a program is killed, the kernel still flushes cached writes to the program's \
    block devices and filesystems. An agent and a watchdog also stop these writes. A lease alone does not. \
    So with a lease alone, `ostrakon run` gives its program no block devices, and --on-elected is refused. A \
    watchdog gives no protection if another program, such as wdctl, opens it after all ostrakon processes \
    were killed. scsi stops these writes too, but not the program: a fenced host may still serve stale data.";

/// The assumptions behind the table.
const LIMITS: &str = "\nA leader is not fenced after a clean stop. The stop waits for writes queued in the \
    kernel, but it cannot see all of them: docs/clean-stop.md lists the exceptions. With scsi, the same \
    applies when a host registers again. A watchdog must reset the host even if the kernel is frozen, which \
    softdog does not. With every fence, iSCSI and NVMe over Fabrics need the settings in \
    docs/storage.md#lost-paths.";

/// The whole table, for `--help`.
pub fn table() -> String {
    let mut text = String::from(
        "Leader failures after which another host can take over safely, if all voters use the same --fence:",
    );
    for silencing in COMBINATIONS {
        text += &format!("\n  {silencing}:\n    {}", silencing.row());
    }
    text + PROGRAMS + LIMITS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coverage_table_matches_design_document() {
        let signs = |silencing: Silencing| {
            FAILURES.map(|failure| match silencing.survives(failure) {
                Survives::Yes => 'y',
                Survives::No => 'n',
                Survives::If(_) => 'i',
            })
        };
        let rows: Vec<String> = COMBINATIONS
            .iter()
            .map(|&silencing| {
                format!(
                    "{silencing}: {}",
                    signs(silencing).into_iter().collect::<String>()
                )
            })
            .collect();
        assert_eq!(
            rows,
            [
                "agent: yyyyyyinn",
                "kill agent: iiiiinnnn",
                "scsi: iiiiiiiii",
                "lease: yyiinnnny",
                "lease + watchdog: yyiyyynny",
                "agent + lease: yyiiiiinn",
                "agent + lease + watchdog: yyiyyyinn",
            ]
        );
    }

    /// The restored leader writes with the power and the keys that its host has got since.
    #[test]
    fn no_fence_method_covers_restored_vm_memory() {
        for silencing in COMBINATIONS {
            match silencing.survives(Failure::PausedMachine) {
                Survives::If(condition) => assert!(condition.contains("no memory snapshot"), "{silencing}"),
                other => assert_eq!(other, Survives::No),
            }
        }
    }

    #[test]
    fn summary_is_short_and_names_the_likeliest_gap() {
        for silencing in COMBINATIONS {
            assert!(silencing.summary().len() < 200, "{}", silencing.summary());
        }
        assert!(
            COMBINATIONS[1]
                .summary()
                .starts_with("kill agent: only for trials")
        );
        assert!(
            COMBINATIONS[3]
                .summary()
                .starts_with("lease: NOT safe after a frozen process")
        );
    }

    #[test]
    fn coverage_row_lists_each_failure_once() {
        for silencing in COMBINATIONS {
            let text = silencing.row().to_string();
            for failure in FAILURES {
                assert_eq!(text.matches(failure.name()).count(), 1, "{text}");
            }
            assert!(table().contains(&text));
            assert!(text.starts_with("safe after: a crash"), "{text}");
        }
        let lease = COMBINATIONS[3].row().to_string();
        assert!(
            lease.contains("NOT safe after: a frozen process, a frozen host"),
            "{lease}"
        );
    }
}
