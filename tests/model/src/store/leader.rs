//! One leader epoch (generation): the stages of `disk/recovery.rs` and `disk/checkpoint.rs`, and the log.

use ostrakon_core::store::rules::{FoundRoots, Rule, Rules, TURNS};

use super::Violation;
use super::config::{Config, Host};
use super::device::{
    At, Block, Copies, Device, History, Link, Name, PAGE_NUMBERS, RING_MAX, Root, Write, Zones,
};

/// The most log blocks in one write.
const BATCH: u8 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) enum Stage {
    #[default]
    Opening,
    /// Writes `copies` of the epoch record of block set `turn`, and `then` the rest.
    Marker {
        turn: u8,
        copies: Copies,
        then: Option<Copies>,
    },
    /// Reads the checkpoint records, from this block set on.
    Roots(u8),
    Map,
    /// Reads this block of the old log next.
    Copy(u8),
    /// The old log ends before this block. The blocks after it may show that it was damaged.
    PastEnd(u8),
    FirstRoot,
    Replay,
    Serving,
    /// Writes the map and the root of a new layout, and does no more.
    Committing,
    // The further stages occur only with seats.
    LookBeforeCopy,
    CompleteRoot,
    LookBeforeRoot,
    /// The handover reads the epoch record of this block set.
    HandOver(u8),
    HandedOver,
    Stopped,
}

