//! One host: its service manager, its disk, and its power switch.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::reaper::Reaper;
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::lan::Lan;
use ostrakon_harness::processes::Wrapper;

/// The fence agent, a power switch. It notes that the host must boot, and kills every process there. The file
/// `mood` says how it malfunctions, unless the first argument does.
///
/// A host without power writes nothing. Here its kernel continues, so the switch waits until that has
/// unmounted the disk. `wipefs` changes nothing: it fails while anybody else uses the disk.
pub(super) const POWER_SWITCH: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit 1
host=$(sed -n 's/^plug=//p')
mood=${1:-$(cat mood)}
case $mood in
    refuses) echo "the power switch refuses" >&2; exit 1 ;;
    hangs) exec sleep 60 ;;
    acts-late) sleep 0.7 ;;
esac
echo >"$host.off"
while pids=$(ip netns pids "$host") || exit 1; [ "$pids" ]; do
    kill -s KILL $pids
    sleep 0.01
done 2>/dev/null
disk=$(cat "$host.disk")
until [ -z "$disk" ] || wipefs --all --types swap "$disk"; do sleep 0.01; done 2>/dev/null
[ "$mood" != answers-late ] || sleep 0.7
"#;

/// The first process of a host. It gives the host a boot id, as each boot of a machine has one. ostrakon
/// trusts only a file in `/proc`, so the host's domain name holds the id.
const BOOT: &str = r#"name=/proc/sys/kernel/domainname
cat "$0" >$name && mount --bind $name /proc/sys/kernel/random/boot_id && exec "$@""#;

/// A host whose service manager always restarts `ostrakon run`.
pub(super) struct Host {
    pub(super) number: usize,
    dir: PathBuf,
    reaper: Reaper,
    /// Number of boots.
    boots: u32,
    service: Option<Child>,
    start_at: Instant,
}

impl Host {
    pub(super) fn new(number: usize, dir: &Path, reaper: &Reaper) -> Self {
        Self {
            number,
            dir: dir.to_owned(),
            reaper: reaper.clone(),
            boots: 0,
            service: None,
            start_at: Instant::now(),
        }
    }

    /// The service's process, until it is reaped.
    pub(super) const fn service(&self) -> Option<&Child> {
        self.service.as_ref()
    }

    /// Whether the service has ended. Then it is due again after `pause`.
    pub(super) fn has_exited(&mut self, pause: Duration) -> Result<bool> {
        let Some(service) = &mut self.service else {
            return Ok(true);
        };
        let Some(status) = service
            .try_wait()
            .during("checking whether the service has exited")?
        else {
            return Ok(false);
        };
        self.reaper.forget(service.id());
        self.service = None;
        self.start_at = Instant::now() + pause;
        ensure(status.code() != Some(2), || {
            format!("host {}: a usage error", self.number)
        })?;
        Ok(true)
    }

    /// Starts the service, if it has ended and its pause is over.
    pub(super) fn supervise(&mut self, lan: &Lan, command: &Command) -> Result<()> {
        if self.service.is_some() || Instant::now() < self.start_at {
            return Ok(());
        }
        // Only a boot removes the lock files in /run.
        let switched_off = std::fs::remove_file(self.dir.join(format!("{}.off", lan.namespace(self.number))));
        self.boots += u32::from(switched_off.is_ok() || self.boots == 0);
        let boot = self.dir.join(format!("boot-{}-{}", self.number, self.boots));
        std::fs::create_dir_all(&boot).during("creating the directory of a boot")?;
        let id = format!("{:08}-0000-4000-8000-{:012}\n", self.number + 1, self.boots);
        std::fs::write(boot.join("id"), id).during("writing a boot id")?;
        let mut booted = Command::new("unshare");
        booted.args(["--uts", "sh", "-c", BOOT]).arg(boot.join("id"));
        booted.wrap(command);
        booted.env("OSTRAKON_RUNTIME_DIR", &boot);
        let log = File::options().create(true).append(true).open(self.log());
        let service = lan
            .within(self.number, &booted)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.during("opening a host's log")?)
            .spawn()
            .during("starting ostrakon")?;
        self.reaper.watch(service.id())?;
        self.service = Some(service);
        Ok(())
    }

    fn log(&self) -> PathBuf {
        self.dir.join(format!("host-{}.log", self.number))
    }

    /// The last events of this host.
    pub(super) fn log_tail(&self) -> String {
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(service) = &mut self.service {
            let _ = service.kill();
            let _ = service.wait();
            self.reaper.forget(service.id());
        }
    }
}
