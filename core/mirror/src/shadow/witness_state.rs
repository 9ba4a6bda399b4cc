//! Decides whether the election's requests go to the witness or to the shadow.
//!
//! | state | `leave` | `lose_track` | `rewrite_all` | `resume` |
//! |---|---|---|---|---|
//! | `InUse` | `CatchingUp` | `InUseButStale` | | |
//! | `InUseButStale` | `Stale` | | `InUse` | `InUse` |
//! | `CatchingUp` | | `Stale` | | `InUse` once the backlog is written |
//! | `Stale` | | | `CatchingUp` | `InUse` once the backlog is written, unless this host serves |
//!
//! An empty cell keeps the state. The *backlog* is the set of blocks that the witness is known to lack.

/// The witness, as this host's election sees it. A process begins with `CatchingUp`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WitnessState {
    /// Requests go to the witness.
    InUse,
    /// Requests still go to the witness, but it may lack blocks outside the backlog. Lasts until the end of
    /// the next poll, which calls `leave` or `resume`.
    InUseButStale,
    /// The shadow serves the requests. The witness lacks only the backlog.
    CatchingUp,
    /// The shadow serves the requests. The witness may lack any block.
    Stale,
}

impl WitnessState {
    pub(super) const fn is_in_use(self) -> bool {
        matches!(self, Self::InUse | Self::InUseButStale)
    }

    pub(super) const fn is_stale(self) -> bool {
        matches!(self, Self::InUseButStale | Self::Stale)
    }

    /// Either host cannot use the witness, it was replaced, or `Sharing` excludes it.
    pub(super) const fn leave(&mut self) {
        *self = match *self {
            Self::InUse | Self::CatchingUp => Self::CatchingUp,
            Self::InUseButStale | Self::Stale => Self::Stale,
        };
    }

    /// The backlog is incomplete, because a write of it has failed or it was dropped.
    pub(super) const fn lose_track(&mut self) {
        *self = match *self {
            Self::InUse | Self::InUseButStale => Self::InUseButStale,
            Self::CatchingUp | Self::Stale => Self::Stale,
        };
    }

    /// Every election block was put into the backlog.
    pub(super) const fn rewrite_all(&mut self) {
        *self = match *self {
            Self::InUse | Self::InUseButStale => Self::InUse,
            Self::CatchingUp | Self::Stale => Self::CatchingUp,
        };
    }

    /// Both hosts can use the witness. Requests return to it only after it has received the writes that it
    /// missed. Only a serving host's shadow is authoritative, so any other host accepts a stale witness. A
    /// host that never left has nothing to wait for.
    pub(super) const fn resume(&mut self, has_backlog: bool, is_serving: bool) {
        *self = match *self {
            Self::CatchingUp if has_backlog => Self::CatchingUp,
            Self::Stale if has_backlog || is_serving => Self::Stale,
            Self::InUse | Self::InUseButStale | Self::CatchingUp | Self::Stale => Self::InUse,
        };
    }
}
