//! The rules that every run checks: one board works at a time, and only while the kit allows it.

use ostrakon_kit::volume::Slot;
use ostrakon_kit::{Event, Trace};

use super::{World, peer};

/// What to do about each broken rule, in the terms of the firmware's language.
#[derive(Clone, Copy, Debug)]
pub struct Advice {
    /// After a split brain.
    pub fence: &'static str,
    /// After work without leadership.
    pub follow: &'static str,
    /// After work in a boot whose kit has reported nothing.
    pub no_kit: &'static str,
}

impl Advice {
    pub(super) const RUST: Self = Self {
        fence: "`Board::fence` must reset the peer, and may report `Done` or `Drained` only after that.",
        follow: "`Board::follow` may return `Remains::Nothing` only once the work has stopped, and the work may \
            start again only on `Leadership::Lead`. With `PinBoard`, stop the work before `on_leadership(false)` \
            returns.",
        no_kit: "Start the work only on `Leadership::Lead`. Run the node on a `Kit`, and take `ostrakon-kit` from \
            the same path or git URL as `ostrakon-testkit`.",
    };
}

impl World {
    pub(crate) fn set_output(&mut self, slot: Slot, is_working: bool) {
        if std::mem::replace(&mut self.board(slot).session.is_working, is_working) == is_working {
            return;
        }

        self.note(slot, if is_working { "STARTS WORK" } else { "STOPS WORK" });
        if is_working {
            self.check_start_of_work(slot);
        } else {
            self.board(slot).output_drops += 1;
        }
    }

    fn check_start_of_work(&mut self, slot: Slot) {
        let Advice {
            fence,
            follow,
            no_kit,
        } = self.advice;
        let other = peer(slot);
        let is_other_working = self.board(other).session.is_working;
        let message = match self.board(slot).session.may_work {
            None => format!(
                "board {slot:?} starts work, but no kit has reported anything in this boot, so the test kit cannot \
                 check that the work stops in time.\n{no_kit}"
            ),
            Some(false) => format!("board {slot:?} starts work although it does not lead.\n{follow}"),
            Some(true) if is_other_working => format!(
                "split brain: both boards work at once. {slot:?} has taken over, but its fence did not reset \
                 {other:?}.\n{fence}"
            ),
            Some(true) => return,
        };
        self.fail(message);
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
                         peer may take over without a fence.\n{}",
                        self.advice.follow
                    ));
                }
            }
            // These come with each call or election cycle, and would displace all other entries.
            Trace::Event(Event::Answered { .. } | Event::Asking { .. }) => {}
            Trace::Event(event) => self.note(slot, format_args!("{event:?}")),
        }
    }

    pub(crate) fn fail(&mut self, message: String) {
        self.violation.get_or_insert(message);
    }
}
