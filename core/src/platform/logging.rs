//! Hands events to the crates `log` and `defmt`, if the features of the same names are on. Without
//! the features nothing is linked.
//!
//! For custom messages, disable the features and log the events that the platform receives.

#[cfg(feature = "defmt")]
use crate::format::ids::{Ballot, BlockNo, Rid, Term, VolumeId};
use crate::platform::event::Event;

/// An event's log level.
#[cfg(any(feature = "log", feature = "defmt"))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Weight {
    /// Something is wrong, or was lost.
    Warning,
    /// An operator wants to read this later.
    Info,
    /// This happens all the time.
    Detail,
}

#[cfg(any(feature = "log", feature = "defmt"))]
const fn weight(event: &Event) -> Weight {
    match event {
        Event::Fault(_)
        | Event::FenceFailed { .. }
        | Event::Evicted
        | Event::ClientEvicted(_)
        | Event::Superseded { .. }
        | Event::StoppedServing { clean: false, .. } => Weight::Warning,
        Event::Spares(spares) if !spares.suffice() => Weight::Warning,
        Event::Answered { .. } => Weight::Detail,
        _ => Weight::Info,
    }
}

/// Logs an event.
#[inline]
pub(crate) fn event(event: &Event) {
    #[cfg(feature = "log")]
    {
        let level = match weight(event) {
            Weight::Warning => log::Level::Warn,
            Weight::Info => log::Level::Info,
            Weight::Detail => log::Level::Debug,
        };
        log::log!(level, "{event:?}");
    }
    #[cfg(feature = "defmt")]
    match weight(event) {
        Weight::Warning => defmt::warn!("{}", event),
        Weight::Info => defmt::info!("{}", event),
        Weight::Detail => defmt::debug!("{}", event),
    }
    let _ = event;
}

#[cfg(feature = "defmt")]
impl defmt::Format for Rid {
    fn format(&self, f: defmt::Formatter<'_>) {
        defmt::write!(f, "{=u64:016x}", self.value());
    }
}

#[cfg(feature = "defmt")]
impl defmt::Format for Term {
    fn format(&self, f: defmt::Formatter<'_>) {
        defmt::write!(f, "{=u64}", self.0);
    }
}

#[cfg(feature = "defmt")]
impl defmt::Format for Ballot {
    fn format(&self, f: defmt::Formatter<'_>) {
        defmt::write!(f, "{=u64}.{}", self.term.0, self.rid);
    }
}

#[cfg(feature = "defmt")]
impl defmt::Format for BlockNo {
    fn format(&self, f: defmt::Formatter<'_>) {
        defmt::write!(f, "{=u64}", self.0);
    }
}

#[cfg(feature = "defmt")]
impl defmt::Format for VolumeId {
    fn format(&self, f: defmt::Formatter<'_>) {
        defmt::write!(f, "{=u128:032x}", u128::from_be_bytes(self.0));
    }
}
