//! Runs a settings example of `docs/firmware/store.md` on two boards, from a blank disk through a
//! failover. Each board is a process with its console on stdin and stdout. This is their power switch.

pub mod fram;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use crate::failure::{During, Failure, Result, ensure};
use crate::processes::succeed;

/// This timeout only catches hangs. A step takes a few seconds.
const TEST_TIMEOUT: Duration = Duration::from_secs(180);
const DISK_BYTES: u64 = 4 << 20;
const SLOTS: [&str; 2] = ["A", "B"];

/// One boot of a board, and its console output.
struct Board {
    process: Child,
    is_active: bool,
    /// The shared boot counter, once this board has added to it.
    boots: Option<u32>,
    /// `KEY=VALUE` for each key that does not have its default.
    settings: BTreeMap<String, String>,
}

impl Drop for Board {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A console line of the process with this id. `None` when the process has ended.
type Line = (u32, Option<String>);

struct Chassis<'a> {
    dir: &'a Path,
    command: &'a dyn Fn(&str) -> Command,
    boards: [Option<Board>; 2],
    lines: (Sender<Line>, Receiver<Line>),
    boots: BTreeSet<u32>,
    started: Instant,
}

impl Chassis<'_> {
    fn power_on(&mut self, slot: usize) -> Result<()> {
        let mut command = (self.command)(SLOTS[slot]);
        command
            .current_dir(self.dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = command.spawn().during(format!("starting {command:?}"))?;
        let console = process.stdout.take().ok_or_else(|| Failure::new("no console"))?;
        let id = process.id();
        let sender = self.lines.0.clone();
        std::thread::spawn(move || {
            let lines = BufReader::new(console).lines().map_while(std::io::Result::ok);
            lines
                .map(Some)
                .chain([None])
                .try_for_each(|line| sender.send((id, line)))
        });
        self.boards[slot] = Some(Board {
            process,
            is_active: false,
            boots: None,
            settings: BTreeMap::new(),
        });
        Ok(())
    }

    fn type_line(&mut self, slot: usize, line: &str) -> Result<()> {
        self.show(slot, &format!("> {line}"));
        let console = self.boards[slot]
            .as_mut()
            .and_then(|board| board.process.stdin.as_mut());
        writeln!(console.ok_or_else(|| Failure::new("the board is off"))?, "{line}").during("typing")
    }

    fn show(&self, slot: usize, line: &str) {
        println!(
            "{:6.1} s  {}  {line}",
            self.started.elapsed().as_secs_f32(),
            SLOTS[slot]
        );
    }

    /// Resets the other board if it has power, and confirms that.
    fn fence_for(&mut self, slot: usize, confirmation: &str) -> Result<()> {
        let had_power = self.boards[1 - slot].take().is_some();
        self.type_line(slot, confirmation)?;
        if had_power {
            self.power_on(1 - slot)
        } else {
            Ok(())
        }
    }

    fn handle_line(&mut self, (id, line): Line) -> Result<()> {
        let is_sender = |board: &Option<Board>| board.as_ref().is_some_and(|board| board.process.id() == id);
        let Some(slot) = self.boards.iter().position(is_sender) else {
            return Ok(());
        };
        let line = line.ok_or_else(|| Failure::new(format!("board {} has stopped", SLOTS[slot])))?;
        self.show(slot, &line);
        let Some(board) = &mut self.boards[slot] else {
            return Ok(());
        };
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["active", ..] | ["event", "leading", _] => board.is_active = true,
            ["not", "active"] | ["event", "stepped_down"] => board.is_active = false,
            ["default", key] => _ = board.settings.remove(key),
            ["setting", setting] => {
                let key = setting.split('=').next().unwrap_or_default();
                board.settings.insert(key.to_owned(), setting.to_owned());
            }
            ["boot", count] => {
                let count = *board
                    .boots
                    .insert(count.parse().during("reading the boot counter")?);
                ensure(self.boots.insert(count), || {
                    format!("two boots have the number {count}")
                })?;
            }
            ["type", "y", ..] => self.fence_for(slot, "y")?,
            ["fence", term, rid, ..] => self.fence_for(slot, &format!("done {term} {rid}"))?,
            // On a starved host a call may time out. The next boot repeats it.
            _ if line.contains("not acknowledged") || line.contains("timed out waiting for a leader") => {
                self.boards[slot] = None;
                self.power_on(slot)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Gives a command to the standby, or to the only board. Then waits until one board is active,
    /// and all have exactly these settings. Returns the active board.
    fn settle(&mut self, command: Option<&str>, settings: &[&str]) -> Result<usize> {
        let deadline = Instant::now() + TEST_TIMEOUT;
        let mut typed_at = None;
        loop {
            let boards: Vec<_> = (0..2)
                .filter_map(|slot| Some((slot, self.boards[slot].as_ref()?)))
                .collect();
            let active: Vec<_> = boards
                .iter()
                .filter(|(_, board)| board.is_active)
                .map(|&(slot, _)| slot)
                .collect();
            if let ([active], true) = (&active[..], boards.iter().all(|(_, board)| board.boots.is_some())) {
                if boards
                    .iter()
                    .all(|(_, board)| board.settings.values().eq(settings))
                {
                    return Ok(*active);
                }
                // A busy host can cause a failover, whose fence loses the command.
                let is_due = boards
                    .iter()
                    .all(|(_, board)| Some(board.process.id()) != typed_at);
                let standby = boards.iter().min_by_key(|(_, board)| board.is_active);
                if let (true, Some(command), Some(&(slot, board))) = (is_due, command, standby) {
                    typed_at = Some(board.process.id());
                    self.type_line(slot, command)?;
                }
            }
            let line = self
                .lines
                .1
                .recv_timeout(deadline.saturating_duration_since(Instant::now()));
            self.handle_line(line.during(format!(
                "waiting for one active board, and the settings {settings:?}"
            ))?)?;
        }
    }
}

/// Plays the script, and prints the consoles. `command` makes the board of slot `A` or `B`. It runs in
/// the empty `dir`, where the disk is `shared.img`, and its serial line `SLOT.in` and `SLOT.out`.
///
/// # Errors
/// If a board stops, or does not get the expected settings.
pub fn play(dir: &Path, command: &dyn Fn(&str) -> Command) -> Result<()> {
    let disk = File::create(dir.join("shared.img"));
    disk.and_then(|disk| disk.set_len(DISK_BYTES))
        .during("creating a blank disk")?;
    for (from, to) in [("A.out", "B.in"), ("B.out", "A.in")] {
        succeed(Command::new("mkfifo").arg(dir.join(from)))?;
        fs::hard_link(dir.join(from), dir.join(to)).during("creating a serial line")?;
    }
    let mut chassis = Chassis {
        dir,
        command,
        boards: [None, None],
        lines: channel(),
        boots: BTreeSet::new(),
        started: Instant::now(),
    };
    let fan = "cfg/fan=70";
    let password = "cfg/password=swordfish";

    println!("\nBoth boards boot from a blank disk, and the standby changes a setting");
    (0..2).try_for_each(|slot| chassis.power_on(slot))?;
    let active = chassis.settle(Some("set cfg/fan 70"), &[fan])?;

    println!(
        "\nThe active board {} loses its power, and the other one takes over",
        SLOTS[active]
    );
    chassis.boards[active] = None;
    chassis.settle(Some("set cfg/password swordfish"), &[fan, password])?;

    println!(
        "\nBoard {} boots again, and loads both settings from the new leader",
        SLOTS[active]
    );
    chassis.power_on(active)?;
    chassis.settle(None, &[fan, password])?;

    println!("\nThe standby requests a factory reset");
    let has_password = || -> Result<bool> {
        let disk = fs::read(dir.join("shared.img")).during("reading the disk")?;
        Ok(String::from_utf8_lossy(&disk).contains("swordfish"))
    };
    ensure(has_password()?, || {
        "the disk has never had the password".to_owned()
    })?;
    chassis.boots.clear();
    chassis.settle(Some("reset"), &[])?;
    chassis.settle(Some("set cfg/fan 70"), &[fan])?;
    ensure(!has_password()?, || {
        "the password has survived the factory reset".to_owned()
    })?;
    println!("\nThe setting has survived the failover, and the reset has erased the password from the disk.");
    Ok(())
}
