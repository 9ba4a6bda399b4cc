//! The faults that take several steps, during which no host can serve. A row's clock starts after them.

use std::fs;
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes;

use super::verdict::{printed, remedies};
use super::{Fault, GATEWAY, LEADER, Pair, STANDBY, WAIT_TIME, within};

const SWITCH_RESTART_TIME: Duration = Duration::from_secs(10);

impl Pair {
    pub(in crate::faults) fn prepare_fault(&self) -> Result<()> {
        match self.site.row.fault {
            Fault::RoomShort => self.fill(false),
            Fault::RoomGone => self.fill(true),
            Fault::SwitchRestartWithThirdVoter => self.restart_switch(),
            Fault::ServiceExits => self.drill_broken_service(),
            Fault::OtherVolumeAtAddress => self.meet_other_volume(),
            Fault::ServiceStopsSlowly => self.stop_slow_service(),
            Fault::LastQuorumStops => self.stop_last_quorum(),
            _ => Ok(()),
        }
    }

    /// The hosts with the service do not stand for election without a link, so the third voter wins.
    fn restart_switch(&self) -> Result<()> {
        let set_links =
            |up: bool| -> Result<()> { (LEADER..=GATEWAY).try_for_each(|host| self.set_link(host, up)) };
        set_links(false)?;
        sleep(SWITCH_RESTART_TIME);
        set_links(true)
    }

    fn drill_broken_service(&self) -> Result<()> {
        let flag = self.site.dir.join(format!("work.{STANDBY}.broken"));
        fs::write(&flag, "").during("breaking the service")?;
        let drill = self.try_admin(LEADER, "drill", &[])?;
        ensure(
            !drill.status.success() && printed(&drill).contains("failed on h1."),
            || printed(&drill),
        )?;
        fs::remove_file(flag).during("repairing the service")
    }

    /// The standby starts while a volume that its host does not know is served at the leader's address.
    fn meet_other_volume(&self) -> Result<()> {
        self.set_power(STANDBY, false)?;
        self.set_power(LEADER, false)?;
        let image = self.site.file("other", LEADER);
        let format = ["format", "--size=8M", "--quorum-count=1", "--store", "--no-fence"];
        processes::output(self.site.program(LEADER).args(format).arg(&image))?;
        let mut other = (self.site.program(LEADER).arg("mount").arg(&image))
            .args([
                "--seat=1",
                "--server-addr",
                &self.site.lan.addr(LEADER).to_string(),
            ])
            .stdout(Stdio::null())
            .spawn()
            .during("the other volume")?;
        let result = self.clear_clone_record();
        let _ = (other.kill(), other.wait());
        result
    }

    fn clear_clone_record(&self) -> Result<()> {
        within(WAIT_TIME, "the other volume", || {
            ensure(self.accepts(LEADER), String::new)
        })?;
        self.set_power(STANDBY, true)?;
        within(WAIT_TIME, "a clone record", || {
            ensure(self.has_gauge(STANDBY, r#"part="shared_disk""#, 1), String::new)
        })?;
        let status = printed(&self.try_admin(STANDBY, "status", &[])?);
        let is_explained = status.contains("outdated clone") && status.contains("another volume");
        ensure(is_explained && self.serves(STANDBY).is_err(), || status.clone())?;
        for line in remedies(&status, true) {
            processes::output(self.site.program(STANDBY).args(line.split(' ')))?;
        }
        within(WAIT_TIME, "the advice to help", || self.serves(STANDBY)).map(drop)
    }
}
