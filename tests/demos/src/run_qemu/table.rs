//! The live table, and keys that kill, freeze, thaw and power-cycle machines.

use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::NodeId;
use ostrakon_harness::cluster::event::Record;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::processes::output;

use super::guest::Qemu;
use crate::describe;
use crate::scenario::{Fault, Machine, Scenario};

/// Keys that choose a host, in the order of the hosts. The arrows reach all hosts.
const CHOICES: &str = "123456789";

const KEYS: &str = "↑↓ choose  k pull the plug  p power-cycle  f freeze  t thaw  u leave  q quit";

/// Longest wait until all hosts have left. The others are then switched off.
const LEAVE_MAX: Duration = Duration::from_secs(20);

/// What the user sees and has chosen.
struct Table<'a> {
    scenario: &'a mut Scenario,
    chosen: usize,
    frozen: Vec<bool>,
    /// The response to the last key.
    message: String,
}

/// Switches all hosts on, and obeys keys until the user quits. Then all hosts leave.
pub(super) fn play(scenario: &mut Scenario) -> Result<()> {
    let terminal = Terminal::take()?;
    let mut table = Table {
        chosen: 0,
        frozen: vec![false; scenario.hosts.len()],
        message: String::new(),
        scenario,
    };
    for host in 0..table.scenario.hosts.len() {
        table.scenario.power_on(host)?;
    }
    let mut keys = Keys::default();
    loop {
        let (rows, columns) = size();
        show(&table.lines(rows), columns)?;
        let mut byte = [0];
        // Waits for a fifth of a second.
        let count = std::io::stdin().read(&mut byte).during("reading a key")?;
        match byte[..count].first().and_then(|&byte| keys.next(byte)) {
            Some(Key::Char('q' | '\x03')) => break,
            Some(key) => table.press(key),
            None => {}
        }
    }
    table.message = "All hosts leave.".to_owned();
    table.leave()?;
    drop(terminal);
    println!("All hosts are off.");
    Ok(())
}

impl Table<'_> {
    fn node(&self, host: usize) -> Option<NodeId> {
        let node = self.scenario.hosts[host].node;
        node.filter(|&node| self.scenario.cluster.get(node).is_running())
    }

    fn press(&mut self, key: Key) {
        let last = self.scenario.hosts.len() - 1;
        match key {
            Key::Up => self.chosen = self.chosen.saturating_sub(1),
            Key::Down => self.chosen = last.min(self.chosen + 1),
            Key::Char(key) => match CHOICES.find(key) {
                Some(choice) => self.chosen = last.min(choice),
                None => {
                    let done = self.apply_key(self.chosen, key);
                    let name = &self.scenario.hosts[self.chosen].name;
                    self.message = match done {
                        Ok(what) => format!("{name} {what}"),
                        Err(failure) => failure.to_string(),
                    };
                }
            },
        }
    }

    /// Does what a key says to a host. Returns what has happened to it.
    fn apply_key(&mut self, host: usize, key: char) -> Result<&'static str> {
        let Some(node) = self.node(host) else {
            if key != 'p' {
                return Ok("is off. Press p to switch it on");
            }
            self.frozen[host] = false;
            return self.scenario.power_on(host).map(|_| "is switched on");
        };
        Ok(match key {
            'k' | 'p' => {
                self.scenario.cluster.kill(node)?;
                self.frozen[host] = false;
                if key == 'p' {
                    self.scenario.power_on(host)?;
                    "is power-cycled"
                } else {
                    "has lost power. Press p to switch it on"
                }
            }
            // Without the clock, a machine does not notice the pause.
            'f' | 's' => {
                let fault = if key == 'f' { Fault::Pause } else { Fault::Freeze };
                self.scenario.inject(host, fault)?;
                self.frozen[host] = true;
                "is frozen. Press t to thaw it"
            }
            't' => {
                self.scenario.cluster.get_mut(node).thaw()?;
                if self.scenario.hosts[host].machine != Machine::Linux {
                    Qemu::monitor(&self.scenario.cluster, node, "cont")?;
                }
                self.frozen[host] = false;
                "resumes"
            }
            'u' => {
                self.scenario.unmount(host)?;
                "is asked to shut down"
            }
            _ => "is selected. The keys are listed above",
        })
    }

    /// Thaws all hosts and tells them to leave. Switches those off that do not.
    fn leave(&mut self) -> Result<()> {
        for host in 0..self.scenario.hosts.len() {
            // A host can be fenced at this moment.
            let _ = self.apply_key(host, 't').and_then(|_| self.apply_key(host, 'u'));
        }
        let deadline = Instant::now() + LEAVE_MAX;
        let there = |table: &Self| (0..table.frozen.len()).find_map(|host| table.node(host));
        while let Some(node) = there(self) {
            if Instant::now() > deadline {
                self.scenario.cluster.kill(node)?;
            }
            let (rows, columns) = size();
            show(&self.lines(rows), columns)?;
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// The table, the keys, and as many of the last events as fit.
    fn lines(&self, rows: usize) -> Vec<String> {
        let records = self.scenario.cluster.log().since(Mark::START);
        let mut lines = vec![format!(
            "     {:6} {:14} {:>4}   {}",
            "host", "is", "term", "its leader"
        )];
        for (number, host) in self.scenario.hosts.iter().enumerate() {
            let cursor = if number == self.chosen { '>' } else { ' ' };
            let choice = CHOICES.chars().nth(number).unwrap_or(' ');
            let [is, term, server] = self.state(number, &records);
            lines.push(format!(
                "{cursor} {choice}  {:6} {is:14} {term:>4}   {server}",
                host.name
            ));
        }
        lines.extend([
            String::new(),
            KEYS.to_owned(),
            self.message.clone(),
            String::new(),
        ]);
        let reported = records
            .iter()
            .rev()
            .filter_map(|record| self.scenario.format_event(record));
        let mut reported: Vec<String> = reported.take(rows.saturating_sub(lines.len())).collect();
        reported.reverse();
        lines.extend(reported);
        lines.truncate(rows);
        lines
    }

    /// A host's role, its term, and the name of its leader.
    fn state(&self, number: usize, records: &[Record]) -> [String; 3] {
        let host = &self.scenario.hosts[number];
        let mut printed: Vec<&Record> = records
            .iter()
            .filter(|record| Some(record.node) == host.node)
            .collect();
        // A machine that has reset itself begins again.
        let begin = printed
            .iter()
            .rposition(|record| record.event.text("event") == Some("started"));
        printed.drain(..begin.unwrap_or_default());
        let role = describe::role(&printed, host.addr.is_some());
        if self.node(number).is_none() {
            let is = if role == "has left" { role } else { "off" };
            return [is.to_owned(), String::new(), String::new()];
        }
        let is = if self.frozen[number] { "frozen" } else { role };
        let term = printed.iter().rev().find_map(|record| record.event.term);
        let server = match role {
            "voter" | "client" | "serves" | "follows" => printed
                .iter()
                .rev()
                .find_map(|record| record.event.text("server_rid")),
            _ => None,
        };
        let server = server.and_then(|rid| self.scenario.cluster.by_rid(rid));
        [
            is.to_owned(),
            term.map_or(String::new(), |term| term.to_string()),
            server
                .map_or("", |node| describe::host(&self.scenario.cluster, node))
                .to_owned(),
        ]
    }
}

/// A key that was pressed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Key {
    Char(char),
    Up,
    Down,
}

