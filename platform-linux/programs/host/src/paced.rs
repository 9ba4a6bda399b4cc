//! Keeps a voter's housekeeping out of the path of store requests, each of which takes several turns of the loop.
//!
//! Leases, fences and the guard are no extension, and so still run in every turn.

use ostrakon_core::platform::earliest;
use ostrakon_core::{Duration, Instant, Mount};

use super::{HeapMemory, HostEvent, LoopExtension, Steering};

/// The longest that a turn of the extension is put off.
const INTERVAL: Duration = Duration::from_millis(1);

/// Skips an extension's turn if its last one was just now, and nothing that it has asked for has happened since.
pub struct Paced<'a, T> {
    extension: &'a mut T,
    /// `None` if the next turn must run.
    last: Option<LastTurn>,
}

struct LastTurn {
    /// The end of the interval, or the extension's own deadline.
    valid_until: Instant,
    acts: bool,
    steering: Steering,
}

impl<'a, T> Paced<'a, T> {
    pub const fn new(extension: &'a mut T) -> Self {
        Self {
            extension,
            last: None,
        }
    }

    fn pace(&mut self, now: Instant, acts: bool, turn: impl FnOnce(&mut T) -> Steering) -> Steering {
        if let Some(last) = &self.last
            && now < last.valid_until
            && acts == last.acts
        {
            // The skipped turn may have had work to do, so another one follows when the interval ends.
            return Steering {
                next_turn: Some(last.valid_until),
                ..last.steering.lasting()
            };
        }

        let steering = turn(self.extension);
        self.last = earliest(&[Some(now + INTERVAL), steering.next_turn]).map(|valid_until| LastTurn {
            valid_until,
            acts,
            steering: steering.lasting(),
        });
        steering
    }
}

impl<S, T: LoopExtension<S>> LoopExtension<S> for Paced<'_, T> {
    fn hear(&mut self, event: &HostEvent) -> bool {
        self.last = None;
        self.extension.hear(event)
    }

    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, S>, acts: bool) -> Steering {
        self.pace(now, acts, |extension| extension.turn(now, mount, acts))
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::{Event, NoService};

    use super::*;
    use crate::ServicePolicy;

    #[test]
    fn skipped_turn_keeps_the_policy_and_is_made_up_for() {
        let mut extension = ();
        let mut paced = Paced::new(&mut extension);
        // Only a turn that runs asks for the switchover.
        let turn = |paced: &mut Paced<'_, ()>, now, acts, next_turn: Option<u64>| {
            let steering = paced.pace(Instant(now), acts, |()| Steering {
                course: ServicePolicy::Keep,
                switches_over: true,
                next_turn: next_turn.map(Instant),
                ..Steering::default()
            });
            assert_eq!(steering.course, ServicePolicy::Keep);
            (steering.switches_over, steering.next_turn.map(|at| at.0))
        };

        assert_eq!(turn(&mut paced, 0, false, None), (true, None));
        assert_eq!(turn(&mut paced, 999, false, None), (false, Some(1_000)));
        assert_eq!(turn(&mut paced, 1_000, false, Some(1_200)), (true, Some(1_200)));
        assert_eq!(turn(&mut paced, 1_100, false, None), (false, Some(1_200)));
        assert!(turn(&mut paced, 1_200, false, None).0, "its own deadline");
        assert!(turn(&mut paced, 1_201, true, None).0, "the service has started");

        LoopExtension::<NoService>::hear(&mut paced, &HostEvent::Mount(Event::Started));
        assert!(turn(&mut paced, 1_202, true, None).0, "an event");
    }
}
