//! Parses the RISC-V voter's configuration for `main.rs`, from the `key=value` arguments on the kernel
//! command line.

use core::net::SocketAddr;

use ostrakon_devices::{Exit, NetConfig};
use ostrakon_kit::{Config, Duration};

/// Settings from the command line.
pub(crate) struct Settings {
    /// `name=`: the name in logs.
    pub(crate) name: &'static str,
    /// `server=IP:PORT`: where others reach this node when it serves. Without it, the node is a
    /// plain client.
    pub(crate) server: Option<SocketAddr>,
    /// `io-timeout-ms=`, `silence-ms=` and `recovery-ms=`, as for `ostrakon mount`.
    write_time_max: Duration,
    silence_max: Duration,
    recovery_time: Duration,
    /// `fence-timeout-ms=`: the timeout of a fence request.
    pub(crate) fence_time_max: Duration,
    /// `network-cut-ms=`: how long the link may stay down before the node exits. The addresses are those
    /// of QEMU's user network.
    pub(crate) net: NetConfig,
}

impl Settings {
    /// Parses the command line.
    ///
    /// # Errors
    /// If an argument is unknown or invalid.
    pub(crate) fn parse(args: &'static str) -> Result<Self, Exit> {
        let mut settings = Self {
            name: "",
            server: None,
            write_time_max: Duration::from_secs(4),
            silence_max: Duration::from_secs(4),
            recovery_time: Duration::from_secs(10),
            fence_time_max: Duration::from_secs(30),
            net: NetConfig::QEMU,
        };
        for word in args.split_ascii_whitespace() {
            settings.parse_arg(word).ok_or(Exit::CommandLine)?;
        }
        Ok(settings)
    }

    fn parse_arg(&mut self, word: &'static str) -> Option<()> {
        let (key, value) = word.split_once('=')?;
        let ms = || value.parse().ok().map(Duration::from_millis);
        match key {
            "name" => self.name = value,
            "server" => self.server = Some(value.parse().ok()?),
            "io-timeout-ms" => self.write_time_max = ms()?,
            "silence-ms" => self.silence_max = ms()?,
            "recovery-ms" => self.recovery_time = ms()?,
            "fence-timeout-ms" => self.fence_time_max = ms()?,
            "network-cut-ms" => self.net.down_time_max = ms()?,
            _ => return None,
        }
        Some(())
    }

    /// Copies the timeouts into core's configuration.
    pub(crate) fn adjust(&self, config: &mut Config) {
        config.write_time_max = self.write_time_max;
        config.silence_max = self.silence_max;
        config.recovery_time = self.recovery_time;
        if let Some(voter) = &mut config.voter {
            voter.fence_time_max = self.fence_time_max;
        }
    }
}
