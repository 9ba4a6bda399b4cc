//! A blocking client for operator commands such as `status`, `move` and `grow`. Each call is one session:
//! it joins the cluster as a non-voting client, and polls the leader for the cluster's state until a
//! condition holds or time runs out. It then leaves, unless the next session follows at once. The *roster* is
//! the leader's list of voters and their health.

use std::cell::{Cell, RefCell};
use std::path::Path;

use ostrakon_core::format::wire::Status;
use ostrakon_core::{Duration, Event, Fault, Instant, Mount, NoService};
use ostrakon_host::{HeapMemory, HostEvent, LoopExtension, Orders, Steering};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::{Table, Volume};
use ostrakon_sys::problem::Problem;

use super::admin_link::AdminLink;
use super::{GrowthCommand, Roster};
use crate::poller::{Poller, SLOW_LEADER_TIME};
use crate::{ClusterView, LeaderReply, MountId, Progress, StandbyCommand, Subject};

/// A leader that has not responded after this time counts as unresponsive.
const ANSWER_TIME: Duration = Duration::from_millis(1_500);

/// The time for all voters to report to a newly elected leader.
pub const ARRIVAL_TIME: Duration = Duration::from_secs(1);

/// How long `status` waits for the rest of a reply. A monitor needs a verdict within ten seconds.
const PROMPT_REPLY_TIME: Duration = Duration::from_secs(4);

/// Why the leader did not admit this client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum NoReplyReason {
    #[default]
    Unexplained,
    /// The leader is alive, but its client table is full.
    TableFull,
    /// The peer at its address has not proved that it knows the volume's key.
    Unproven,
    /// The leader admits nobody, because all nodes are leaving.
    Stopping,
}

impl NoReplyReason {
    pub fn table_full() -> Problem {
        Problem::new(
            "its client table is full",
            "Stop a client, or move to a new volume with a higher --clients-max",
        )
    }
}

/// Queries and commands the cluster on one device. Each session blocks.
#[derive(Debug)]
pub struct AdminClient<'a> {
    pub device: &'a Path,
    pub subject: Subject,
    /// Lets another thread end a session early.
    pub orders: Orders,
    /// How long to wait for a leader.
    pub wait: Duration,
    /// How long a leader that has admitted this client may take to complete its reply.
    pub reply_time: Duration,
    /// Why the last session got no reply.
    pub no_reply: Cell<NoReplyReason>,
    /// The mount that the next session continues with.
    pub link: RefCell<Option<AdminLink>>,
    /// Whether a session keeps its mount for the next one.
    pub keeps_link: Cell<bool>,
}

impl<'a> AdminClient<'a> {
    pub fn of(device: &'a Path) -> Self {
        Self {
            device,
            subject: Subject::Voters,
            orders: Orders::default(),
            wait: ANSWER_TIME,
            reply_time: SLOW_LEADER_TIME,
            no_reply: Cell::default(),
            link: RefCell::default(),
            keeps_link: Cell::default(),
        }
    }

    /// For a switchover, which should not fail because the leader is slow.
    pub fn with_long_timeout(self) -> Self {
        Self {
            wait: SLOW_LEADER_TIME,
            ..self
        }
    }

    /// For `status`, which reports a slow leader instead of waiting for it.
    pub fn with_prompt_reply(self) -> Self {
        Self {
            reply_time: PROMPT_REPLY_TIME,
            ..self
        }
    }

    /// Runs the sessions of `work` on one mount. `next` continues with that, and must do so at once.
    pub fn with_one_link<T>(&self, next: Option<&AdminClient<'_>>, work: impl FnOnce() -> T) -> T {
        self.keeps_link.set(true);
        let result = work();
        self.keeps_link.set(false);

        let link = self.link.take();
        if let Some(next) = next {
            next.link.replace(link);
        }
        result
    }

    /// Fetches the cluster's state once. `None` if no leader responds.
    pub fn query(&self) -> Result<Option<LeaderReply>, String> {
        self.await_roster(ARRIVAL_TIME, |_| true)
    }

    /// The first roster for which the condition holds, or the last one before `timeout`.
    pub fn await_roster(
        &self,
        timeout: Duration,
        holds: impl Fn(&Roster) -> bool,
    ) -> Result<Option<LeaderReply>, String> {
        self.await_view(timeout, |view| view.roster.is_some_and(&holds))
    }

