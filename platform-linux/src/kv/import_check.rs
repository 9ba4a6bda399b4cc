//! A new connection's first request. It reads the mark of an unfinished import, so that a program never takes a
//! part of the keys for all of them.

use std::sync::Arc;
use std::task::{Poll, Waker};

use super::dispatcher::Call;
use super::mailbox::{Delivery, Mailbox, ResponseEnd};
use super::{Extension, Failure, IMPORT_SLOT, Part};

/// How far the check has come. The program's calls stay queued until it has `Passed`.
pub(super) enum ImportCheck {
    Due,
    Reading(Arc<Mailbox>),
    Passed,
    /// The store has the mark.
    Failed,
}

impl ImportCheck {
    /// Takes what has arrived of the response. Returns a call if one must be sent.
    pub(super) fn advance(&mut self) -> Option<Call> {
        while let Self::Reading(mailbox) = self
            && let Poll::Ready(delivery) = mailbox.take(Waker::noop())
        {
            match delivery {
                Delivery::Part {
                    part: Part::Entry(_, mark),
                    ..
                } if !mark.value.is_empty() => *self = Self::Failed,
                Delivery::Part { .. } => {}
                Delivery::End(ResponseEnd::Failed(Failure::STALE) | ResponseEnd::Abandoned) => {
                    *self = Self::Due
                }
                // A store of format 2 has no mark, and a corrupt one must not make the intact keys unreadable.
                // The program's own requests report any other failure.
                Delivery::End(ResponseEnd::Complete | ResponseEnd::Failed(_)) => *self = Self::Passed,
            }
        }

        if !matches!(self, Self::Due) {
            return None;
        }

        let mailbox = Arc::<Mailbox>::default();
        *self = Self::Reading(Arc::clone(&mailbox));
        let request = Extension::GetPrivate { slot: IMPORT_SLOT };
        Some(Call::new(|bytes| request.encode(bytes), false, mailbox))
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::format::ids::BlockNo;

    use super::*;

    fn after(failure: Failure) -> (ImportCheck, Option<Call>) {
        let mailbox = Arc::<Mailbox>::default();
        mailbox.deliver(&mut Vec::new(), Some(ResponseEnd::Failed(failure)));
        let mut check = ImportCheck::Reading(mailbox);
        let call = check.advance();
        (check, call)
    }

    #[test]
    fn mark_that_changes_during_the_read_is_read_again() {
        assert!(matches!(
            after(Failure::STALE),
            (ImportCheck::Reading(_), Some(_))
        ));
    }

    #[test]
    fn store_without_a_readable_mark_is_served() {
        for failure in [Failure::Malformed, Failure::Damaged(BlockNo(9))] {
            assert!(matches!(after(failure), (ImportCheck::Passed, None)));
        }
    }
}