impl Stage {
    const fn marker(number: u8) -> Self {
        let turn = number % TURNS as u8;
        let copies = Copies::Both;
        Self::Marker {
            turn,
            copies,
            then: None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) enum Checkpoint {
    #[default]
    Settled,
    /// Writes the frozen page, if there is one, and the map.
    Pages(Option<History>, Zones),
    Flush,
    Root,
    Durable,
}

#[derive(Clone, Copy, Hash, Debug, Default)]
pub(super) struct Leader {
    /// With seats, all leaders have the same term, because their election may repeat one.
    pub(super) term: u8,
    /// `None` without seats.
    pub(super) host: Option<Host>,
    pub(super) hands_over: bool,
    pub(super) number: u8,
    pub(super) stage: Stage,
    pub(super) checkpoint: Checkpoint,
    /// The newest root, or the one that is being written.
    pub(super) root: Root,
    /// While a leader with a seat reads the roots: the valid copies of `root`, and the highest
    /// generation of another root.
    pub(super) root_copies: u8,
    pub(super) fallback: Option<u8>,
    pub(super) zones: Zones,
    pub(super) tree: Link,
    /// The content of the tree in the cache.
    pub(super) history: History,
    /// Numbers of log blocks: needed from, durable below, applied below, and existing below.
    pub(super) from: u8,
    pub(super) durable: u8,
    applied: u8,
    pub(super) end: u8,
    buffer: [History; RING_MAX],
    /// This block of the old log seemed to be damaged, and is read a second time.
    suspect: Option<u8>,
}

impl Leader {
    pub(super) fn new(term: u8) -> Self {
        Self {
            term,
            ..Self::default()
        }
    }

    /// Distinguishes the writes of this leader from those of others. The leaders of a seat's host share it.
    pub(super) fn id(&self) -> u8 {
        self.host.map_or(self.term, |host| host.id() as u8)
    }

    /// The history that a new leader would find, if nothing were written meanwhile.
    pub(super) fn recover(config: &Config, device: &Device) -> Result<History, Violation> {
        let mut reader = Self::default();
        reader.take_root(config, device)?;
        while reader.stage != Stage::FirstRoot {
            reader.read(config, device)?;
        }
        let records = &reader.buffer[..reader.end.into()];
        records
            .iter()
            .copied()
            .try_fold(reader.read_tree(device)?, replay)
    }

    const fn name(&self, count: u8) -> Name {
        Name {
            generation: self.number,
            term: self.term,
            count,
        }
    }

    fn turn(&self, config: &Config) -> u64 {
        config.rules.turn(self.number.into())
    }

    /// The block set and the slot of `root`.
    fn root_slot(&self, config: &Config) -> (u64, u64) {
        let rules = config.rules;
        let name = self.root.name;
        (rules.turn(name.generation.into()), rules.slot(name.count.into()))
    }

    pub(super) fn passes_leadership_check(&self, config: &Config, device: &Device) -> bool {
        if self.host.is_some() {
            return config
                .rules
                .seat_look_succeeds(self.number.into(), &device.markers());
        }
        let marker = device.marker(self.number + 1);
        (config.rules).look_succeeds(self.number.into(), marker.map(u64::from))
    }

    /// Whether the recovery can read on.
    pub(super) fn may_read(&self, config: &Config) -> bool {
        match self.stage {
            Stage::Marker { .. }
            | Stage::CompleteRoot
            | Stage::Serving
            | Stage::HandedOver
            | Stage::Committing
            | Stage::Stopped => false,
            Stage::FirstRoot => {
                self.durable == self.end && config.rules.may_serve(self.checkpoint == Checkpoint::Settled)
            }
            _ => true,
        }
    }

    /// One read of the recovery.
    pub(super) fn read(&mut self, config: &Config, device: &Device) -> Result<(), Violation> {
        match (self.stage, self.host) {
            (Stage::Opening, None) => {
                let highest = (0..TURNS as u8).filter_map(|turn| device.marker(turn)).max();
                (self.number, self.stage) =
                    (highest.unwrap_or(0) + 1, Stage::marker(highest.unwrap_or(0) + 1));
            }
            (Stage::Roots(_), None) => {
                self.take_root(config, device)?;
                if let Some(number) = config
                    .rules
                    .number_after_roots(self.number.into(), self.found_roots(device))
                {
                    *self = Self::new(self.term);
                    (self.number, self.stage) = (number as u8, Stage::marker(number as u8));
                }
            }
            (Stage::Map, _) => self.take_map(config, device)?,
            (Stage::Copy(number), _) => self.take_log(config, device, number),
            (Stage::PastEnd(end), _) => self.check_end(config, device, end)?,
            (Stage::FirstRoot, _) => (self.history, self.stage) = (self.read_tree(device)?, Stage::Replay),
            (Stage::Replay, _) => self.replay_block(config, device)?,
            (_, Some(host)) => self.read_with_seat(config, device, host)?,
            (_, None) => unreachable!("nothing to read"),
        }
        if self.stage == Stage::Replay && self.applied == self.end {
            self.stage = Stage::Serving;
        }
        Ok(())
    }

    fn take_root(&mut self, config: &Config, device: &Device) -> Result<(), Violation> {
        let is_newer =
            |one: Root, other: Root| config.rules.is_newer(one.name.of_root(), other.name.of_root());
        let newer = |newest, root| if is_newer(root, newest) { root } else { newest };
        self.root = device
            .roots(0..TURNS as u8)
            .reduce(newer)
            .ok_or(Violation::NoRoot)?;
        (self.tree, self.stage) = (self.root.tree, Stage::Map);
        Ok(())
    }

    fn found_roots(&self, device: &Device) -> FoundRoots {
        let (copies, others): (Vec<_>, Vec<_>) =
            device.roots(0..TURNS as u8).partition(|root| *root == self.root);
        let fallback = others.iter().map(|root| u64::from(root.name.generation)).max();
        FoundRoots {
            newest: self.root.name.generation.into(),
            fallback: if copies.len() == 1 { fallback } else { None },
        }
    }

    /// Whether a later epoch has appended to its copy of the checkpoint's log (S9). Worlds with another rule
    /// disabled skip this check, which would mask that rule's violation.
    fn has_successor_served(&self, config: &Config, device: &Device) -> bool {
        if config.rules != Rules::ALL && config.lost_writes == 0 {
            return false;
        }
        let root = self.root.name;
        let is_successor = |map: &Name| map.generation > root.generation && map.count == root.count + 1;
        let is_rival = |other: Root| other.name != root && other.name.count == root.count;
        let is_in_log = |&count: &u8| {
            let expected = Name { count, ..root }.of_log();
            log_copies(config, device, self.old_log(config, count))
                .any(|(name, ..)| config.rules.continues_log(expected, name.of_log()))
        };
        device.maps(self.layout(config)).filter(is_successor).any(|next| {
            let copied = (self.root.log_from..)
                .take(config.ring.into())
                .take_while(is_in_log)
                .count() as u8;
            let at = At::log(config.rules.turn(next.generation.into()), copied % config.ring)
                .in_area(self.layout(config));
            let shows = |block: &Block| {
                matches!(block, Block::Log { name, has_root: true, .. }
                    if config.rules.has_served(next.writer(), copied.into(), name.of_log()))
            };
            device.copies(at).iter().any(shows) && !device.roots(0..TURNS as u8).any(is_rival)
        })
    }

    fn take_map(&mut self, config: &Config, device: &Device) -> Result<(), Violation> {
        let (turn, slot) = self.root_slot(config);
        let root = self.root.name;
        if (device.maps(self.layout(config)))
            .any(|map| map.generation > root.generation && map.count >= root.count + 2)
            || self.has_successor_served(config, device)
        {
            return Err(Violation::NoRoot);
        }
        self.zones = match device.read(At::map(turn, slot).in_area(self.layout(config))) {
            Block::Map(name, _) if name != self.root.name => return Err(Violation::NoMap),
            Block::Map(_, zones) if config.rules.hold(Rule::KeepZones) => zones,
            Block::Map(..) => Zones::default(),
            _ => return Err(Violation::NoMap),
        };
        self.stage = Stage::Copy(self.root.log_from);
        Ok(())
    }

    fn old_log(&self, config: &Config, number: u8) -> At {
        At::log(self.root_slot(config).0, number % config.ring).in_area(self.layout(config))
    }

    fn take_log(&mut self, config: &Config, device: &Device, count: u8) {
        let expected = Name {
            count,
            ..self.root.name
        };
        let found = log_copies(config, device, self.old_log(config, count))
            .find(|(name, ..)| config.rules.continues_log(expected.of_log(), name.of_log()));
        self.stage = match found {
            Some((.., record)) if self.has_room(config) => {
                self.append(config, record);
                self.suspect = None;
                Stage::Copy(count + 1)
            }
            _ => Stage::PastEnd(count),
        };
    }

    fn check_end(&mut self, config: &Config, device: &Device, end: u8) -> Result<(), Violation> {
        let ends_early = end < self.root.log_until
            || (end..=end + BATCH)
                .flat_map(|number| log_copies(config, device, self.old_log(config, number)))
                .any(|(name, durable, _)| name.writer() == self.root.name.writer() && end < durable);
        if !ends_early && self.host.is_some() {
            (self.stage, self.suspect) = (Stage::LookBeforeRoot, None);
        } else if !ends_early {
            self.begin_checkpoint(config, 0);
            (self.stage, self.suspect) = (Stage::FirstRoot, None);
        } else if config.rules.hold(Rule::ReadLogAgain) && self.suspect.replace(end) != Some(end) {
            self.stage = Stage::Copy(end);
        } else {
            return Err(Violation::LogEndsEarly);
        }
        Ok(())
    }

    /// Whether a request or the scrub would find the page damaged, if it read the device now.
    pub(super) fn misses_page(&self, device: &Device) -> bool {
        let is_frozen = matches!(self.checkpoint, Checkpoint::Pages(Some(_), _) | Checkpoint::Flush);
        self.stage == Stage::Serving && !self.is_dirty() && !is_frozen && self.read_tree(device).is_err()
    }

    fn read_tree(&self, device: &Device) -> Result<History, Violation> {
        match device.read(At::page(self.tree.page_no)) {
            Block::Page(written_by, history) if written_by == self.tree.written_by => Ok(history),
            _ => Err(Violation::NoPage),
        }
    }

    fn replay_block(&mut self, config: &Config, device: &Device) -> Result<(), Violation> {
        let at = At::log(self.turn(config), self.applied % config.ring).in_area(self.layout(config));
        let found = log_copies(config, device, at).find(|(name, ..)| *name == self.name(self.applied));
        let (.., record) = found.ok_or(Violation::LogEndsEarly)?;
        self.apply(config, replay(self.history, record)?);
        Ok(())
    }

    pub(super) const fn has_room(&self, config: &Config) -> bool {
        self.end - self.from < config.ring
    }

    fn append(&mut self, config: &Config, record: History) {
        self.buffer[usize::from(self.end % config.ring)] = record;
        self.end += 1;
    }

    fn is_dirty(&self) -> bool {
        self.tree.written_by == self.name(self.root.name.count + 1)
    }

    /// Modifies the tree. The first change after a checkpoint begins copies the page into the leader's zone.
    fn apply(&mut self, config: &Config, history: History) {
        if history != self.history && !self.is_dirty() {
            let page_no = std::mem::take(&mut self.zones[self.turn(config) as usize]);
            let written_by = self.name(self.root.name.count + 1);
            self.tree = Link { page_no, written_by };
        }
        (self.history, self.applied) = (history, self.applied + 1);
    }

    pub(super) fn carry_out(&mut self, config: &Config, request: u8) {
        self.append(config, self.history.and(request));
        self.apply(config, self.history.and(request));
    }

    pub(super) fn may_begin_checkpoint(&self) -> bool {
        self.checkpoint == Checkpoint::Settled && self.applied > self.from && self.stage != Stage::Committing
    }

    /// Each `log_from` that the next checkpoint may have. The last block may still be open.
    pub(super) fn cuts(&self) -> impl Iterator<Item = u8> {
        let first = self.applied.saturating_sub((self.durable < self.end).into());
        first..=self.applied
    }

    /// The zone gets the lowest free page, so that pages are reused as early as possible.
    pub(super) fn begin_checkpoint(&mut self, config: &Config, log_from: u8) {
        let turn = self.turn(config) as usize;
        let page = self.is_dirty().then_some(self.history);
        if self.zones[turn] == 0 {
            let is_free = |page_no: &u8| *page_no != self.tree.page_no && !self.zones.contains(page_no);
            self.zones[turn] = self
                .root
                .shape
                .added_pages(config)
                .chain(1..PAGE_NUMBERS)
                .find(is_free)
                .expect("a free page for each zone");
        }
        self.checkpoint = Checkpoint::Pages(page, self.zones);
        self.root = Root {
            name: self.name(self.root.name.count + 1),
            tree: self.tree,
            log_from,
            log_until: self.end,
            shape: self.root.shape,
        };
    }

    pub(super) fn marker_write(&self) -> Option<Write> {
        let Stage::Marker { turn, copies, .. } = self.stage else {
            return None;
        };
        Some(Write::new(At::marker(turn), Block::Marker(self.number, self.host)).only(copies))
    }

    /// The blocks of the next write of the log.
    pub(super) fn log_writes(&self, config: &Config) -> impl Iterator<Item = Write> {
        (self.durable..self.end.min(self.durable + BATCH)).map(|number| {
            let block = Block::Log {
                name: self.name(number),
                durable: self.durable,
                has_root: self.stage == Stage::Serving,
                record: self.buffer[usize::from(number % config.ring)],
            };
            let write = Write::new(
                At::log(self.turn(config), number % config.ring).in_area(self.layout(config)),
                block,
            );
            if config.rules.hold(Rule::BothLogCopies) {
                write
            } else {
                write.only(Copies::First)
            }
        })
    }

    /// The writes of the page and of the map. They are not durable before a flush.
    pub(super) fn page_writes(&self, config: &Config) -> Vec<Write> {
        let Checkpoint::Pages(page, zones) = self.checkpoint else {
            return Vec::new();
        };
        let (turn, slot) = self.root_slot(config);
        let tree = self.root.tree;
        let page = page.map(|page| Write::new(At::page(tree.page_no), Block::Page(tree.written_by, page)));
        let map = Write::new(
            At::map(turn, slot).in_area(self.root.shape.layout),
            Block::Map(self.root.name, zones),
        );
        page.into_iter().chain([map]).collect()
    }

    pub(super) fn root_write(&self, config: &Config) -> Option<Write> {
        let durable = self.durable.into();
        let until = self.root.log_until.into();
        let may_write = matches!(self.checkpoint, Checkpoint::Flush | Checkpoint::Root)
            && (config.rules).may_write_root(self.checkpoint == Checkpoint::Root, durable, until);
        let (turn, slot) = self.root_slot(config);
        (may_write || self.stage == Stage::CompleteRoot)
            .then_some(Write::new(At::root(turn, slot), Block::Root(self.root)))
    }

    /// The writes of single blocks that can complete next.
    pub(super) fn next_writes(&self, config: &Config) -> impl Iterator<Item = Write> + use<> {
        let log = self.log_writes(config).next();
        [self.marker_write(), log, self.root_write(config)]
            .into_iter()
            .flatten()
    }

    /// All writes that may be in flight.
    pub(super) fn open_writes(&self, config: &Config) -> impl Iterator<Item = Write> {
        let writes = self.log_writes(config).chain(self.page_writes(config));
        writes.chain(self.marker_write()).chain(self.root_write(config))
    }

    /// The write of this block has completed.
    pub(super) fn wrote(&mut self, config: &Config, block: Block) {
        match block {
            Block::Marker(..) => self.wrote_marker(),
            Block::Root(_) if self.stage == Stage::CompleteRoot => {
                (self.root, self.stage) = (Root::default(), Stage::Roots(0));
            }
            Block::Log { name, .. } if name.count == self.durable => {
                self.buffer[usize::from(self.durable % config.ring)] = History::default();
                self.durable += 1;
            }
            Block::Root(_) => {
                self.checkpoint = Checkpoint::Durable;
                self.settle(config, false);
            }
            _ => {}
        }
    }

    fn wrote_marker(&mut self) {
        self.stage = match self.stage {
            Stage::Marker {
                turn,
                then: Some(copies),
                ..
            } => Stage::Marker {
                turn,
                copies,
                then: None,
            },
            Stage::Marker { turn: 0, .. } if self.hands_over => Stage::HandOver(1),
            _ if self.hands_over => Stage::HandedOver,
            _ => Stage::Roots(0),
        };
    }

    pub(super) fn settle(&mut self, config: &Config, has_checked: bool) {
        if self.checkpoint == Checkpoint::Durable && config.rules.is_settled(has_checked) {
            (self.checkpoint, self.from) = (Checkpoint::Settled, self.root.log_from);
        }
    }
}

/// The name, the count of durable blocks, and the record in each valid copy of a log block.
fn log_copies(config: &Config, device: &Device, at: At) -> impl Iterator<Item = (Name, u8, History)> {
    let count = if config.rules.hold(Rule::EitherLogCopy) {
        2
    } else {
        1
    };
    device.copies(at)[..count]
        .iter()
        .filter_map(|block| match *block {
            Block::Log {
                name,
                durable,
                record,
                ..
            } => Some((name, durable, record)),
            _ => None,
        })
}

/// Applies a record, unless the tree has it. Core knows only the index of a record, so it would not
/// notice a mixture.
fn replay(tree: History, record: History) -> Result<History, Violation> {
    match record.length().saturating_sub(tree.length()) {
        0 => Ok(tree),
        1 if record.begins_with(tree) => Ok(record),
        1 => Err(Violation::MixedHistories),
        _ => Err(Violation::Gap),
    }
}
