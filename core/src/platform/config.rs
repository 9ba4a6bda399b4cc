//! The settings that a platform passes to a `Mount` or an `Elector`. Start from [`Config::client`] or
//! [`Config::elector`], and override what you need.

use core::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::checksum::{self, Checksum, PaddedChecksum};
use crate::bounds::{QUIET_MS_MAX, RECONNECT_WAIT_MAX};
use crate::format::ids::{Ballot, BootId, HostId, Rid};
use crate::format::{FenceParam, LogEntry};
use crate::platform::time::Duration;

/// One node's settings. The quorum size and the layout are stored on the volume instead.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// This node's ID: random, and never used before.
    pub rid: Rid,
    /// This machine.
    pub host: HostId,
    /// This boot of the machine.
    pub boot: BootId,
    /// The settings of a voter; `None` for a plain client.
    pub voter: Option<VoterConfig>,
    /// W: the longest time that a live process's write may take. A write lands within W, or never (A3).
    /// Every disk request must complete or time out within it.
    pub write_time_max: Duration,
    /// Blocks that one disk request may span, 1 to [`crate::bounds::TRANSFER_BLOCKS_MAX`].
    pub transfer_blocks: u32,
    /// The failure-detection time. An elector takes over after this long without a heartbeat. A voter
    /// starts to check whether the leader is dead after a quarter of it. An unresponsive connection is
    /// closed after this time, but not before 500 ms.
    ///
    /// Values below 600 ms also speed up an elector's heartbeat, and values below 500 ms a voter's
    /// doorbell polls. The minimum is 20 ms. If the leader has a longer setting, that one applies to it.
    ///
    /// An elector writes its heartbeat six times in this time, and at least every 100 ms. A voter sends its
    /// heartbeat eight times in this time. A leading voter polls the doorbell every 500 ms. With a shorter
    /// setting, it polls four times in this time.
    ///
    /// A store's leader in firmware waits out read errors for a part of this time, which adds to the failover if
    /// its disk is really lost.
    ///
    /// If a pair's cable is dead, the standby checks on the leader through the disk. Once the leader has
    /// responded there, it may stall for W, whatever this setting and the peer signal say.
    #[doc(alias = "failure detection timeout")]
    pub silence_max: Duration,
    /// A known client that does not connect within this time is evicted. The server waits for at
    /// least `silence_max` and a second.
    pub recovery_time: Duration,
    /// How long an unmount waits to be acknowledged, before it leaves its client record behind. The
    /// node's server then has the same time plus W to stop. Otherwise the ballot stays live, and the next
    /// leader may fence this host. `None` waits forever.
    pub unmount_time_max: Option<Duration>,
    /// How long the platform of a leader that resigns or leaves has to step down. A deposed leader
    /// has [`DEPOSED_TIME`](crate::bounds::DEPOSED_TIME) plus W.
    pub step_down_time: Duration,
    /// The checksum routine.
    pub checksum: Checksum,
    /// The checksum routine for blocks that end with zeros.
    pub padded: PaddedChecksum,
}

/// How a voter takes part.
#[derive(Clone, Copy, Debug)]
pub struct VoterConfig {
    /// Where the voter listens when it serves.
    pub server_addr: SocketAddr,
    /// Tells others how to fence this voter.
    pub fence_param: FenceParam,
    /// Whether this platform can fence others. If not, it can only take over from leaders that
    /// promise a lease.
    pub can_fence: bool,
    /// The read lease: how long this leader may act after each leadership check on the disk. A successor
    /// can then wait instead of fencing. `None` means no lease.
    pub lease: Option<Duration>,
    /// The longest time until the watchdog resets this host, if the host freezes while it leads.
    /// Other hosts wait for the sum of lease, linger and W. Zero without a watchdog. Used only with
    /// a lease.
    #[doc(alias = "watchdog timeout")]
    pub linger: Duration,
    /// The maximum clock drift, in parts per million. The wait for another host's lease grows by twice this.
    pub clock_error_ppm: u32,
    /// How long a predecessor's fence may take before this leader gives up and lets another try.
    ///
    /// With a power fence, a candidate that dies during its takeover makes the next one wait for up to this long.
    /// Each further reset restarts that wait, so a host must stay up that long once. The last leader does not wait
    /// if only its own earlier boots have tried to take over.
    ///
    /// The firmware kit gives the switch half of this time. The other half, and at least 5 s, covers the time from
    /// reading the votes to giving the order. So a value below 10 s gives a wait of half the value plus 5 s.
    pub fence_time_max: Duration,
}

