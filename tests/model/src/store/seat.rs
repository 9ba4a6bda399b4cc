//! The stages that only a leader with a seat has (F1, F3 to F5), and those of the handover.

use ostrakon_core::store::rules::{AfterRoots, FoundRoots, MarkerCopies, MarkerWrites, TURNS};

use super::Violation;
use super::config::{Config, Host};
use super::device::{Copies, Device, Kind};
use super::leader::{Leader, Stage};

impl Leader {
    pub(super) fn on(host: Host) -> Self {
        let mut leader = Self::default();
        leader.host = Some(host);
        leader
    }

    /// The command that gives seat 0 to host C.
    pub(super) fn hand_over() -> Self {
        let mut command = Self::on(Host::C);
        (command.hands_over, command.stage) = (true, Stage::HandOver(0));
        command
    }

    /// One read, and the leadership check after it. Intact markers only grow, so a later check would
    /// allow nothing more. With other markers, the check is a separate step.
    pub(super) fn read_and_check(&mut self, config: &Config, device: &Device) -> Result<(), Violation> {
        self.read(config, device)?;
        let checks_leadership = matches!(self.stage, Stage::LookBeforeCopy | Stage::LookBeforeRoot);
        if checks_leadership && !config.splits(Some(Kind::Marker)) {
            self.read(config, device)?;
        }
        Ok(())
    }

    pub(super) fn read_with_seat(
        &mut self,
        config: &Config,
        device: &Device,
        host: Host,
    ) -> Result<(), Violation> {
        self.stage = match self.stage {
            Stage::Opening => self.take_turn(config, device, host).unwrap_or(Stage::Stopped),
            Stage::Roots(turn) => self.read_roots(config, device, turn)?,
            Stage::LookBeforeCopy => self.follow_roots(config, device, host),
            Stage::LookBeforeRoot
                if config
                    .rules
                    .may_begin_first_root(self.passes_leadership_check(config, device)) =>
            {
                self.begin_checkpoint(config, 0);
                Stage::FirstRoot
            }
            Stage::LookBeforeRoot => Stage::Stopped,
            Stage::HandOver(turn) => {
                let old = &device.markers()[usize::from(turn)];
                config
                    .rules
                    .handed_over(old, host.id())
                    .map_or(Stage::Stopped, |marker| {
                        self.number = marker.number as u8;
                        marker_stage(config, turn, old)
                    })
            }
            _ => unreachable!("`read` has the other stages"),
        };
        Ok(())
    }

    fn take_turn(&mut self, config: &Config, device: &Device, host: Host) -> Option<Stage> {
        let rules = config.rules;
        let markers = device.markers();
        if !rules.has_seat(host.seat(), host.id(), &markers) {
            return None;
        }
        let before = (self.number > 0).then_some(self.number.into());
        self.number = rules.seat_number(host.seat(), &markers, before)? as u8;
        let turn = self.number % TURNS as u8;
        Some(marker_stage(config, turn, &markers[usize::from(turn)]))
    }

    fn read_roots(&mut self, config: &Config, device: &Device, first: u8) -> Result<Stage, Violation> {
        let is_apart = config.seats.is_some_and(|seats| seats.reads_roots_apart);
        let end = if is_apart { first + 1 } else { TURNS as u8 };
        for root in device.roots(first..end) {
            if self.root_copies == 0 || root == self.root {
                (self.root, self.root_copies) = (root, self.root_copies + 1);
                continue;
            }
            let mut older = root;
            if config
                .rules
                .is_newer(root.name.of_root(), self.root.name.of_root())
            {
                (older, self.root, self.root_copies) = (self.root, root, 1);
            }
            self.fallback = self.fallback.max(Some(older.name.generation));
        }
        if self.root_copies > 1 {
            self.fallback = None;
        }
        match self.root_copies {
            _ if end < TURNS as u8 => Ok(Stage::Roots(end)),
            0 => Err(Violation::NoRoot),
            _ => Ok(Stage::LookBeforeCopy),
        }
    }

    fn follow_roots(&mut self, config: &Config, device: &Device, host: Host) -> Stage {
        let found = FoundRoots {
            newest: self.root.name.generation.into(),
            fallback: self.fallback.take().map(u64::from),
        };
        self.root_copies = 0;
        match (config.rules).after_roots(
            self.number.into(),
            found,
            self.passes_leadership_check(config, device),
        ) {
            AfterRoots::CopyLog => {
                self.tree = self.root.tree;
                Stage::Map
            }
            AfterRoots::OtherTurn => {
                let before = std::mem::replace(self, Self::on(host));
                self.number = before.number;
                Stage::Opening
            }
            AfterRoots::CompleteRoot => Stage::CompleteRoot,
            AfterRoots::Stop => Stage::Stopped,
        }
    }
}

fn marker_stage(config: &Config, turn: u8, old: &MarkerCopies) -> Stage {
    let (copies, then) = match config.rules.marker_writes(old) {
        _ if !config.splits(Some(Kind::Marker)) => (Copies::Both, None),
        MarkerWrites::Forward => (Copies::First, Some(Copies::Second)),
        MarkerWrites::Backward => (Copies::Second, Some(Copies::First)),
        MarkerWrites::Together => (Copies::Both, None),
        MarkerWrites::FirstOnly => (Copies::First, None),
    };
    Stage::Marker { turn, copies, then }
}
