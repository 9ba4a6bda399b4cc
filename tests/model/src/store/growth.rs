//! Online growth: rules G1 to G4. The steps follow `core/src/store/growth.rs`.
//!
//! The pages of a layout span the areas of all smaller ones, as in a store that has grown before. The
//! label keeps the first layout, as after a late write. The generation that follows a commit is just
//! another leader.

use ostrakon_core::store::rules::Rule;

use super::config::Config;
use super::device::{LAYOUTS, PAGE_NUMBERS};
use super::leader::{Checkpoint, Leader, Stage};
use super::step::Act;
use super::world::World;

/// The layout fields of a checkpoint record.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct LayoutState {
    pub(super) layout: u8,
    planned: Option<u8>,
    /// One bit for each layout whose area stays reserved.
    retired: u8,
}

impl LayoutState {
    /// The pages that growths have added. Allocation zones take them first.
    pub(super) fn added_pages(self, config: &Config) -> impl Iterator<Item = u8> {
        (0..self.layout)
            .filter(move |area| self.retired >> area & 1 == 0 || !config.rules.hold(Rule::RetireBlocks))
            .map(|area| PAGE_NUMBERS + area)
    }
}

impl Leader {
    pub(super) fn layout(&self, config: &Config) -> u8 {
        if config.rules.hold(Rule::RootDecidesLayout) {
            self.root.shape.layout
        } else {
            0
        }
    }

    fn begin_commit(&mut self, layout: u8) {
        let old = self.root.shape;
        self.root.name.count += 1;
        self.root.shape = LayoutState {
            layout,
            planned: None,
            retired: old.retired | 1 << old.layout,
        };
        (self.stage, self.checkpoint) = (Stage::Committing, Checkpoint::Pages(None, self.zones));
    }
}

impl World<'_> {
    pub(super) fn growths(&mut self, index: usize, leader: &Leader) {
        let config = self.config;
        let shape = leader.root.shape;
        if leader.stage != Stage::Serving || leader.checkpoint != Checkpoint::Settled {
            return;
        }
        for layout in shape.layout + 1..LAYOUTS {
            let is_announced = shape.planned == Some(layout);
            let may_begin =
                self.state.growths < config.growths && config.rules.may_announce(shape.planned, layout);
            if (is_announced || may_begin)
                && config
                    .rules
                    .may_commit_growth(is_announced, leader.from == leader.end)
            {
                self.act(index, Act::BeginsCommit(layout), |state, leader| {
                    state.growths += u8::from(!is_announced);
                    leader.begin_commit(layout);
                });
            } else if may_begin && !is_announced {
                self.act(index, Act::Announces(layout), |state, leader| {
                    state.growths += 1;
                    leader.begin_checkpoint(config, leader.end);
                    leader.root.shape.planned = Some(layout);
                });
            }
        }
    }
}
