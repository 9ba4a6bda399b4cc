//! The image's logging macros, which write to QEMU's debug port: text lines, or defmt frames with the
//! `defmt` feature.
//!
//! Arguments are formatted with `Display`, for which [`Debug`] and [`Hex`] are adapters. With defmt, the
//! format strings stay in the ELF file on the host, and the image formats only the arguments.

#[cfg(feature = "defmt")]
mod frames;
#[cfg(not(feature = "defmt"))]
mod text;

use core::fmt;
use core::sync::atomic::{AtomicU8, Ordering};

use spin::Once;

use crate::machine::clock::Clock;
use crate::machine::port::Port;

#[cfg(not(feature = "defmt"))]
pub(crate) use text::line;

const DEBUG_PORT: Port = Port(0xe9);

/// Level of a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub(crate) enum Level {
    /// A fatal error.
    Error = 1,
    /// A problem that may be transient.
    Warn = 2,
    /// An event.
    Info = 3,
    /// A reaction to an event.
    Debug = 4,
    /// Every request.
    Trace = 5,
}

impl Level {
    /// The level with this name.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "error" => Self::Error,
            "warn" => Self::Warn,
            "info" => Self::Info,
            "debug" => Self::Debug,
            "trace" => Self::Trace,
            _ => return None,
        })
    }
}

static LEVEL: AtomicU8 = AtomicU8::new(Level::Info as u8);
static CLOCK: Once<Clock> = Once::new();

/// Drops messages above this level from now on.
pub(crate) fn set_level(level: Level) {
    LEVEL.store(level as u8, Ordering::Relaxed);
    ::log::set_max_level(match level {
        Level::Error => ::log::LevelFilter::Error,
        Level::Warn => ::log::LevelFilter::Warn,
        Level::Info => ::log::LevelFilter::Info,
        Level::Debug => ::log::LevelFilter::Debug,
        Level::Trace => ::log::LevelFilter::Trace,
    });
    // Only fails if the logger was set before.
    let _ = ::log::set_logger(&DriverLogger);
}

/// Sets the clock for timestamps.
pub(crate) fn set_clock(clock: Clock) {
    CLOCK.call_once(|| clock);
}

/// Forwards the drivers' messages from the `log` crate. For third-party crates, only warnings and errors
/// are kept.
struct DriverLogger;

impl ::log::Log for DriverLogger {
    fn enabled(&self, metadata: &::log::Metadata<'_>) -> bool {
        metadata.target().starts_with("ostrakon") || metadata.level() <= ::log::Level::Warn
    }
    fn log(&self, record: &::log::Record<'_>) {
        if !self.enabled(record.metadata()) {
            return;
        }

        match record.level() {
            ::log::Level::Error => error!("{}", record.args()),
            ::log::Level::Warn => warning!("{}", record.args()),
            ::log::Level::Info => info!("{}", record.args()),
            ::log::Level::Debug => debug!("{}", record.args()),
            ::log::Level::Trace => trace!("{}", record.args()),
        }
    }
    fn flush(&self) {}
}

/// Whether messages of this level are logged.
pub(crate) fn is_on(level: Level) -> bool {
    level as u8 <= LEVEL.load(Ordering::Relaxed)
}

/// Microseconds since boot; 0 before there is a clock.
fn microseconds() -> u64 {
    CLOCK.get().map_or(0, |clock| clock.now().0)
}

/// Shows a value's debug form.
pub(crate) struct Debug<'a, T>(pub(crate) &'a T);

impl<T: fmt::Debug> fmt::Display for Debug<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Shows a number in hexadecimal.
pub(crate) struct Hex(pub(crate) u64);

impl fmt::Display for Hex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}

// Defines one logging macro. A nested macro cannot spell its own `$`, so callers pass it as `$dollar`.
macro_rules! at_level {
    ($name:ident, $level:ident, $defmt:ident, $dollar:tt) => {
        macro_rules! $name {
            ($dollar message:literal $dollar(, $dollar argument:expr)* $dollar(,)?) => {
                if $crate::log::is_on($crate::log::Level::$level) {
                    #[cfg(feature = "defmt")]
                    ::defmt::$defmt!($dollar message $dollar(, ::defmt::Display2Format(&($dollar argument)))*);
                    #[cfg(not(feature = "defmt"))]
                    $crate::log::line(
                        $crate::log::Level::$level,
                        format_args!($dollar message $dollar(, $dollar argument)*),
                    );
                }
            };
        }
        pub(crate) use $name;
    };
}

at_level!(error, Error, error, $);
at_level!(warning, Warn, warn, $);
at_level!(info, Info, info, $);
at_level!(debug, Debug, debug, $);
at_level!(trace, Trace, trace, $);
