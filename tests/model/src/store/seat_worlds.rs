//! The worlds of the store without a fence.

use ostrakon_core::store::rules::Rule;

use super::Host::{A, B, C};
use super::config::world;
use super::{Config, Host, Kind, Seats, ThirdHost, Violation};

const MARKERS: &[Kind] = &[Kind::Marker];
const ROOTS: &[Kind] = &[Kind::Root];
const ALL: &[Kind] = &[Kind::Marker, Kind::Root, Kind::Log];

const fn seats(leaders: u8, requests: u8, checkpoints: u8, late: u8) -> Config {
    let mut config = world(leaders, requests, checkpoints, late);
    config.seats = Some(Seats {
        order: &[],
        spare: ThirdHost::Absent,
        reads_roots_apart: false,
        checks_progress: false,
    });
    config
}

/// A world whose processes begin on these hosts. It is much smaller than one with all orders.
const fn ordered(order: &'static [Host], requests: u8, checkpoints: u8, late: u8) -> Config {
    let mut config = seats(order.len() as u8, requests, checkpoints, late);
    config.seats_mut().order = order;
    config
}

impl Config {
    const fn seats_mut(&mut self) -> &mut Seats {
        self.seats.as_mut().expect("the world has seats")
    }

    const fn with(mut self, spare: ThirdHost) -> Self {
        self.seats_mut().spare = spare;
        self
    }

    const fn roots_apart(mut self) -> Self {
        self.seats_mut().reads_roots_apart = true;
        self
    }

    const fn progressing(mut self) -> Self {
        self.seats_mut().checks_progress = true;
        self
    }
}

/// Safe worlds that are quick to explore.
pub(super) const SMALL: &[(&str, Config)] = &[
    ("small, seats, progress", seats(3, 1, 0, 0).progressing()),
    (
        "small, seats, a root with one copy",
        ordered(&[A, A, A], 1, 0, 1).splitting(ROOTS).progressing(),
    ),
    (
        "small, seats, hand-over",
        seats(3, 0, 0, 1)
            .with(ThirdHost::Replacement)
            .splitting(MARKERS)
            .progressing(),
    ),
    ("small, seats, cache", seats(2, 1, 1, 0).cached().roots_apart()),
];

/// Safe worlds that take minutes together.
pub(super) const LARGE: &[(&str, Config)] = &[
    (
        "seats, the ring wraps",
        seats(2, 4, 2, 1).long_ring().progressing(),
    ),
    ("seats, two growths", seats(3, 1, 0, 1).growing(2).progressing()),
    (
        "seats, a leader is paused across two growths",
        ordered(&[A, B, B, B], 1, 1, 0).growing(2),
    ),
    ("seats, two growths, four leaders", seats(4, 0, 0, 0).growing(2)),
    (
        "seats, two growths, the copies of a root land apart",
        seats(3, 0, 0, 1).splitting(ROOTS).growing(2),
    ),
    ("seats, three leaders", seats(3, 2, 1, 1).progressing()),
    ("seats, four leaders", seats(4, 2, 1, 0)),
    (
        "seats, four leaders, late writes",
        seats(4, 1, 0, 1).progressing(),
    ),
    ("seats, five leaders", seats(5, 1, 0, 0).progressing()),
    ("seats, cache", seats(3, 1, 1, 1).cached()),
    (
        "seats, roots are read apart",
        seats(3, 1, 1, 1).splitting(ROOTS).roots_apart(),
    ),
    (
        "seats, torn markers",
        seats(3, 1, 0, 2).splitting(MARKERS).progressing(),
    ),
    (
        "seats, a damaged copy",
        seats(3, 1, 0, 0).splitting(ALL).damaging(1).progressing(),
    ),
    (
        "seats, torn and damaged markers",
        seats(3, 1, 0, 1).splitting(MARKERS).damaging(1),
    ),
    (
        "seats, torn and damaged roots",
        seats(3, 1, 0, 2).splitting(ROOTS).damaging(1).losing_roots(),
    ),
    (
        "seats, torn and damaged log blocks",
        seats(3, 1, 0, 1).damaging(1).progressing(),
    ),
    (
        "seats, hand-over",
        seats(4, 1, 0, 1).with(ThirdHost::Replacement).progressing(),
    ),
    (
        "seats, hand-over, torn markers",
        seats(3, 1, 0, 1)
            .with(ThirdHost::Replacement)
            .splitting(MARKERS)
            .progressing(),
    ),
    (
        "seats, hand-over, a damaged marker",
        seats(4, 1, 0, 0)
            .with(ThirdHost::Replacement)
            .splitting(MARKERS)
            .damaging(1)
            .progressing(),
    ),
    (
        "seats, a root with one copy, progress",
        seats(4, 1, 0, 1).splitting(ROOTS).progressing(),
    ),
    (
        "seats, a root with one copy, four leaders",
        seats(4, 1, 0, 1).splitting(ROOTS).damaging(1).losing_roots(),
    ),
    (
        "seats, a root with one copy, checkpoints",
        seats(3, 1, 1, 1).splitting(ROOTS).damaging(1).losing_roots(),
    ),
    (
        "seats, two roots with one copy",
        ordered(&[A, A, B, A], 1, 0, 2)
            .splitting(ROOTS)
            .damaging(1)
            .losing_roots(),
    ),
];

