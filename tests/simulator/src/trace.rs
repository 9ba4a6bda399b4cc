//! The trace of a run, with one line for each event. Lines are formatted only if they are needed.

use super::clock::Time;

/// How much of the trace is produced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TraceMode {
    /// Nothing, for speed.
    Off,
    /// The digest. Two runs with the same digest are the same.
    Digest,
    /// The digest, and output to stdout.
    Print,
}

/// The trace of a run.
#[derive(Clone, Debug)]
pub struct Trace {
    trace_mode: TraceMode,
    digest: u64,
    line: String,
}

impl Trace {
    /// An empty trace.
    pub const fn new(trace_mode: TraceMode) -> Self {
        Self {
            trace_mode,
            digest: 0xcbf2_9ce4_8422_2325,
            line: String::new(),
        }
    }

    /// Whether lines are needed at all.
    pub fn wanted(&self) -> bool {
        self.trace_mode != TraceMode::Off
    }

    /// Adds a line with time, name and event.
    pub fn add(&mut self, now: Time, who: &str, what: &str) {
        use std::fmt::Write as _;
        if !self.wanted() {
            return;
        }
        self.line.clear();
        write!(
            self.line,
            "{:>5}.{:06} {who:<4} {what}",
            now / 1_000_000,
            now % 1_000_000
        )
        .expect("a String takes every write");
        for byte in self.line.bytes() {
            self.digest = (self.digest ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        }
        if self.trace_mode == TraceMode::Print {
            println!("{}", self.line);
        }
    }

    /// FNV-1a of every line so far.
    pub const fn digest(&self) -> u64 {
        self.digest
    }
}

/// Adds a line to the trace of a world: a name, a format string and its arguments.
macro_rules! note {
    ($world:expr, $who:expr, $($what:tt)*) => {
        if $world.trace.wanted() {
            let (who, what) = (String::from($who as &str), format!($($what)*));
            $world.trace.add($world.now, &who, &what);
        }
    };
}
pub(crate) use note;
