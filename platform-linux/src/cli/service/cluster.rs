//! Joins the cluster of a service as a plain client, for one command.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use ostrakon_core::NoService;
use ostrakon_core::platform::time::Duration;

use super::file::ServiceFile;
use super::unit_file::UnitFile;
use crate::cli::Exit;
use crate::clock;
use crate::disk::Access;
use crate::host::{Host, HostOptions, Orders};
use crate::node;
use crate::offline::Volume;
use crate::placement::roster::Caller;
use crate::placement::{Edition, Progress, StandbyOrder, Visit};

/// How long a command waits for a server, and how long it then tries to leave cleanly.
const SERVER_TIME: Duration = Duration::from_secs(3);
const LEAVE_TIME: Duration = Duration::from_secs(1);

/// The cluster of a service.
pub(super) struct Cluster {
    /// The argument of the command.
    pub(super) name: String,
    pub(super) device: PathBuf,
    pub(super) file: ServiceFile,
    /// Whether the voters run a service. Otherwise only their roster tells about them.
    pub(super) has_service: bool,
    /// The votes that elect a leader, once the volume was opened.
    pub(super) quorum: Cell<usize>,
    orders: Orders,
}

/// Without a file, only the volume and its leader can tell.
fn may_have_service(device: &Path) -> bool {
    let Ok(volume) = Volume::open(device, Access::Read) else {
        return true;
    };
    if volume.state().geometry.has_seats() {
        return false;
    }
    let seen = volume
        .view()
        .live_server()
        .and_then(|_| Caller::of(device).look().ok().flatten());
    seen.and_then(|seen| seen.roster)
        .is_none_or(|roster| roster.has_service())
}

impl Cluster {
    /// The argument is the name of a service or a unit, its file, or its device.
    pub(super) fn of(argument: &Path) -> Result<Self, Exit> {
        let wrong = |why| Exit::Usage.because(why);
        let unit = UnitFile::find(argument.as_os_str()).map_err(wrong)?;
        let subject = unit
            .as_ref()
            .map_or(Ok(argument), UnitFile::subject)
            .map_err(wrong)?;
        let (file, device) = ServiceFile::with_device(subject).map_err(wrong)?;
        let has_service = (file.as_ref().and_then(ServiceFile::has_service))
            .or(unit.as_ref().map(UnitFile::has_service))
            .unwrap_or_else(|| may_have_service(&device));
        let orders = Orders::default();
        let listens = node::obey_signals(orders.clone(), false, None, None);
        listens.map_err(|error| Exit::Failed.because(format_args!("cannot listen to signals: {error}")))?;
        Ok(Self {
            name: argument.display().to_string(),
            device,
            file: file.unwrap_or_default(),
            has_service,
            quorum: Cell::new(0),
            orders,
        })
    }

    pub(super) fn caller(&self) -> Caller<'_> {
        Caller {
            orders: self.orders.clone(),
            wait: SERVER_TIME,
            ..Caller::of(&self.device)
        }
    }

    /// The name of this host.
    pub(super) fn own_node(&self) -> String {
        self.file
            .values("node")
            .next()
            .map_or_else(crate::machine::name, str::to_owned)
    }

    pub(super) fn open(&self, access: Access) -> Result<Volume, Exit> {
        let volume = Volume::open(&self.device, access).map_err(|error| Exit::of(&error).because(error))?;
        self.quorum.set(volume.state().quorum_count.into());
        Ok(volume)
    }

    /// Shows each new bulletin to `decide`. `None` if no server answers, if `decide` is not done
    /// within `patience`, or after a signal.
    pub(super) fn visit<T>(
        &self,
        patience: Duration,
        decide: impl FnMut(&Edition) -> Progress<T>,
    ) -> Result<Option<T>, Exit> {
        self.visit_with(None, patience, decide)
    }

    /// The first edition for which the condition holds, or the last one within `patience`.
    pub(super) fn await_edition(
        &self,
        patience: Duration,
        holds: impl Fn(&Edition) -> bool,
    ) -> Result<Option<Edition>, Exit> {
        let mut last = None;
        self.visit(patience, |edition| match holds(last.insert(edition.clone())) {
            true => Progress::Done(()),
            false => Progress::Wait,
        })?;
        Ok(last)
    }

    /// Like [`visit`](Self::visit), but sends an order first.
    pub(super) fn visit_with<T>(
        &self,
        order: Option<StandbyOrder>,
        patience: Duration,
        decide: impl FnMut(&Edition) -> Progress<T>,
    ) -> Result<Option<T>, Exit> {
        let failed =
            |error: &dyn std::fmt::Display| Exit::Failed.because(format_args!("{}: {error}", self.name));
        let options = HostOptions::client(self.open(Access::ReadWrite)?, self.orders.clone());
        let mut options = options.map_err(|error| failed(&error))?;
        options.config.unmount_time_max = Some(LEAVE_TIME);
        let mut visitor = Visit::new(order, decide, clock::now() + SERVER_TIME, patience);
        let mut host = Host::start(options, NoService).map_err(|error| failed(&error))?;
        host.run_steered(&mut visitor, drop)
            .map_err(|error| failed(&error))?;
        Ok(visitor.0.result)
    }

    pub(super) fn was_interrupted(&self) -> bool {
        self.orders.standing() != crate::host::Order::Stay
    }
}
