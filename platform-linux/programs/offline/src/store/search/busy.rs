//! The part of the random test that verifies a store while its leader writes.

use fastrand::Rng;
use ostrakon_core::BlockNo;
use ostrakon_core::store::tools::Link;

use super::load::Leader;
use super::tools::Image;
use crate::store::online::{Verified, verify};
use crate::store::{FlawKind, Scope, Source, Survey};

/// Enough for more passes than a survey makes.
const BURSTS_MAX: usize = 12;

fn leaves(source: &Source<'_>) -> Vec<Link> {
    let survey = Survey::scan(source, Scope::WithoutLeaves, &mut |_, _| {}).unwrap();
    survey.leaves.into_iter().map(|(_, link)| link).collect()
}

/// Lets the leader write between the reads of a verification, in half of the runs with one corrupt leaf.
/// Returns whether the leader has overtaken it.
pub(super) fn verify_under_load(rng: &mut Rng, leader: &mut Leader, image: &Image) -> bool {
    image.save(&leader.world);
    image.with_source(|source| {
        let candidates = leaves(source);
        let victim = match rng.choice(candidates) {
            Some(link) if rng.bool() => Some(link),
            _ => None,
        };
        let block_of = |link: Link| -> BlockNo { source.volume_block(source.codec.page_block(link.place)) };
        let corrupt = || {
            if let Some(link) = victim.filter(|&link| source.page(link).unwrap().is_some()) {
                image.flip(block_of(link));
            }
        };
        corrupt();
        let mut bursts: usize = 0;
        let mut write = |_: u64, pages: u64| {
            if bursts < BURSTS_MAX && rng.u64(..=pages / 4) == 0 {
                bursts += 1;
                leader.overwrite_some(rng);
                image.save(&leader.world);
                corrupt();
            }
        };
        let (flaws, is_overtaken) = match verify(source, &mut write).unwrap() {
            Verified::Consistent(survey) => (survey.flaws, false),
            Verified::Changing { flaws, .. } => (flaws, true),
        };
        // The simulated leader stalls between bursts, possibly between two copies of a block.
        let pages = flaws
            .iter()
            .filter(|flaw| !matches!(flaw.kind, FlawKind::Header | FlawKind::LogCopy));
        let reported: Vec<BlockNo> = pages.map(|flaw| flaw.block).collect();
        let is_replaced = || !leaves(source).iter().any(|&link| Some(link) == victim);
        assert!(
            reported == victim.map(block_of).into_iter().collect::<Vec<_>>()
                || (reported.is_empty() && is_replaced()),
            "{flaws:?}"
        );
        is_overtaken
    })
}
