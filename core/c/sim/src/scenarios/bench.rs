//! Sets up the pair of each run, and checks that a board works.

use std::fs;
use std::sync::Arc;

use ostrakon_kit::Duration;
use ostrakon_kit::volume::Slot;
use ostrakon_testkit::{Advice, Pair, Setup};

use super::Scenario;
use crate::firmware::{self, Image};
use crate::options::Options;

const ADVICE: Advice = Advice {
    fence: "Your `fence` must reset the peer, and may return OSTRAKON_FENCE_OUTCOME_DONE or DRAINED only once that \
        has succeeded.",
    follow: "Your `follow` may return OSTRAKON_REMAINS_NOTHING only once the work has stopped, and the work may start \
        again only on OSTRAKON_LEADERSHIP_KIND_LEAD. With a pin board, stop the work before `on_leadership` returns.",
    no_kit: "Start the work only on OSTRAKON_LEADERSHIP_KIND_LEAD, and run the node on a kit. Do not link the \
        ostrakon library into the shared object, because ostrakon-sim supplies it.",
};

/// What all runs share.
pub(crate) struct Bench<'a> {
    options: &'a Options,
    setup: Setup,
    image: Arc<Image>,
    card: Option<Vec<u8>>,
}

impl<'a> Bench<'a> {
    pub(crate) fn new(options: &'a Options) -> Result<Self, String> {
        let setup = options.setup();
        let image = Arc::new(Image::open(&options.firmware)?);

        let mut card = None;
        if let Some(path) = &options.card {
            let name = path.display();
            let bytes = fs::read(path).map_err(|error| format!("cannot read {name}: {error}"))?;
            if bytes.len() > setup.card_bytes {
                return Err(format!(
                    "{name} has {} bytes, but the card only {}. Raise --card-mib",
                    bytes.len(),
                    setup.card_bytes
                ));
            }
            card = Some(bytes);
        }

        Ok(Self {
            options,
            setup,
            image,
            card,
        })
    }

    /// Two boards that are about to boot for the first time.
    pub(super) fn pair(&self, scenario: Scenario, seed: u32) -> Pair {
        let image = self.image.clone();
        let mut pair = Pair::with_setup(seed.into(), self.setup, move |hw| firmware::boot(&image, hw));
        pair.set_wording(ADVICE, self.options.replay_command(scenario, seed));
        if let Some(card) = &self.card {
            pair.load_card(card);
        }
        pair
    }

    /// Runs until a board works. A hung board does not count.
    pub(super) fn await_work(&self, pair: &mut Pair) -> Slot {
        pair.run_for(self.setup.timeout, |pair| pair.working().is_some());

        let Some(slot) = pair.working() else {
            pair.fail(&format!(
                "no board has worked for {} s, although one has power and reaches the medium.\nThe firmware must call \
                 ostrakon_sim_set_output(1) while it does the leader's work. The timeline shows whether it has \
                 returned an error. If it needs more time, raise --idle-max.",
                self.setup.timeout.0 / 1_000_000
            ));
        };
        slot
    }

    /// Runs a pair without faults for `time` from when a board works. That board must keep working, and is returned.
    pub(super) fn settle(&self, pair: &mut Pair, time: Duration) -> Slot {
        let active = self.await_work(pair);
        pair.run_for(time, |pair| pair.working() != Some(active));

        if pair.working() != Some(active) {
            pair.fail(&format!(
                "board {active:?} has stopped working, although no fault was injected.\nThe timeline shows whether it \
                 has restarted, or returned an error."
            ));
        }
        active
    }

    /// Runs for `time` from when a board works, and checks each pause in the work. Returns who works at the end.
    pub(super) fn keep_working(&self, pair: &mut Pair, time: Duration) -> Slot {
        self.await_work(pair);
        let end = pair.now() + time;

        loop {
            pair.run_for(end.since(pair.now()), |pair| pair.working().is_none());
            let active = self.await_work(pair);
            if pair.now() >= end {
                return active;
            }
        }
    }
}
