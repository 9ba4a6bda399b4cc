//! Parses the image's settings at boot, from `key=value` arguments on the kernel command line. They
//! configure the node, or select the format or disk test mode.

use core::fmt;
use core::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use heapless::String;
use ostrakon_core::bounds::VOTERS_MAX;
use ostrakon_core::{BlockNo, Duration, HostId};
use ostrakon_devices::NetConfig;

use crate::log::Level;

/// Longest name of a node, in bytes.
pub(crate) const NAME_BYTES: usize = 16;

/// How a former leader is stopped from writing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FenceMode {
    /// By a request to the power switch, over the serial control line (see `control.rs`).
    Line,
    /// By waiting for its lease to expire. Without a watchdog, a leader that freezes between checking its
    /// lease and submitting a write can still write too late.
    Lease(Duration),
}

/// Settings from the command line.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// `name=`: the name in logs.
    pub(crate) name: String<NAME_BYTES>,
    /// `server=IP:PORT`: where others reach this node when it serves. Without it, the node is a
    /// plain client.
    pub(crate) server: Option<SocketAddrV4>,
    /// `fence=line` or `fence=lease`, with `lease-ms=`.
    pub(crate) fence: FenceMode,
    /// `host=HEX`: identity of this machine, the same after each boot. Without it, an earlier boot
    /// counts as another machine.
    pub(crate) host: HostId,
    /// `ip=ADDRESS/PREFIX` and `gateway=ADDRESS`. QEMU's gateway also routes to the host's loopback
    /// network, so guests and host processes use the same addresses for each other.
    ///
    /// `network-cut-ms=`: how long the link may stay down before the node exits.
    pub(crate) net: NetConfig,
    /// `log=error|warn|info|debug|trace`.
    pub(crate) level: Level,
    /// `io-timeout-ms=`: the longest that a write may stay in flight.
    pub(crate) write_time_max: Duration,
    /// `silence-ms=`: the failure-detection time.
    pub(crate) silence_max: Duration,
    /// `recovery-ms=`: how long a client has to reconnect before it is evicted.
    pub(crate) recovery_time: Duration,
    /// `fence-timeout-ms=`: how long to wait for the result of a fence request before it counts as failed.
    pub(crate) fence_time_max: Duration,
    /// `watchdog-ms=`: with a lease, QEMU's watchdog resets this machine if the main loop stops for
    /// this long.
    pub(crate) watchdog: Option<Duration>,
    /// `conformance=BLOCK`: runs the disk conformance test instead of a node. Starting at this block, it
    /// overwrites one maximum-size request (`crate::TRANSFER_BLOCKS`). The same disk must be attached
    /// twice.
    pub(crate) conformance: Option<BlockNo>,
    /// `format=VOTES`: formats a blank disk with this quorum instead of running a node.
    pub(crate) format: Option<u16>,
}

/// An invalid command line argument.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BadArgument<'a> {
    word: &'a str,
    expected: &'static str,
}

impl fmt::Display for BadArgument<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} on the command line: expected {}",
            self.word, self.expected
        )
    }
}

impl Default for Settings {
    /// The default addresses are those of QEMU's user network.
    fn default() -> Self {
        Self {
            name: String::new(),
            server: None,
            fence: FenceMode::Line,
            host: HostId(0),
            net: NetConfig::QEMU,
            level: Level::Info,
            write_time_max: Duration::from_secs(4),
            silence_max: Duration::from_secs(4),
            recovery_time: Duration::from_secs(10),
            fence_time_max: Duration::from_secs(30),
            watchdog: None,
            conformance: None,
            format: None,
        }
    }
}