    /// The same for the whole view.
    pub fn await_view(
        &self,
        timeout: Duration,
        holds: impl Fn(&ClusterView<'_>) -> bool,
    ) -> Result<Option<LeaderReply>, String> {
        let decide = |view: &ClusterView<'_>| done_if(holds(view));
        Ok(self.run_session(None, timeout, decide)?.0)
    }

    /// Sends the command, and passes each new view to `decide`. Returns the last reply, and the result
    /// unless `timeout` expired or a signal arrived.
    pub fn run_session<T>(
        &self,
        command: Option<StandbyCommand>,
        timeout: Duration,
        decide: impl FnMut(&ClusterView<'_>) -> Progress<T>,
    ) -> Result<(Option<LeaderReply>, Option<T>), String> {
        self.run_session_with(
            |poller| {
                if let Some(command) = command {
                    poller.begin_with(command);
                }
            },
            timeout,
            decide,
        )
    }

    /// Posts the command. Returns the first later roster for which the condition holds, or the last one.
    pub fn request_growth(
        &self,
        command: GrowthCommand,
        timeout: Duration,
        holds: impl Fn(&Roster) -> bool,
    ) -> Result<Option<Roster>, String> {
        let decide = |view: &ClusterView<'_>| done_if(view.roster.is_some_and(&holds));
        let (reply, _) =
            self.run_session_with(|poller| poller.begin_with_growth(command), timeout, decide)?;
        Ok(reply.and_then(|reply| reply.roster))
    }

    fn run_session_with<T>(
        &self,
        post: impl FnOnce(&mut Poller),
        timeout: Duration,
        mut decide: impl FnMut(&ClusterView<'_>) -> Progress<T>,
    ) -> Result<(Option<LeaderReply>, Option<T>), String> {
        let mut link = match self.link.take() {
            Some(link) => link,
            None => AdminLink::open(self.device, self.orders.clone())?,
        };

        let mut session = AdminSession {
            device: self.device,
            poller: Poller::new(self.subject, clock::now() + self.wait, timeout),
            decide: &mut decide,
            result: None,
            // Only the verdict after a switchover needs that check.
            shares_disk: self.keeps_link.get().then_some(None),
            no_reply: &self.no_reply,
        };
        session.poller.reply_time = self.reply_time;
        post(&mut session.poller);

        self.no_reply.take();
        link.run(&mut session, |session| session.poller.is_done())
            .map_err(|error| error.to_string())?;
        if self.keeps_link.get() && !link.has_ended() {
            self.link.replace(Some(link));
        }

        let mut reply = session.poller.into_reply();
        if let Some(reply) = &mut reply {
            reply.shares_disk = session.shares_disk.flatten();
        }
        Ok((reply, session.result))
    }
}

const fn done_if(holds: bool) -> Progress<()> {
    if holds { Progress::Done(()) } else { Progress::Wait }
}

struct AdminSession<'a, T> {
    device: &'a Path,
    poller: Poller,
    decide: &'a mut dyn FnMut(&ClusterView<'_>) -> Progress<T>,
    result: Option<T>,
    /// The result of `has_record`, which runs once: the outer `None` lasts until a leader has admitted this
    /// client. The inner `None` means that the check was inconclusive.
    shares_disk: Option<Option<bool>>,
    no_reply: &'a Cell<NoReplyReason>,
}

/// Whether our disk shows our client record, which proves that it is the leader's disk: the leader admits
/// a client only after the record is durable, and our rid (this session's random ID) is newer than any clone.
fn has_record(device: &Path, own: MountId) -> Option<bool> {
    let volume = Volume::open(device, Access::Read).ok()?;
    // In replicated mode, the device is the witness disk. It may lag, so it proves nothing. The voters
    // verify it through their status records.
    let table = Table::read(Some(&volume).filter(|volume| volume.mirror().is_none())?);
    let is_there = table.records(0).any(|record| record.rid.value() == own);
    // A missing record proves nothing if the table has a damaged block, which may have held it.
    (is_there || table.damaged().next().is_none()).then_some(is_there)
}

impl<T> LoopExtension<NoService> for AdminSession<'_, T> {
    fn hear(&mut self, event: &HostEvent) -> bool {
        if let HostEvent::Mount(Event::Fault(fault)) = event {
            match fault {
                Fault::Refused(Status::Full) => self.no_reply.set(NoReplyReason::TableFull),
                Fault::Refused(Status::Stopping) => self.no_reply.set(NoReplyReason::Stopping),
                Fault::Unproven(_) => self.no_reply.set(NoReplyReason::Unproven),
                _ => {}
            }
        }
        self.poller.handle_event(event)
    }

    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, NoService>, _acts: bool) -> Steering {
        if self.shares_disk.is_none() && mount.connected_to().is_some() {
            self.shares_disk = Some(has_record(self.device, mount.rid().value()));
        }
        self.poller.turn(now, mount, &mut *self.decide, &mut self.result)
    }
}