/// A world that is safe only with this seat rule, and the violation expected without it.
pub(super) const fn world_needing(rule: Rule) -> (Config, Violation) {
    match rule {
        Rule::AnnounceGrowth | Rule::KeepPlan | Rule::RetireBlocks => (
            ordered(&[A, B, B], 1, 1, 0).growing(2).idling(2),
            Violation::FalseCorruption,
        ),
        Rule::OwnSeat => (ordered(&[A, B], 1, 0, 0), Violation::Stale),
        Rule::OtherTurn => (ordered(&[A, A, A], 1, 0, 0), Violation::Lost),
        Rule::SpareFallback => (
            ordered(&[A, A, A], 1, 0, 1)
                .splitting(ROOTS)
                .damaging(1)
                .losing_roots(),
            Violation::Lost,
        ),
        Rule::OwnHost => (
            ordered(&[A, C], 1, 0, 0).with(ThirdHost::Misconfigured),
            Violation::NoMap,
        ),
        Rule::NamedSeat => (
            ordered(&[A, C], 1, 0, 0).with(ThirdHost::Unnamed),
            Violation::Stale,
        ),
        Rule::KeepNumbers => (
            ordered(&[B, A, C], 1, 0, 0).with(ThirdHost::Replacement),
            Violation::Lost,
        ),
        Rule::LockSeat => (ordered(&[A, A], 1, 0, 0), Violation::NoMap),
        Rule::WaitForOwnWrites => (ordered(&[A, A, A], 0, 0, 1), Violation::NoMap),
        Rule::WaitForOldHost => (
            ordered(&[A, C, C, C], 0, 0, 1).with(ThirdHost::Replacement),
            Violation::NoMap,
        ),
        Rule::LookAtAll => (ordered(&[A, B], 1, 0, 0), Violation::Lost),
        Rule::EitherMarkerCopy | Rule::OneCopyAtATime => (
            ordered(&[A], 0, 0, 1).splitting(MARKERS).progressing(),
            Violation::NoProgress,
        ),
        Rule::BothMarkerCopies => (
            ordered(&[A, B], 1, 0, 0).splitting(MARKERS).damaging(1),
            Violation::Lost,
        ),
        Rule::InvalidCopyFirst => (
            ordered(&[A, A, A], 0, 0, 2).splitting(MARKERS).progressing(),
            Violation::NoProgress,
        ),
        Rule::DoubtMarker => (
            ordered(&[A, B], 1, 0, 0).splitting(MARKERS).damaging(2),
            Violation::Lost,
        ),
        Rule::LookBeforeCopy => (ordered(&[A, A, A, B], 1, 0, 1), Violation::Lost),
        Rule::LookBeforeRoot => (ordered(&[A, A, B, A], 1, 0, 0), Violation::Lost),
        _ => panic!("not a rule of seats"),
    }
}

/// Some rules of every store, left out with seats. The last two are F6.
pub(super) const SHARED: &[(Rule, Config, Violation)] = &[
    (
        Rule::RootAfterPages,
        ordered(&[A, A], 0, 0, 0).cached(),
        Violation::NoMap,
    ),
    (
        Rule::KeepZones,
        ordered(&[A, B], 1, 2, 0),
        Violation::FalseCorruption,
    ),
    (
        Rule::DoubtDamage,
        ordered(&[A, B], 2, 2, 0),
        Violation::FalseCorruption,
    ),
    (
        Rule::ReadLogAgain,
        ordered(&[A, B], 2, 0, 0),
        Violation::FalseCorruption,
    ),
];

/// Worlds that break an assumption of the design. Each has this violation, although all rules hold.
pub(super) const BROKEN_ASSUMPTIONS: &[(&str, Config, Violation)] = &[
    (
        "seats, the old host of a hand-over is only paused",
        ordered(&[A, C, C], 1, 0, 0).with(ThirdHost::EarlyReplacement),
        Violation::FalseCorruption,
    ),
    (
        "seats, one copy of a marker is torn and the other damaged",
        ordered(&[A], 0, 0, 1)
            .splitting(MARKERS)
            .damaging(1)
            .progressing(),
        Violation::NoProgress,
    ),
    (
        "seats, a root lands with one copy, which is damaged later",
        ordered(&[A, B], 0, 0, 1).splitting(ROOTS).damaging(1),
        Violation::NoRoot,
    ),
    (
        "seats, a root is read from the cache, and then lost",
        ordered(&[A, A], 0, 0, 1).caching_all(),
        Violation::NoRoot,
    ),
];
