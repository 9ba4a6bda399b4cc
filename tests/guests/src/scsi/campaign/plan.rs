//! What a seed chooses: the setup of a round, and its faults.

use std::time::Duration;

use ostrakon_harness::rng::Rng;

use super::super::scenarios::WATCHDOG;
use super::proxy::Disk;
use crate::lab::ACCEPTED_HAZARDS;

const AGENT: &str = "--fence agent:fence_moody --fence-map /etc/fences";

pub(super) fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.index(choices.len())]
}

/// A time up to one of these limits in milliseconds. So short times are frequent.
pub(super) fn time(rng: &mut Rng, limits: &[u64]) -> Duration {
    let limit = pick(rng, limits);
    Duration::from_millis(rng.below(limit))
}

#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
pub(super) enum Fence {
    /// An agent that switches the victim off. It is sometimes slow, or refuses
    Agent,
    /// A lease and a watchdog
    Watchdog,
    /// The agent, the lease and the watchdog
    Both,
    /// An agent that falsely reports "off". The only fault is then a long pause of the leader, and the
    /// campaign must fail
    Liar,
}

/// The part of the service that mounts the filesystem.
#[derive(Clone, Copy, Debug)]
enum Mounter {
    Program,
    Hook,
    /// Ostrakon itself, which also keeps an address and checks the program.
    Ostrakon,
}

/// How both hosts are set up. docs/fences.md allows each setup.
#[derive(Debug)]
pub(super) struct Setup {
    fence: Fence,
    pub(super) filesystem: &'static str,
    /// The features of the multipath devices. Without any, each disk has one path.
    multipath: &'static str,
    /// Whether iSCSI gives up a silent path after 4 s, and not after 130 s.
    pub(super) short_timeouts: bool,
    /// Whether the filesystem is on a linear device on top of the disk.
    linear: bool,
    /// The option that names the data disk.
    named: &'static str,
    mounter: Mounter,
    on_exit: &'static str,
    restart_seconds: u8,
}

impl Setup {
    pub(super) fn choose(rng: &mut Rng, fence: Option<Fence>) -> Self {
        let any = pick(
            rng,
            &[
                Fence::Agent,
                Fence::Agent,
                Fence::Watchdog,
                Fence::Watchdog,
                Fence::Both,
            ],
        );
        let fence = fence.unwrap_or(any);
        // With a lease, multipath must not queue.
        let features = if fence == Fence::Agent {
            "1 queue_if_no_path"
        } else {
            "0"
        };
        Self {
            fence,
            filesystem: pick(rng, &["ext4", "xfs"]),
            multipath: pick(rng, &["", features]),
            short_timeouts: pick(rng, &[true, true, false]),
            linear: pick(rng, &[false, false, true]),
            named: pick(rng, &["--disk /dev/lun", "--disk /dev/data"]),
            mounter: pick(
                rng,
                &[
                    Mounter::Program,
                    Mounter::Hook,
                    Mounter::Ostrakon,
                    Mounter::Ostrakon,
                ],
            ),
            on_exit: pick(rng, &["resign", "resign", "restart", "leave"]),
            restart_seconds: pick(rng, &[0, 1, 5]),
        }
    }

    pub(super) fn has_liar(&self) -> bool {
        self.fence == Fence::Liar
    }

    /// The command that prepares a guest after its boot.
    pub(super) fn prepare(&self) -> String {
        format!("prepare {} '{}' {}", self.filesystem, self.multipath, self.linear)
    }