impl Settings {
    /// Parses the command line.
    ///
    /// # Errors
    /// The first invalid argument. Arguments without `=`, or with a dot in the key, belong to the loader
    /// and are ignored.
    pub(crate) fn parse(line: &str) -> Result<Self, BadArgument<'_>> {
        let mut settings = Self::default();
        let mut lease = Duration::from_secs(3);
        for word in line.split_ascii_whitespace() {
            let Some((key, value)) = word.split_once('=') else {
                continue;
            };
            if key.contains('.') {
                continue;
            }

            let parsed = match key {
                "lease-ms" => ms(value).map(|ms| lease = ms),
                _ => settings.set(key, value),
            };
            parsed.map_err(|expected| BadArgument { word, expected })?;
        }

        // `lease-ms=` may come before or after `fence=lease`, so it is applied only now.
        if let FenceMode::Lease(time) = &mut settings.fence {
            *time = lease;
        }

        // The watchdog needs lease mode, and a timeout no longer than the lease. A successor waits for
        // both: see `apply_settings` in `main.rs`.
        let is_watchdog_valid = matches!(settings.fence, FenceMode::Lease(time) if settings.watchdog.is_none_or(|timeout| timeout <= time));
        if settings.watchdog.is_some() && !is_watchdog_valid {
            return Err(BadArgument {
                word: "watchdog-ms",
                expected: "a timeout of at most lease-ms, together with fence=lease",
            });
        }
        Ok(settings)
    }

    /// Applies one argument. The error describes what was expected.
    fn set(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        match key {
            "name" => self.name = String::try_from(value).map_err(|_| "a name of at most 16 bytes")?,
            "server" => self.server = Some(server(value)?),
            "fence" => self.fence = fence(value)?,
            "host" => self.host = HostId(u64::from_str_radix(value, 16).map_err(|_| "up to 16 hex digits")?),
            "ip" => (self.net.ip, self.net.prefix) = network(value)?,
            "gateway" => self.net.gateway = value.parse().map_err(|_| "an IPv4 address")?,
            "log" => self.level = Level::parse(value).ok_or("error, warn, info, debug or trace")?,
            "io-timeout-ms" => self.write_time_max = ms(value)?,
            "silence-ms" => self.silence_max = ms(value)?,
            "recovery-ms" => self.recovery_time = ms(value)?,
            "fence-timeout-ms" => self.fence_time_max = ms(value)?,
            "watchdog-ms" => self.watchdog = Some(ms(value)?),
            "network-cut-ms" => self.net.down_time_max = ms(value)?,
            "conformance" => self.conformance = Some(BlockNo(value.parse().map_err(|_| "a block number")?)),
            "format" => self.format = Some(quorum_count(value)?),
            _ => return Err("a known key"),
        }
        Ok(())
    }
}

fn ms(value: &str) -> Result<Duration, &'static str> {
    match value.parse() {
        Ok(ms @ 50..=86_400_000) => Ok(Duration::from_millis(ms)),
        _ => Err("milliseconds, from 50 to a day"),
    }
}

fn quorum_count(value: &str) -> Result<u16, &'static str> {
    match value.parse() {
        Ok(votes @ 1..=VOTERS_MAX) => Ok(votes as u16),
        _ => Err("the number of votes that elect a leader, from 1 to 16"),
    }
}

fn fence(value: &str) -> Result<FenceMode, &'static str> {
    match value {
        "line" => Ok(FenceMode::Line),
        "lease" => Ok(FenceMode::Lease(Duration::ZERO)),
        _ => Err("line or lease"),
    }
}

fn server(value: &str) -> Result<SocketAddrV4, &'static str> {
    match value.parse() {
        Ok(SocketAddr::V4(addr)) if addr.port() != 0 && !addr.ip().is_unspecified() => Ok(addr),
        _ => Err("an IPv4 address and port that all other nodes can reach"),
    }
}

fn network(value: &str) -> Result<(Ipv4Addr, u8), &'static str> {
    let expected = "ADDRESS/PREFIX";
    let (ip, prefix) = value.split_once('/').ok_or(expected)?;
    let prefix = prefix
        .parse()
        .ok()
        .filter(|&prefix| prefix <= 32)
        .ok_or(expected)?;
    Ok((ip.parse().map_err(|_| expected)?, prefix))
}
