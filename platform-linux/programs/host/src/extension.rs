//! The extension point of a node's event loop. A [`LoopExtension`] sees the events, and runs once per loop
//! iteration (*turn*) with access to core's `Mount`. Service placement, health monitoring and operator
//! commands are built on it.

use ostrakon_core::platform::earliest;
use ostrakon_core::{Eagerness, Instant, Mount};
use ostrakon_supervisor::StopKind;
use ostrakon_supervisor::service::StampCheck;

use super::{HeapMemory, HostEvent, Notice};

/// Whether a leader runs its hooks and its program.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ServicePolicy {
    /// Starts them, and handles their failures.
    #[default]
    Run,
    /// Keeps a running program, but starts nothing and does not react to failures.
    Keep,
    /// Stops them, but remains the leader.
    Stop(StopKind),
}

/// What a [`LoopExtension`] has decided in one loop iteration.
#[derive(Debug, Default)]
pub struct Steering {
    /// Applies until the next turn.
    pub course: ServicePolicy,
    /// How soon to become a candidate; `None` is the usual time. Applies until the next turn.
    pub eagerness: Option<Eagerness>,
    /// What a start of the program checks on its filesystems. Applies until the next turn.
    pub stamp_check: Option<StampCheck>,
    /// Ask the running service to renew the stamp of its filesystems.
    pub renews_stamp: bool,
    /// Resign for a switchover, in which the program gets the timeout of a planned stop.
    pub switches_over: bool,
    /// Keeps a clean unmount from beginning. Applies until the next turn.
    pub delays_unmount: bool,
    /// Events to report.
    pub notices: Vec<Notice>,
    /// The latest time for the next turn.
    pub next_turn: Option<Instant>,
}

impl Steering {
    /// The decisions that apply until the next turn.
    pub(super) fn lasting(&self) -> Self {
        Self {
            course: self.course,
            eagerness: self.eagerness,
            stamp_check: self.stamp_check.clone(),
            delays_unmount: self.delays_unmount,
            ..Self::default()
        }
    }
}

/// An event loop extension, which can send requests through the mount and chooses the [`ServicePolicy`]. No
/// method may block.
pub trait LoopExtension<S> {
    /// Handles an event. Returns `true` to consume it, so that it is not reported.
    #[doc(alias = "handle_event")]
    fn hear(&mut self, event: &HostEvent) -> bool;

    /// Runs once per loop iteration, after the mount's events. `acts` is true if a hook, the program or
    /// one of their leftovers may be running on this host.
    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, S>, acts: bool) -> Steering;
}

/// No extension: a leader always runs its hooks and its program.
impl<S> LoopExtension<S> for () {
    fn hear(&mut self, _event: &HostEvent) -> bool {
        false
    }

    fn turn(&mut self, _now: Instant, _mount: &mut Mount<HeapMemory, S>, _acts: bool) -> Steering {
        Steering::default()
    }
}

/// Combines two optional extensions. The second chooses the `ServicePolicy` and the eagerness.
pub struct ExtensionPair<'a, A, B>(pub Option<&'a mut A>, pub Option<&'a mut B>);

impl<S, A: LoopExtension<S>, B: LoopExtension<S>> LoopExtension<S> for ExtensionPair<'_, A, B> {
    fn hear(&mut self, event: &HostEvent) -> bool {
        self.0.as_mut().is_some_and(|first| first.hear(event))
            || self.1.as_mut().is_some_and(|second| second.hear(event))
    }

    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, S>, acts: bool) -> Steering {
        let first = self
            .0
            .as_mut()
            .map(|first| first.turn(now, mount, acts))
            .unwrap_or_default();
        let mut steering = self
            .1
            .as_mut()
            .map(|second| second.turn(now, mount, acts))
            .unwrap_or_default();

        steering.notices.extend(first.notices);
        steering.next_turn = earliest(&[first.next_turn, steering.next_turn]);
        steering
    }
}
