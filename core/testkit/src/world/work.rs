//! The rules that every run checks: one board works at a time, and only while the kit allows it.

use ostrakon_kit::volume::Slot;
use ostrakon_kit::{Event, Trace};

use super::{World, peer};

const FENCE_ADVICE: &str =
    "`Board::fence` must reset the peer, and may report `Done` or `Drained` only after that.";

const FOLLOW_ADVICE: &str = "`Board::follow` may return `Remains::Nothing` only once the work has stopped, and the \
    work may start again only on `Leadership::Lead`. With `PinBoard`, stop the work before `on_leadership(false)` returns.";

impl World {
    pub(crate) fn set_output(&mut self, slot: Slot, is_working: bool) {
        if std::mem::replace(&mut self.board(slot).session.is_working, is_working) == is_working {
            return;
        }

        self.note(slot, if is_working { "STARTS WORK" } else { "STOPS WORK" });
        if is_working {
            self.check_start_of_work(slot);
        }
    }

    fn check_start_of_work(&mut self, slot: Slot) {
        let other = peer(slot);
        if self.board(slot).session.may_work == Some(false) {
            return self.fail(format!(
                "board {slot:?} starts work although it does not lead.\n{FOLLOW_ADVICE}"
            ));
        }
        if !self.board(other).session.is_working {
            return;
        }

        let cause = match self.board(other).session.may_work {
            Some(true) => {
                format!("{slot:?} has taken over, but its fence did not reset {other:?}.\n{FENCE_ADVICE}")
            }
            // The firmware uses its own clock, so the kit's calls were not traced.
            _ => format!("{other:?} was neither reset nor stopped.\n{FENCE_ADVICE}\n{FOLLOW_ADVICE}"),
        };
        self.fail(format!("split brain: both boards work at once. {cause}"));
    }

    pub(crate) fn trace(&mut self, slot: Slot, trace: Trace<'_>) {
        let session = &mut self.board(slot).session;
        let may_work = session.may_work.get_or_insert(false);

        match trace {
            Trace::Leads => {
                *may_work = true;
            }
            Trace::HasSteppedDown => {
                *may_work = false;
                if session.is_working {
                    self.fail(format!(
                        "board {slot:?} still works after `follow` has reported that its work has stopped, so its \
                         peer may take over without a fence.\n{FOLLOW_ADVICE}"
                    ));
                }
            }
            // These come with each call or election cycle, and would displace all other entries.
            Trace::Event(Event::Answered { .. } | Event::Asking { .. }) => {}
            Trace::Event(event) => self.note(slot, format_args!("{event:?}")),
        }
    }

    fn fail(&mut self, message: String) {
        self.violation.get_or_insert(message);
    }
}
