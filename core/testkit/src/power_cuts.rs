//! Repeats a scenario with a power cut at each of its writes.

use std::cell::Cell;
use std::fmt::{self, Display};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use crate::pair::{CUT_VARIABLE, IS_QUIET, Pair};
use crate::world::{Cut, CutWindow};

const BOTH_SUFFIX: &str = "-both";

const DETERMINISM_ADVICE: &str = "The scenario must create its pair and all other state afresh, with a fixed seed, and \
    the firmware must not use the host's time or random numbers, or the order of a `HashMap`";

/// One run's power cut. Pass it to [`Pair::with_power_cut`].
pub struct PowerCut {
    /// `None` in the run that counts the writes.
    cut: Option<Cut>,
    window: Rc<Cell<Option<CutWindow>>>,
}

impl Cut {
    fn parse(text: &str) -> Option<Self> {
        let number = text.strip_suffix(BOTH_SUFFIX);
        Some(Self {
            write: number.unwrap_or(text).parse().ok().filter(|&write| write > 0)?,
            cuts_both: number.is_some(),
        })
    }
}

impl Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}{}",
            self.write,
            if self.cuts_both { BOTH_SUFFIX } else { "" }
        )
    }
}

/// Runs `scenario` once without a cut, and counts the writes to the card and the FRAM inside
/// [`Pair::with_power_cut`]. Then repeats it for each write, and cuts the power during that write. Returns the
/// number of writes.
///
/// The writing board loses its power. If its peer has power, another run cuts both. The power returns at once.
///
/// The runs share all processor cores, so the scenario creates its own pair and other state. The first cut that
/// fails is reported, with a value for the environment variable `OSTRAKON_CUT` that selects this run alone.
///
/// # Panics
/// If the scenario panics, does not use its cut, writes nothing, or is not deterministic.
#[track_caller]
pub fn for_each_power_cut(scenario: impl Fn(PowerCut) + Sync) -> usize {
    // One entry per write: whether the other board had power, and so could be cut too.
    let peers = run(&scenario, None).had_peer;
    assert!(
        !peers.is_empty(),
        "nothing was written inside `Pair::with_power_cut`, so there is no cut to test. Let the pair run there"
    );

    if let Some(value) = std::env::var_os(CUT_VARIABLE) {
        let cut = value
            .to_str()
            .and_then(Cut::parse)
            .filter(|cut| cut.write <= peers.len());
        assert!(
            cut.is_some(),
            "{CUT_VARIABLE} is {value:?}, expected a write from 1 to {}, such as 1 or 1{BOTH_SUFFIX}",
            peers.len()
        );
        run(&scenario, cut);
        return peers.len();
    }

    let mut cuts = Vec::new();
    for (write, &had_peer) in (1..).zip(&peers) {
        cuts.push(Cut {
            write,
            cuts_both: false,
        });
        if had_peer {
            cuts.push(Cut {
                write,
                cuts_both: true,
            });
        }
    }

    // Repeating the failure here gives one report, which is the same on every machine.
    if let Some(cut) = find_first_failure(&scenario, &cuts) {
        run(&scenario, Some(cut));
        panic!("the run with {CUT_VARIABLE}={cut} failed once, and then passed. {DETERMINISM_ADVICE}");
    }
    peers.len()
}

#[track_caller]
fn run(scenario: &impl Fn(PowerCut), cut: Option<Cut>) -> CutWindow {
    let window = Rc::default();
    scenario(PowerCut {
        cut,
        window: Rc::clone(&window),
    });

    let window = window
        .take()
        .expect("the scenario did not use its power cut. Pass it to `Pair::with_power_cut`");
    if let Some(Cut { write, .. }) = cut {
        let writes = window.had_peer.len();
        assert!(
            writes >= write,
            "this run made {writes} writes, but the first made at least {write}. {DETERMINISM_ADVICE}"
        );
    }
    window
}

fn find_first_failure(scenario: &(impl Fn(PowerCut) + Sync), cuts: &[Cut]) -> Option<Cut> {
    let next = AtomicUsize::new(0);
    // The number of cuts is no valid position, and stands for no failure.
    let first_failure = AtomicUsize::new(cuts.len());

    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| try_cuts(scenario, cuts, &next, &first_failure));
        }
    });

    cuts.get(first_failure.into_inner()).copied()
}

/// One thread's work: runs the `next` cut, until all cuts before the first known failure are taken.
fn try_cuts(scenario: &impl Fn(PowerCut), cuts: &[Cut], next: &AtomicUsize, first_failure: &AtomicUsize) {
    IS_QUIET.set(true);
    loop {
        let position = next.fetch_add(1, Ordering::Relaxed);
        if position >= first_failure.load(Ordering::Relaxed) {
            return;
        }
        if catch_unwind(AssertUnwindSafe(|| run(scenario, Some(cuts[position])))).is_err() {
            first_failure.fetch_min(position, Ordering::Relaxed);
        }
    }
}

impl Pair {
    /// Runs `steps`, and makes the power cut of [`for_each_power_cut`] at one of their writes. The steps continue
    /// after the cut, while the boards reboot.
    pub fn with_power_cut<T>(&mut self, power_cut: PowerCut, steps: impl FnOnce(&mut Self) -> T) -> T {
        let PowerCut { cut, window } = power_cut;
        self.world.borrow_mut().cut_window = Some(CutWindow {
            cut,
            had_peer: Vec::new(),
        });
        self.cut = cut;

        let result = steps(self);
        window.set(self.world.borrow_mut().cut_window.take());
        result
    }
}