    /// The command that starts the service on a host.
    pub(super) fn service(&self, host: usize) -> String {
        let fence = match self.fence {
            Fence::Agent => AGENT.to_owned(),
            Fence::Watchdog => WATCHDOG.to_owned(),
            Fence::Liar => "--fence agent:true".to_owned(),
            Fence::Both => format!("{AGENT} {WATCHDOG}"),
        };
        let program = match self.mounter {
            Mounter::Program => format!("-- scribe {}", self.filesystem),
            Mounter::Ostrakon => format!(
                "--filesystem /dev/data=/data,type={} --address 10.0.0.100/24@eth0 --check 'ls /data' -- scribe write",
                self.filesystem
            ),
            Mounter::Hook => format!(
                "--on-elected 'scribe mount {}' --on-deposed '! grep -q \" /data \" /proc/mounts || umount /data' -- scribe write",
                self.filesystem
            ),
        };
        let named = match (self.mounter, self.named) {
            // --filesystem names this disk.
            (Mounter::Ostrakon, "--disk /dev/data") => "",
            (_, named) => named,
        };
        let restart = self.restart_seconds;
        let on_exit = self.on_exit;
        let number = host + 1;
        format!(
            "RESTART={restart} service keep env PATH=/marking:/bin ostrakon run /dev/volume \
             --server-addr 10.0.0.{number}:340 --node host{number} {fence} {named} {ACCEPTED_HAZARDS} \
             --on-exit {on_exit} --failure-timeout-ms 20000 {program} &"
        )
    }

    pub(super) fn fault(&self, rng: &mut Rng) -> Fault {
        let disk = pick(rng, &[Disk::Volume, Disk::Data]);
        let target = pick(
            rng,
            &[
                "main", "main", "main", "all", "scribe", "1", "2", "3", "4", "steward",
            ],
        );
        let mode = pick(rng, &["exit 1", "sleep 5", "sleep 40"]);
        let fault = match rng.below(34) {
            0..3 => Fault::Terminate(pick(rng, &["main", "main", "main", target])),
            3..6 => Fault::Kill(target),
            6..8 => Fault::Stop(target),
            8 => Fault::Pause,
            9..13 => Fault::Cut(pick(
                rng,
                &[
                    &["volume"][..],
                    &["data"],
                    &["volume", "data"],
                    &["cable", "volume", "data"],
                ],
            )),
            13 | 14 => Fault::Cut(&["cable"]),
            15 => Fault::Reset(disk),
            // Less than --io-timeout-ms, with margin for a busy machine.
            16..19 => Fault::Slow(disk, rng.below(3200)),
            19 => Fault::Mute(disk),
            20 => Fault::HangIscsid,
            21 => pick(rng, &[Fault::PowerOff, Fault::Reboot]),
            22..25 => Fault::Intrude,
            25 => Fault::Peek,
            26..29 => Fault::Move,
            29 | 30 => Fault::Standby,
            31 => Fault::Maintenance,
            _ => Fault::AgentMode(mode),
        };
        match (fault, self.fence) {
            // A watchdog pauses with its virtual machine.
            (Fault::Pause, Fence::Watchdog | Fence::Both) | (Fault::AgentMode(_), Fence::Watchdog) => {
                self.fault(rng)
            }
            _ => fault,
        }
    }
}

/// A fault of a host. Signals go to the processes that the script `service` names.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Terminate(&'static str),
    Kill(&'static str),
    Stop(&'static str),
    /// The virtual machine is paused.
    Pause,
    /// These network links drop all packets. With multipath, each link to the target carries one
    /// path of each disk.
    Cut(&'static [&'static str]),
    Reset(Disk),
    /// The storage holds requests for these milliseconds.
    Slow(Disk, u64),
    Mute(Disk),
    HangIscsid,
    /// A process outside the service enters the filesystem, and writes there.
    Intrude,
    /// A monitor keeps the data disk open, and reads it through the cache.
    Peek,
    Move,
    Standby,
    Maintenance,
    PowerOff,
    Reboot,
    /// The fence agent of this host first runs this command.
    AgentMode(&'static str),
}

impl Fault {
    /// Whether one cause can hit both hosts at once: a switch, the storage, or an operator.
    pub(super) const fn may_hit_both(self) -> bool {
        matches!(
            self,
            Self::Terminate(_)
                | Self::Cut(_)
                | Self::Reset(_)
                | Self::Slow(..)
                | Self::Mute(_)
                | Self::Standby
        )
    }
}