/// The part of a configuration that the election and the server each copy, with minimum times applied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BaseConfig {
    pub(crate) rid: Rid,
    pub(crate) host: HostId,
    pub(crate) boot: BootId,
    pub(crate) write_time_max: Duration,
    pub(crate) silence_max: Duration,
    pub(crate) recovery_time: Duration,
    pub(crate) transfer_blocks: u32,
    pub(crate) checksum: Checksum,
    pub(crate) padded: PaddedChecksum,
}

impl From<&Config> for BaseConfig {
    fn from(config: &Config) -> Self {
        // A client needs that long to notice that its server is unresponsive, and to reconnect.
        let recovery_time = config.recovery_time.max(config.silence_max + RECONNECT_WAIT_MAX);
        Self {
            rid: config.rid,
            host: config.host,
            boot: config.boot,
            write_time_max: config.write_time_max,
            silence_max: config
                .silence_max
                .max(Duration::from_millis(super::detection::MIN_MS.into())),
            recovery_time,
            transfer_blocks: config.transfer_blocks,
            checksum: config.checksum,
            padded: config.padded,
        }
    }
}

impl VoterConfig {
    /// The log entry of this node's ballot.
    pub(crate) fn entry(&self, of: &BaseConfig, ballot: Ballot) -> LogEntry {
        // The others may treat this leader as silent after this time, without a fence. 0 means no lease.
        let quiet_ms = self.lease.map_or(0, |lease| {
            (lease + self.linger + of.write_time_max).as_millis_ceil()
        });
        LogEntry {
            ballot,
            host: of.host,
            boot: of.boot,
            addr: self.server_addr,
            quiet_ms: u32::try_from(quiet_ms).unwrap_or(QUIET_MS_MAX),
            fence_confirmed: false,
            fence_param: self.fence_param,
        }
    }
}

/// A configuration that cannot work.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum ConfigError {
    /// `transfer_blocks` is not between 1 and [`crate::bounds::TRANSFER_BLOCKS_MAX`].
    TransferBlocks(u32),
    /// The named time is zero, which is not allowed.
    ZeroTime(&'static str),
    /// The quiet time (lease + linger + W) does not fit in a log entry: it must be below 2^31 ms.
    QuietTime,
}

impl core::fmt::Display for ConfigError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::TransferBlocks(found) => {
                let most = crate::bounds::TRANSFER_BLOCKS_MAX;
                write!(f, "{found} blocks in a disk request, expected 1 to {most}")
            }
            Self::ZeroTime(name) => write!(f, "{name} is zero"),
            Self::QuietTime => write!(f, "lease and write_time_max add up to more than 24 days"),
        }
    }
}

impl core::error::Error for ConfigError {}

impl Config {
    /// Checks that a node can work with this configuration.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn check(&self) -> Result<(), ConfigError> {
        if !(1..=crate::bounds::TRANSFER_BLOCKS_MAX).contains(&self.transfer_blocks) {
            return Err(ConfigError::TransferBlocks(self.transfer_blocks));
        }

        let voter = self.voter.as_ref();
        let lease = voter.and_then(|voter| voter.lease);
        let positive = |name, time| match time {
            Duration::ZERO => Err(ConfigError::ZeroTime(name)),
            _ => Ok(()),
        };
        positive("write_time_max", self.write_time_max)?;
        positive("silence_max", self.silence_max)?;
        positive("recovery_time", self.recovery_time)?;
        lease.map_or(Ok(()), |lease| positive("lease", lease))?;

        let linger = voter.map_or(Duration::ZERO, |voter| voter.linger);
        let quiet = lease.unwrap_or(Duration::ZERO) + linger + self.write_time_max;
        if quiet.as_millis_ceil() > u64::from(QUIET_MS_MAX) {
            return Err(ConfigError::QuietTime);
        }

