//! Shows `ostrakon-testkit` what passes between every kit and its board. The observer is global, because a
//! firmware may wrap or replace each of its devices. Without the feature `testkit`, this module generates no code.

use ostrakon_core::Event;

/// What passes between the kit and the firmware's board. This type may change in any release.
#[derive(Clone, Copy)]
pub enum Trace<'a> {
    /// The board is about to be told to lead.
    Leads,
    /// The board has confirmed that its work has stopped.
    HasSteppedDown,
    /// The board is about to receive this event.
    Event(&'a Event),
}

// The test kit needs Unix. Cargo's first resolver also enables a test's features in the build for the board.
#[cfg(all(feature = "testkit", unix))]
static OBSERVER: std::sync::OnceLock<fn(Trace<'_>)> = std::sync::OnceLock::new();

impl Trace<'_> {
    /// Sets the observer of all kits in this process. Only the first call has an effect.
    #[cfg(all(feature = "testkit", unix))]
    pub fn observe(observer: fn(Trace<'_>)) {
        OBSERVER.get_or_init(|| observer);
    }

    #[inline(always)]
    pub(crate) fn report(self) {
        #[cfg(all(feature = "testkit", unix))]
        if let Some(observer) = OBSERVER.get() {
            observer(self);
        }
    }
}
