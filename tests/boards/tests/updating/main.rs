//! Rolling updates and replacements, with the programs of `docs/firmware/updating.md`.

mod firmware;
mod guide;
mod search;

use std::rc::Rc;

use firmware::{Controllers, Style};
use ostrakon_kit::kv::Slot;
use ostrakon_kit::{Duration, Instant};
use ostrakon_testkit::{Pair, peer};

/// The longest pause of the work when the active controller leaves.
const HANDOVER_TIME_MAX: Duration = Duration::from_secs(2);

/// A pair whose standby is ready, and its active controller.
fn ready_pair(style: Style) -> (Pair, Rc<Controllers>, Slot) {
    let controllers = Rc::new(Controllers::default());
    let mut pair = Pair::new(1, controllers.firmware(style));
    let active = pair.run_until_working();
    pair.run(Duration::from_secs(15));
    (pair, controllers, active)
}

/// Runs until `is_done`, and returns for how long no board has worked.
fn outage_until(pair: &mut Pair, is_done: impl Fn(&Pair) -> bool) -> Duration {
    let mut outage = Duration::ZERO;
    let mut idle_since: Option<Instant> = None;

    pair.run_until(|pair| {
        outage = outage + idle_since.map_or(Duration::ZERO, |since| pair.now().since(since));
        idle_since = pair.working().is_none().then(|| pair.now());
        is_done(pair)
    });
    outage
}

#[test]
fn guide_shows_the_tested_programs() {
    let page = include_str!("../../../../docs/firmware/updating.md");
    let blocks: Vec<&str> = page
        .split("```")
        .filter_map(|block| block.strip_prefix("rust\n"))
        .collect();

    assert_eq!(blocks.len(), 2);
    for block in blocks {
        assert!(
            include_str!("guide.rs").contains(block),
            "guide.rs lacks:\n{block}"
        );
    }
}

#[test]
fn updating_both_controllers_takes_one_handover() {
    for style in [Style::Blocking, Style::Async] {
        let (mut pair, controllers, _) = ready_pair(style);
        controllers.staged_version.set(1);

        let outage = outage_until(&mut pair, |_| controllers.are_up_to_date());
        assert!(
            Duration::ZERO < outage && outage < HANDOVER_TIME_MAX,
            "{style:?}: {outage:?}"
        );
    }
}

#[test]
fn spare_needs_no_preparation_and_lets_the_other_controller_leave() {
    let (mut pair, controllers, active) = ready_pair(Style::Blocking);
    let spare = peer(active);
    pair.cut_power(spare);
    controllers.staged_version.set(1);
    pair.run(Duration::from_secs(30));
    assert_eq!(pair.working(), Some(active), "the only controller must stay");

    controllers.of(spare).version.set(1);
    pair.replace(spare, controllers.firmware(Style::Blocking));
    let outage = outage_until(&mut pair, |_| controllers.are_up_to_date());

    assert!(outage < HANDOVER_TIME_MAX, "{outage:?}");
    assert_eq!(pair.working(), Some(spare));
}
