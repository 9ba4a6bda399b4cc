//! Runs the --on-elected, --on-deposed and --on-connected shell commands for `LeaderTasks`.
//!
//! The first two share one thread, so they run in event order. --on-connected has its own thread, so that
//! it cannot delay a step-down. A marker file records that --on-deposed is due, in case this process
//! dies.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use ostrakon_core::{Ballot, Config, Duration};
use ostrakon_fence::FenceConfig;
use ostrakon_linux_shim::clock;
use ostrakon_sys::leftovers::{
    self, Added, DiskErrors, Disks, DueHook, Footprint, HookOwner, Leftover, NoStart, hook,
};

/// The hooks, as command lines for the shell.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HookCommands {
    /// Runs when this node begins to serve as leader, before the program.
    pub elected: Option<String>,
    /// Runs when this node no longer leads or stops its service, after the program.
    pub deposed: Option<String>,
    /// Runs when this node connects to a leader, which may be itself.
    pub connected: Option<String>,
    /// The disks that the first two commands may write to.
    pub disks: Disks,
    /// The device of the volume.
    pub volume: PathBuf,
}

/// An event that runs a hook.
#[doc(alias = "hook kind")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Occasion {
    /// See [`HookCommands::elected`].
    Elected,
    /// See [`HookCommands::deposed`].
    Deposed,
    /// See [`HookCommands::connected`].
    Connected,
}

impl Occasion {
    /// Name of the event.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Elected => "elected",
            Self::Deposed => "deposed",
            Self::Connected => "connected",
        }
    }
}

/// Result of a hook.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HookReport {
    /// The event.
    pub occasion: Occasion,
    /// The error, if the hook failed.
    pub error: Option<String>,
}

/// Environment variables that identify this node to its hooks and its program.
pub(super) fn environment(
    config: &Config,
    fence_config: &Option<FenceConfig>,
) -> Vec<(&'static str, String)> {
    let mut environment = vec![("OSTRAKON_RID", config.rid.to_string())];
    if let Some(voter) = config.voter {
        environment.push(("OSTRAKON_SERVER_ADDR", voter.server_addr.to_string()));
    }
    if let Some(fence_config) = fence_config {
        environment.push(("OSTRAKON_VOLUME", fence_config.volume.to_string()));
    }
    environment
}

struct Job {
    occasion: Occasion,
    /// `None` for an election with only a deposed hook. The job then only writes the marker file.
    command: Option<String>,
    environment: Vec<(&'static str, String)>,
}

/// The results of the elected hook, for the deposed hook.
#[derive(Default)]
struct ElectedEffects {
    added: Added,
    /// Set if a disk was already in use. The deposed hook is then skipped: an unmount would write stale data.
    in_use: Option<String>,
}

/// Runs the jobs of one queue on a thread of its own. See [`Hooks::start`] for the fields.
#[derive(Clone)]
struct HookRunner {
    hooked: Option<PathBuf>,
    disks: Disks,
    volume: PathBuf,
    write_time_max: Duration,
    reports: mpsc::Sender<HookReport>,
    wake: Arc<dyn Fn() + Send + Sync>,
}

impl HookRunner {
    /// Returns the queue. Unless it `has_work`, no thread is started, and the queue refuses every job.
    fn start(self, has_work: bool, disk_errors: Option<DiskErrors>) -> io::Result<mpsc::Sender<Job>> {
        let (jobs, due) = mpsc::channel::<Job>();
        if has_work {
            std::thread::Builder::new()
                .name("ostrakon-hooks".to_owned())
                .spawn(move || self.run(due, disk_errors.as_ref()))?;
        }
        Ok(jobs)
    }

