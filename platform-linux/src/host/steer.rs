//! Code that has a turn in the loop of a host, beside the mount.

use ostrakon_core::mount::Mount;
use ostrakon_core::platform::time::{Instant, earliest};

use super::{HeapMemory, HostEvent, Notice};

/// Whether a host that leads runs its hooks and its program.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Course {
    /// Starts them, and acts when they fail.
    #[default]
    Run,
    /// Leaves a program that runs alone, and starts nothing.
    Keep,
    /// Stops them, and goes on leading.
    Stop,
}

/// The result of a turn.
#[derive(Debug, Default)]
pub struct Steering {
    /// Applies until the next turn.
    pub course: Course,
    /// Events to report.
    pub notices: Vec<Notice>,
    /// The latest time for the next turn.
    pub next_turn: Option<Instant>,
}

/// Sends requests through a mount, and decides on the [`Course`]. No method may block.
pub trait Steer<S> {
    /// Hears an event. Returns whether the event concerns nobody else.
    fn hear(&mut self, event: &HostEvent) -> bool;

    /// Takes a turn, after the events of the mount's turn. `acts` says whether a hook, the program
    /// or anything that they have left may run on this host.
    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, S>, acts: bool) -> Steering;
}

/// A host that always runs its duties while it leads.
impl<S> Steer<S> for () {
    fn hear(&mut self, _event: &HostEvent) -> bool {
        false
    }

    fn turn(&mut self, _now: Instant, _mount: &mut Mount<HeapMemory, S>, _acts: bool) -> Steering {
        Steering::default()
    }
}

/// Two that steer one mount, if they are there. The second one decides on the course.
pub(crate) struct Both<'a, A, B>(pub(crate) Option<&'a mut A>, pub(crate) Option<&'a mut B>);

impl<S, A: Steer<S>, B: Steer<S>> Steer<S> for Both<'_, A, B> {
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
