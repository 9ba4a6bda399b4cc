//! Limits identical lines in the text log. The JSON log and the metrics keep every event.

use std::collections::HashMap;

use ostrakon_core::{Duration, Instant};

/// The same text is logged at most [`LINES_MAX`] times within this time.
const WINDOW: Duration = Duration::from_secs(10);
const LINES_MAX: u64 = 3;

/// With more distinct texts, the counts start over.
const TEXTS_MAX: usize = 256;

struct Window {
    ends_at: Instant,
    lines: u64,
}

#[derive(Default)]
pub(super) struct RepeatLimiter(HashMap<String, Window>);

impl RepeatLimiter {
    /// Whether to log this text. The last line before a pause announces it.
    pub(super) fn admit(&mut self, now: Instant, text: &mut String) -> bool {
        self.0.retain(|_, window| now < window.ends_at);
        if self.0.len() >= TEXTS_MAX {
            self.0.clear();
        }

        let window = self.0.entry(text.clone()).or_insert(Window {
            ends_at: now + WINDOW,
            lines: 0,
        });
        window.lines += 1;
        if window.lines == LINES_MAX {
            *text += &format!(
                " (repeats are omitted for {} s)",
                window.ends_at.since(now).0.div_ceil(1_000_000)
            );
        }
        window.lines <= LINES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limits_each_message_separately_and_resumes_after_the_window() {
        let (mut limiter, mut logged): (RepeatLimiter, Vec<String>) = Default::default();
        for step in 0..=200_usize {
            let mut text = ["a", "b"][step % 2].to_owned();
            if limiter.admit(Instant(step as u64 * 50_000), &mut text) {
                logged.push(text);
            }
        }
        assert_eq!(
            logged,
            [
                "a",
                "b",
                "a",
                "b",
                "a (repeats are omitted for 10 s)",
                "b (repeats are omitted for 10 s)",
                "a"
            ]
        );
    }
}
