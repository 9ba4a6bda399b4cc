//! A startup check for an OCF resource that is running although ostrakon has not started it. On a host
//! that does not lead, nothing would stop it, so it could run on two hosts.

use std::process::Stdio;
use std::time::Duration;

use ostrakon_core::VolumeId;
use ostrakon_sys::problem::Problem;
use ostrakon_sys::runtime::{Note, RuntimeDir};

use super::health::run_within;
use super::launch::Action;
use super::{Launch, Service, ocf};

impl Service {
    /// Asks an OCF agent whether its resource runs outside the namespaces.
    ///
    /// # Errors
    /// A message for the operator, if the resource runs.
    pub fn probe(&self, volume: VolumeId) -> Result<(), Problem> {
        let Launch::Ocf(ocf) = &self.launch else {
            return Ok(());
        };
        // Do not refuse an earlier node's leftover: a fence will stop it, and may need this host's vote.
        if !self.launch.is_open_agent() || RuntimeDir::default_dir().has_open_note(volume, Note::Agent) {
            return Ok(());
        }

        let action = Action::Monitor(Duration::ZERO);
        let time = self.launch.time(action, self.health.check_time);
        let mut probe = ocf::outside_service(&ocf.command(action, time, &volume.to_string()));
        probe.stdout(Stdio::null()).stderr(Stdio::null());

        // An agent may fail without the shared disks, so an error proves nothing.
        if run_within(probe, time, || false).is_ok_and(ocf::is_active) {
            return Err(Problem::new(
                format!(
                    "--ocf: the resource of {} already runs on this host, so it could run on two hosts",
                    ocf.path().display()
                ),
                "Stop it, and let only ostrakon start it",
            ));
        }
        Ok(())
    }
}