/// Finds the keys in the bytes of a terminal. Arrows are ESC `[` A or ESC `O` A, by the terminal's
/// mode. A slow connection may deliver these bytes with any pause between them.
#[derive(Default)]
struct Keys {
    /// Whether an escape sequence has begun, and its second byte has come.
    sequence: Option<bool>,
}

impl Keys {
    /// Takes the next byte. Returns a key if the byte completes one.
    fn next(&mut self, byte: u8) -> Option<Key> {
        match (self.sequence.take(), byte) {
            (_, 0x1b) => self.sequence = Some(false),
            (Some(false), b'[' | b'O') => self.sequence = Some(true),
            (Some(true), b'A') => return Some(Key::Up),
            (Some(true), b'B') => return Some(Key::Down),
            // Numbers of other keys come before the last byte.
            (Some(true), b'0'..=b'9' | b';') => self.sequence = Some(true),
            (Some(true), b'@'..=b'~') => {}
            (_, byte) => return Some(Key::Char(char::from(byte))),
        }
        None
    }
}

/// A terminal that returns single keys. Its settings are restored when this value is dropped.
struct Terminal(String);

impl Terminal {
    fn take() -> Result<Self> {
        let terminal = Self(stty(&["-g"])?);
        stty(&["-icanon", "-echo", "-isig", "min", "0", "time", "2"])?;
        // Uses the alternate screen, so that the old content comes back at the end.
        print!("\x1b[?1049h\x1b[?25l");
        Ok(terminal)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        println!("\x1b[?25h\x1b[?1049l");
        // If this fails, the terminal only looks worse, and nobody can be told.
        let _ = stty(&[&self.0]);
    }
}

/// Shows these lines, each cut to the width of the terminal.
fn show(lines: &[String], columns: usize) -> Result<()> {
    let mut screen = String::from("\x1b[H");
    for line in lines {
        screen.extend(line.chars().take(columns));
        screen += "\x1b[K\r\n";
    }
    print!("{screen}\x1b[J");
    std::io::stdout().flush().during("writing to the terminal")
}

/// Rows for lines, and columns. Some terminals do not tell their size.
fn size() -> (usize, usize) {
    let text = stty(&["size"]).unwrap_or_default();
    let size = text
        .split_once(' ')
        .and_then(|(rows, columns)| Some((rows.parse().ok()?, columns.parse().ok()?)));
    let (rows, columns) = size
        .filter(|&(rows, columns)| rows > 0 && columns > 0)
        .unwrap_or((24, 80));
    // The last line stays empty. Otherwise the screen would scroll.
    (rows - 1, columns - 1)
}

/// Runs `stty`, which is available wherever there is a terminal.
fn stty(arguments: &[&str]) -> Result<String> {
    output(Command::new("stty").args(arguments).stdin(Stdio::inherit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_help_fits_80_columns() {
        assert!(KEYS.chars().count() < 80, "{KEYS}");
    }

    #[test]
    fn parses_arrow_keys_in_both_terminal_modes() {
        let mut keys = Keys::default();
        // Page Up and ESC alone mean nothing, and do not swallow the next key.
        let bytes = b"k\x1b[A\x1bOB\x1b[1;5B\x1b[5~2\x1bq\x1b[\x03";
        let found: Vec<Key> = bytes.iter().filter_map(|&byte| keys.next(byte)).collect();
        let [k, two, q, ctrl_c] = ['k', '2', 'q', '\x03'].map(Key::Char);
        assert_eq!(found, [k, Key::Up, Key::Down, Key::Down, two, q, ctrl_c]);
    }
}
