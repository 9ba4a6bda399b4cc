//! Finds an OCF resource that runs although no mount has started it. On a host that does not lead,
//! nothing would stop it.

use std::process::{Command, Stdio};

use ostrakon_core::format::ids::VolumeId;

use super::health::succeeds_within;
use super::{Launch, Service};
use crate::program::inherited_environment;
use crate::runtime::{Note, RuntimeDir};

impl Service {
    /// Asks an OCF agent whether its resource runs outside the namespaces.
    ///
    /// # Errors
    /// A message for the operator, if the resource runs.
    pub fn probe(&self, volume: VolumeId) -> Result<(), String> {
        let Launch::Ocf(ocf) = &self.launch else {
            return Ok(());
        };
        // A fence ends what an earlier mount has left, and that fence may need this host's vote.
        if !self.launch.is_open_agent() || RuntimeDir::default_dir().has_open_note(volume, Note::Agent) {
            return Ok(());
        }
        let (time, volume) = (self.health.check_time, volume.to_string());
        let monitor = ocf.command("monitor", time.as_millis(), &volume);
        let mut probe = Command::new(monitor.get_program());
        probe
            .args(monitor.get_args())
            .env_clear()
            .envs(inherited_environment())
            .envs(
                monitor
                    .get_envs()
                    .filter_map(|(name, value)| Some((name, value?))),
            )
            // This tells the agent that a stopped resource is no error.
            .env("OCF_RESKEY_CRM_meta_interval", "0")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        // An agent may fail without the shared disks, so only success proves something.
        if succeeds_within(probe, time).is_ok() {
            return Err(format!(
                "--ocf: the resource of {} already runs on this host, so it could run on two hosts. Stop it, and let \
                 nothing but ostrakon start it",
                ocf.path().display()
            ));
        }
        Ok(())
    }
}
