//! The queue that passes one response from the event loop to its reader, a thread or a task. Delivery
//! never waits for the reader: the count of unread bytes drives flow control instead.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use ostrakon_core::store::Failure;

use super::Part;

/// High and low watermarks of unread bytes, at which the leader pauses and resumes the response.
const PAUSE_BYTES: usize = 1 << 20;
const RESUME_BYTES: usize = PAUSE_BYTES / 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ResponseEnd {
    Complete,
    Failed(Failure),
    /// The connection ended before the response did.
    Abandoned,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Delivery {
    /// `has_caught_up`: the queue fell below the low watermark, so wake the loop to resume the response.
    Part {
        part: Part,
        has_caught_up: bool,
    },
    End(ResponseEnd),
}

#[derive(Debug, Default)]
pub(super) struct Mailbox {
    content: Mutex<Content>,
    unread_bytes: AtomicUsize,
    longest_value_bytes: AtomicUsize,
    is_cancelled: AtomicBool,
}

#[derive(Debug, Default)]
struct Content {
    parts: VecDeque<Part>,
    ending: Option<ResponseEnd>,
    reader: Option<Waker>,
}

impl Mailbox {
    fn content(&self) -> MutexGuard<'_, Content> {
        self.content.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues the parts, and wakes the reader once for all of them.
    pub(super) fn deliver(&self, parts: &mut Vec<Part>, ending: Option<ResponseEnd>) {
        let bytes = parts.iter().map(Part::bytes).sum();
        self.unread_bytes.fetch_add(bytes, Ordering::SeqCst);

        let mut content = self.content();
        content.parts.extend(parts.drain(..));
        content.ending = ending;
        let reader = content.reader.take();
        drop(content);

        if let Some(waker) = reader {
            waker.wake();
        }
    }

    /// Notes that a value of this length has begun to arrive. A long one wakes the reader, so that the
    /// gateway can charge it to its memory budget before it is complete.
    pub(super) fn announce_value(&self, bytes: usize) {
        if bytes >= PAUSE_BYTES {
            self.longest_value_bytes.fetch_max(bytes, Ordering::SeqCst);
            let reader = self.content().reader.take();
            if let Some(waker) = reader {
                waker.wake();
            }
        }
    }

    pub(super) fn longest_value_bytes(&self) -> usize {
        self.longest_value_bytes.load(Ordering::SeqCst)
    }

    pub(super) fn take(&self, reader: &Waker) -> Poll<Delivery> {
        let mut content = self.content();
        if let Some(part) = content.parts.pop_front() {
            let before = self.unread_bytes.fetch_sub(part.bytes(), Ordering::SeqCst);
            let has_caught_up = before >= RESUME_BYTES && before - part.bytes() < RESUME_BYTES;
            return Poll::Ready(Delivery::Part { part, has_caught_up });
        } else if let Some(ending) = content.ending {
            return Poll::Ready(Delivery::End(ending));
        }

        content.reader = Some(reader.clone());
        Poll::Pending
    }

    /// Whether the leader should pause the response, with hysteresis.
    pub(super) fn should_pause(&self, is_paused: bool) -> bool {
        self.unread_bytes.load(Ordering::SeqCst) >= if is_paused { RESUME_BYTES } else { PAUSE_BYTES }
    }

    pub(super) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn reader_is_woken_once_and_gets_response_parts_in_order() {
        let mailbox = Mailbox::default();
        let wakes = Arc::<Wakes>::default();
        let reader = Waker::from(Arc::clone(&wakes));
        assert_eq!(mailbox.take(&reader), Poll::Pending);
        mailbox.deliver(&mut vec![Part::Through(1)], None);
        mailbox.deliver(&mut vec![Part::Through(2)], Some(ResponseEnd::Abandoned));
        assert_eq!(wakes.0.load(Ordering::SeqCst), 1);
        for part in [Part::Through(1), Part::Through(2)] {
            assert_eq!(
                mailbox.take(&reader),
                Poll::Ready(Delivery::Part {
                    part,
                    has_caught_up: false
                })
            );
        }
        assert_eq!(
            mailbox.take(&reader),
            Poll::Ready(Delivery::End(ResponseEnd::Abandoned))
        );
    }

    #[test]
    fn slow_reader_reports_catch_up_once() {
        let mailbox = Mailbox::default();
        let count = PAUSE_BYTES.div_ceil(size_of::<Part>());
        mailbox.deliver(&mut vec![Part::Through(1); count], None);
        assert!(mailbox.should_pause(false));
        let mut calls = 0;
        while let Poll::Ready(Delivery::Part { has_caught_up, .. }) = mailbox.take(Waker::noop()) {
            calls += usize::from(has_caught_up);
            assert_eq!(mailbox.should_pause(true), calls == 0);
        }
        assert_eq!(calls, 1);
    }
}
