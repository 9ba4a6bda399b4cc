//! Runs an example of `docs/firmware/shared-memory.md` on two boards: from a blank chip through a power
//! failure and a hung bus.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use super::{Board, Chassis, Line, SLOTS, TEST_TIMEOUT};
use crate::failure::{During, Result, ensure};

const CHIP_BYTES: usize = 32 << 10;
const INVENTORY: &[u8] = b"serial number 4711";
/// A command is repeated this often, because on a busy host an extra failover can lose it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

struct Backplane<'a> {
    chassis: Chassis<'a>,
    /// The process that has hung on the bus.
    hung: Option<u32>,
}

impl Backplane<'_> {
    fn slots(&self, matches: impl Fn(&Board) -> bool) -> Vec<usize> {
        (0..2)
            .filter(|&slot| self.chassis.boards[slot].as_ref().is_some_and(&matches))
            .collect()
    }

    fn all_have(&self, setting: &str) -> bool {
        self.slots(|board| !board.settings.values().any(|own| own == setting))
            .is_empty()
    }

    fn reset(&mut self, slot: usize) -> Result<()> {
        match self.chassis.boards[slot].take().map(drop) {
            Some(()) => self.chassis.power_on(slot),
            None => Ok(()),
        }
    }

    fn handle(&mut self, (id, line): Line) -> Result<()> {
        match (&self.slots(|board| board.process.id() == id)[..], line.as_deref()) {
            // Firmware ends with a reset, for example after a timeout on a busy host.
            (&[slot], None) => self.reset(slot),
            (&[slot], Some(text @ "hanging on the bus")) => {
                self.chassis.show(slot, text);
                self.hung = Some(id);
                Ok(())
            }
            _ => self.chassis.handle_line((id, line)),
        }
    }

    /// Gives `command` to the active board, and runs until `is_done` holds.
    fn run_until(&mut self, command: Option<&str>, is_done: impl Fn(&Self) -> bool) -> Result<()> {
        let deadline = Instant::now() + TEST_TIMEOUT;
        let mut types_at = Instant::now();
        while !is_done(self) {
            ensure(Instant::now() < deadline, || "this step has timed out".to_owned())?;
            if let (&[slot], Some(command)) = (&self.slots(|board| board.is_active)[..], command)
                && Instant::now() >= types_at
            {
                types_at = Instant::now() + REPEAT_INTERVAL;
                // This fails if the board has just ended, which its console reports next.
                _ = self.chassis.type_line(slot, command);
            }
            if let Ok(line) = self.chassis.lines.1.recv_timeout(REPEAT_INTERVAL) {
                self.handle(line)?;
            }
            ensure(self.slots(|board| board.is_active).len() < 2, || {
                "two boards are active".to_owned()
            })?;
        }
        Ok(())
    }

    /// Runs until one board is active, and all have loaded `setting`. Returns the active board.
    fn settle(&mut self, command: Option<&str>, setting: &str) -> Result<usize> {
        self.run_until(command, |plane| {
            plane.all_have(setting) && !plane.slots(|board| board.is_active).is_empty()
        })?;
        Ok(self.slots(|board| board.is_active)[0])
    }
}

/// Plays the script, and prints the consoles. `command` makes the board of slot `A` or `B`. It runs in the
/// empty `dir`, where the chip is `shared.img`, and the bus arbiter's lines are the bytes of `bus.img`.
///
/// # Errors
/// If two boards are active, or a board does not get the expected setting.
///
/// # Panics
/// If `bus.img` cannot be written.
pub fn play(dir: &Path, command: &dyn Fn(&str) -> Command) -> Result<()> {
    let mut chip = INVENTORY.to_vec();
    chip.resize(CHIP_BYTES, 0);
    fs::write(dir.join("shared.img"), chip).during("creating a blank chip")?;
    let bus = File::create(dir.join("bus.img")).during("creating the bus")?;
    bus.set_len(4).during("creating the bus")?;
    let release_bus = |slot: usize| {
        bus.write_all_at(&[0; 2], 2 * slot as u64)
            .expect("a writable bus.img");
    };
    let boot = |name: &str| -> Command {
        release_bus(usize::from(name == SLOTS[1]));
        command(name)
    };
    let chassis: Chassis<'_> = Chassis {
        dir,
        command: &boot,
        boards: [None, None],
        lines: channel(),
        boots: BTreeSet::new(),
        started: Instant::now(),
    };
    let mut plane: Backplane<'_> = Backplane { chassis, hung: None };

    println!("\nBoth boards boot from a blank chip, and the active one saves a setting");
    (0..2).try_for_each(|slot| plane.chassis.power_on(slot))?;
    let active = plane.settle(Some("set fan 70"), "fan=70")?;

    println!("\nThe active board {} loses its power", SLOTS[active]);
    plane.chassis.boards[active] = None;
    release_bus(active);
    plane.settle(None, "fan=70")?;

    println!("\nIt boots again and loads the setting, which the new leader then changes");
    plane.chassis.power_on(active)?;
    plane.settle(None, "fan=70")?;
    plane.settle(Some("set fan 40"), "fan=40")?;

    println!("\nThe active board hangs while it holds the bus");
    plane.run_until(Some("set bus hung"), |plane| plane.hung.is_some())?;
    plane.run_until(None, |plane| {
        plane
            .slots(|board| Some(board.process.id()) == plane.hung)
            .is_empty()
    })?;
    plane.settle(None, "fan=40")?;

    let chip = fs::read(dir.join("shared.img")).during("reading the chip")?;
    ensure(chip.starts_with(INVENTORY) && chip.len() == CHIP_BYTES, || {
        "a board wrote outside its area".to_owned()
    })?;
    println!("\nThe setting has survived both failovers.");
    Ok(())
}