    /// Runs and reports each job, until the [`Hooks`] are dropped.
    fn run(&self, due: mpsc::Receiver<Job>, disk_errors: Option<&DiskErrors>) {
        let mut effects = ElectedEffects::default();
        for job in due {
            let occasion = job.occasion;
            let footprint = Footprint {
                errors: disk_errors,
                ..Footprint::on(
                    &self.volume,
                    &self.disks,
                    clock::std_duration(self.write_time_max),
                )
            };
            let error = run_recorded(job, self.hooked.as_deref(), &mut effects, footprint);

            if self.reports.send(HookReport { occasion, error }).is_err() {
                return;
            }
            (self.wake)();
        }
    }
}

/// Runs the hooks of one node.
pub(crate) struct Hooks {
    commands: HookCommands,
    environment: Vec<(&'static str, String)>,
    /// For the elected and the deposed hook, one after the other.
    leader_jobs: mpsc::Sender<Job>,
    /// For the connected hook, which may take as long as it likes.
    connected_jobs: mpsc::Sender<Job>,
    ended: mpsc::Receiver<HookReport>,
}

impl Hooks {
    /// Starts the threads. `environment` is for the commands. `wake` is called when one has ended.
    /// The file `hooked` exists from before the elected hook and the program until the deposed hook
    /// has succeeded. That hook is reported no sooner than `write_time_max` after a SCSI error. It
    /// counts as failed if a failed connection to a disk may still deliver a write.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub(crate) fn start(
        commands: HookCommands,
        environment: Vec<(&'static str, String)>,
        hooked: Option<PathBuf>,
        write_time_max: Duration,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> io::Result<Self> {
        let (reports, ended) = mpsc::channel();
        let runner = HookRunner {
            hooked,
            disks: commands.disks.clone(),
            volume: commands.volume.clone(),
            write_time_max,
            reports,
            wake,
        };

        let has_leader_hook = commands.elected.is_some() || commands.deposed.is_some();
        let disk_errors = if commands.deposed.is_some() {
            Some(DiskErrors::watch())
        } else {
            None
        };
        Ok(Self {
            leader_jobs: runner.clone().start(has_leader_hook, disk_errors)?,
            connected_jobs: runner.start(commands.connected.is_some(), None)?,
            commands,
            environment,
            ended,
        })
    }

    /// The command for this event.
    pub(crate) const fn command(&self, occasion: Occasion) -> Option<&String> {
        match occasion {
            Occasion::Elected => self.commands.elected.as_ref(),
            Occasion::Deposed => self.commands.deposed.as_ref(),
            Occasion::Connected => self.commands.connected.as_ref(),
        }
    }

    /// Queues the hook for this event, and returns whether a report will follow. With a deposed
    /// hook, an election has a report even without a command.
    pub(crate) fn begin(&mut self, occasion: Occasion, ballot: Ballot) -> bool {
        let command = self.command(occasion).cloned();
        let needs_note = occasion == Occasion::Elected && self.commands.deposed.is_some();
        if command.is_none() && !needs_note {
            return false;
        }

        let mut environment = self.environment.clone();
        environment.push(("OSTRAKON_HOOK", occasion.name().to_owned()));
        environment.push(("OSTRAKON_TERM", ballot.term.0.to_string()));
        environment.push(("OSTRAKON_SERVER_RID", ballot.rid.to_string()));
        let job = Job {
            occasion,
            command,
            environment,
        };

        let jobs = match occasion {
            Occasion::Connected => &self.connected_jobs,
            Occasion::Elected | Occasion::Deposed => &self.leader_jobs,
        };
        // The thread takes jobs while this value exists.
        jobs.send(job).is_ok()
    }

    /// The next hook that has ended.
    pub(crate) fn next_report(&mut self) -> Option<HookReport> {
        self.ended.try_recv().ok()
    }
}

/// Runs a hook, and records what a later node on this host must undo if this process is killed. The
/// deposed hook runs as part of the check for leftovers. Returns the error, if any.
fn run_recorded(
    job: Job,
    hooked: Option<&Path>,
    ElectedEffects { added, in_use }: &mut ElectedEffects,
    footprint: Footprint<'_>,
) -> Option<String> {
    let Some(command) = &job.command else {
        // `hooked` is the path of the marker file. Without one, or if it was written, there is no error.
        let error = std::fs::write(hooked?, "").err()?;
        return Some(format!("cannot record that --on-deposed must run: {error}"));
    };

    let run = |note| hook::run(command, job.environment.clone(), note, false);
    let not_started = |why: &str| format!("not started: {why}");
    match job.occasion {
        Occasion::Connected => run(None),
        Occasion::Elected => match footprint.disks.purge(footprint.volume) {
            Ok(()) => added.watch(hooked, || run(hooked)),
            Err(NoStart::InUse(why)) => Some(not_started(in_use.insert(why))),
            Err(NoStart::Failed(why)) => Some(not_started(&why)),
        },
        Occasion::Deposed if in_use.is_some() => in_use.as_deref().map(not_started),
        Occasion::Deposed => {
            let hook = Some(DueHook {
                command: Some(command),
                environment: job.environment,
                owner: HookOwner::ThisNode { hooked, added },
            });
            let left = leftovers::prove(&Footprint { hook, ..footprint }, leftovers::Occasion::Deposed).err();
            if !matches!(left, Some(Leftover::HookFailed(_))) {
                *added = Added::default();
            }
            left.map(|left| left.to_string())
        }
    }
}