        Ok(())
    }

    /// An [`Elector`](crate::Elector) that can fence, with default times. An elector ignores
    /// `recovery_time` and `server_addr`.
    pub const fn elector(rid: Rid, fence_param: FenceParam) -> Self {
        let nowhere = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
        Self {
            voter: Some(VoterConfig::fencing(nowhere, fence_param)),
            silence_max: Duration::from_millis(600),
            ..Self::client(rid)
        }
    }

    /// A plain client with default times.
    pub const fn client(rid: Rid) -> Self {
        Self {
            rid,
            host: HostId(0),
            boot: BootId([0; 16]),
            voter: None,
            write_time_max: Duration::from_secs(4),
            transfer_blocks: crate::bounds::TRANSFER_BLOCKS_MAX,
            silence_max: Duration::from_secs(3),
            recovery_time: Duration::from_secs(10),
            unmount_time_max: None,
            step_down_time: Duration::from_secs(10),
            checksum: checksum::portable,
            padded: checksum::padded,
        }
    }
}

impl VoterConfig {
    /// A voter on a platform that can fence.
    pub const fn fencing(server_addr: SocketAddr, fence_param: FenceParam) -> Self {
        Self {
            server_addr,
            fence_param,
            can_fence: true,
            lease: None,
            linger: Duration::ZERO,
            clock_error_ppm: 500,
            fence_time_max: Duration::from_secs(30),
        }
    }
}

#[cfg(test)]
mod tests {
    extern crate std;

    use std::string::ToString;

    use super::*;

    fn voter() -> Config {
        let addr = SocketAddr::from(([10, 0, 0, 1], 7000));
        Config {
            voter: Some(VoterConfig::fencing(addr, FenceParam::default())),
            ..Config::client(Rid::new(1).unwrap())
        }
    }

    fn leased(lease: Duration, linger: Duration) -> Config {
        let mut config = voter();
        config.voter = config.voter.map(|voter| VoterConfig {
            lease: Some(lease),
            linger,
            ..voter
        });
        config
    }

    #[test]
    fn accepts_valid_config() {
        let second = Duration::from_secs(1);
        for config in [voter(), leased(second, Duration::ZERO), leased(second, second)] {
            assert_eq!(config.check(), Ok(()));
        }
        for blocks in [1, crate::bounds::TRANSFER_BLOCKS_MAX] {
            let config = Config {
                transfer_blocks: blocks,
                ..voter()
            };
            assert_eq!(config.check(), Ok(()));
        }
    }

    #[test]
    fn invalid_config_error_names_the_field() {
        let zero = Duration::ZERO;
        let most = crate::bounds::TRANSFER_BLOCKS_MAX;
        let table = [
            (
                Config {
                    transfer_blocks: 0,
                    ..voter()
                },
                "0 blocks in a disk request",
            ),
            (
                Config {
                    transfer_blocks: most + 1,
                    ..voter()
                },
                "129 blocks in a disk request, expected 1 to 128",
            ),
            (
                Config {
                    write_time_max: zero,
                    ..voter()
                },
                "write_time_max is zero",
            ),
            (
                Config {
                    silence_max: zero,
                    ..voter()
                },
                "silence_max is zero",
            ),
            (
                Config {
                    recovery_time: zero,
                    ..voter()
                },
                "recovery_time is zero",
            ),
            (leased(zero, zero), "lease is zero"),
        ];
        for (config, words) in table {
            let error = config.check().expect_err(words).to_string();
            assert!(error.starts_with(words), "{error}");
        }
    }

    #[test]
    fn rejects_lease_too_long_for_log_entry() {
        let whole = Duration::from_millis(u64::from(QUIET_MS_MAX));
        let own = voter().write_time_max;
        let second = Duration::from_secs(1);
        let rest = Duration(whole.0 - own.0);
        assert_eq!(leased(rest, Duration::ZERO).check(), Ok(()));
        assert_eq!(leased(Duration(rest.0 - second.0), second).check(), Ok(()));
        for config in [
            leased(Duration(rest.0 + 1), Duration::ZERO),
            leased(rest, Duration(1)),
        ] {
            let error = config.check().expect_err("one microsecond too long");
            assert_eq!(error, ConfigError::QuietTime);
            assert!(error.to_string().contains("24 days"));
        }
    }
}
