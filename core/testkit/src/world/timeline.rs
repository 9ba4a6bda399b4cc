//! The most recent events of both boards.

use std::collections::VecDeque;
use std::fmt::{self, Display};

use ostrakon_kit::Instant;
use ostrakon_kit::volume::Slot;

/// Enough for several failovers. The limit keeps a long run's memory constant.
const ENTRIES_MAX: usize = 100;

/// Shows microseconds as seconds.
pub(crate) struct Seconds(pub(crate) u64);

impl Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}.{:03} s", self.0 / 1_000_000, self.0 / 1_000 % 1_000))
    }
}

struct Entry {
    time: Instant,
    /// `None` for what concerns both boards.
    slot: Option<Slot>,
    text: String,
    count: u64,
}

#[derive(Default)]
pub(crate) struct Timeline {
    entries: VecDeque<Entry>,
    omitted: u64,
}

impl Timeline {
    pub(crate) fn push(&mut self, time: Instant, slot: Option<Slot>, text: String) {
        if let Some(last) = self.entries.back_mut()
            && (last.slot, &last.text) == (slot, &text)
        {
            last.count += 1;
            return;
        }

        if self.entries.len() == ENTRIES_MAX {
            self.entries.pop_front();
            self.omitted += 1;
        }
        self.entries.push_back(Entry {
            time,
            slot,
            text,
            count: 1,
        });
    }
}

impl Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.omitted > 0 {
            writeln!(f, "({} earlier events are omitted)", self.omitted)?;
        }

        for entry in &self.entries {
            let board = entry.slot.map_or(String::new(), |slot| format!("{slot:?}"));
            write!(f, "{:>10}  {board:6}  {}", Seconds(entry.time.0), entry.text)?;
            if entry.count > 1 {
                write!(f, " ({} times)", entry.count)?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}
