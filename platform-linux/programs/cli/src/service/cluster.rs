//! A command's access to a running cluster, for `status`, `move`, `drill`, `grow` and the like.
//!
//! Each query joins as a non-voting client and reads what the leader publishes: the *roster* (the voters
//! and their health) and, if there is a service, the *bulletin* (its status on each host).

use std::cell::Cell;
use std::path::{Path, PathBuf};

use ostrakon_core::Duration;
use ostrakon_daemon::node;
use ostrakon_host::Orders;
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::Volume;
use ostrakon_placement::roster::AdminClient;
use ostrakon_placement::{ClusterView, LeaderReply, Progress, ServiceSnapshot, StandbyCommand, Subject};

use super::file::ServiceFile;
use super::health::Health;
use super::unit_file::UnitFile;
use crate::Exit;
use crate::status::corruption::DiskState;
use crate::target::Configured;

/// How long a command waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

fn failed(why: String) -> Exit {
    Exit::Failed.because(why)
}

/// The cluster that a command operates on.
pub(super) struct Cluster {
    /// The NAME or DEVICE that the user gave.
    pub(super) name: String,
    pub(super) device: PathBuf,
    pub(super) file: ServiceFile,
    /// Whether the cluster runs a service or only voters, as far as the configuration, the volume or an
    /// earlier reply shows.
    subject: Cell<Subject>,
    /// Set by the signal handlers, to interrupt a wait.
    orders: Orders,
}

impl Cluster {
    /// `argument` is the name of a service or a unit, its file, or its device. Also installs the signal
    /// handlers.
    pub(super) fn of(argument: &Path) -> Result<Self, Exit> {
        let Configured { device, file, unit } = Configured::existing(argument)?;
        let has_service = (file.as_ref().and_then(ServiceFile::has_service))
            .or(unit.as_ref().map(UnitFile::has_service))
            .or_else(|| {
                // A service needs a fence, and a volume with seats (`--no-fence`) has none.
                let volume = Volume::open(&device, Access::Read).ok()?;
                volume.state().geometry.has_seats().then_some(false)
            });

        let orders = Orders::default();
        node::catch_signals()
            .and_then(|signals| node::handle_signals(signals, orders.clone(), false, None, None))
            .map_err(|error| Exit::Failed.because(format_args!("cannot install signal handlers: {error}")))?;

        Ok(Self {
            name: argument.display().to_string(),
            device,
            file: file.unwrap_or_default(),
            subject: Cell::new(match has_service {
                Some(true) => Subject::Service,
                Some(false) => Subject::Voters,
                None => Subject::Undetermined,
            }),
            orders,
        })
    }

    /// Whether a command must treat the cluster as one with a service: `true` unless that is ruled out.
    pub(super) fn has_service(&self) -> bool {
        self.assume_subject() == Subject::Service
    }

    /// Asks the leader if the subject is undetermined, and assumes a service unless the reply rules it out.
    /// That guess is permanent, so `status` must not call this.
    fn assume_subject(&self) -> Subject {
        if self.subject.get() == Subject::Undetermined {
            let reply = AdminClient::of(&self.device).query().ok().flatten();
            self.subject.set(match reply.and_then(|reply| reply.roster) {
                Some(roster) if roster.lacks_service() => Subject::Voters,
                _ => Subject::Service,
            });
        }
        self.subject.get()
    }

    pub(super) fn client(&self) -> AdminClient<'_> {
        self.client_for(self.assume_subject())
    }

    /// A client that assumes nothing about a service, and gives up on a slow leader.
    pub(super) fn status_client(&self) -> AdminClient<'_> {
        self.client_for(self.subject.get()).with_prompt_reply()
    }

    fn client_for(&self, subject: Subject) -> AdminClient<'_> {
        AdminClient {
            orders: self.orders.clone(),
            wait: LEADER_TIMEOUT,
            subject,
            ..AdminClient::of(&self.device)
        }
    }

    /// The name of this host.
    pub(super) fn own_node(&self) -> String {
        self.file
            .values("node")
            .next()
            .map_or_else(ostrakon_linux_shim::machine::name, str::to_owned)
    }

    pub(super) fn open(&self, access: Access) -> Result<Volume, Exit> {
        Volume::open(&self.device, access).map_err(|error| Exit::of(&error).because(error))
    }

    /// Sends the standby command, if any, and passes each service status update to `decide`. `None` if no
    /// leader responds, if `decide` is not done within `timeout`, or after a signal.
    pub(super) fn follow_status<T>(
        &self,
        command: Option<StandbyCommand>,
        timeout: Duration,
        mut decide: impl FnMut(&ServiceSnapshot) -> Progress<T>,
    ) -> Result<Option<T>, Exit> {
        let decide = |view: &ClusterView<'_>| view.snapshot.map_or(Progress::Wait, &mut decide);
        match self
            .client()
            .run_session(command, timeout, decide)
            .map_err(failed)?
        {
            (Some(reply), None) if reply.lacks_admin => Err(Exit::Down.because(LeaderReply::LACKS_ADMIN)),
            (_, result) => Ok(result),
        }
    }

    /// The first service status that satisfies `holds`, or else the last one received within `timeout`.
    pub(super) fn await_status(
        &self,
        timeout: Duration,
        holds: impl Fn(&ServiceSnapshot) -> bool,
    ) -> Result<Option<ServiceSnapshot>, Exit> {
        let reply = self
            .client()
            .await_view(timeout, |view| view.snapshot.is_some_and(&holds));
        Ok(reply.map_err(failed)?.and_then(|reply| reply.snapshot))
    }

    /// Opens the volume for a command that changes the cluster. Controlling a service requires write access.
    pub(super) fn open_for_control(&self) -> Result<Volume, Exit> {
        self.open(if self.has_service() {
            Access::ReadWrite
        } else {
            Access::Read
        })
    }

    pub(super) fn health(&self) -> Result<Health<'_>, Exit> {
        let health = self.health_through(&self.status_client())?;
        // A service whose hosts have all gone is down. It has not ceased to exist.
        if health.subject == Subject::Service {
            self.subject.set(Subject::Service);
        }
        Ok(health)
    }

    pub(super) fn health_through(&self, client: &AdminClient<'_>) -> Result<Health<'_>, Exit> {
        let volume = self.open(Access::Read)?;
        let disk = DiskState::read(&volume);
        Health::check(&self.name, &self.file, volume, &disk, client).map_err(failed)
    }

    pub(super) fn fail_if_interrupted(&self) -> Result<(), Exit> {
        if self.was_interrupted() {
            Err(Exit::Failed.because("interrupted. `ostrakon status` shows the current state"))
        } else {
            Ok(())
        }
    }

    pub(super) fn was_interrupted(&self) -> bool {
        // The signal handlers replace the initial order, `Stay`.
        self.orders.standing() != ostrakon_host::Order::Stay
    }
}
