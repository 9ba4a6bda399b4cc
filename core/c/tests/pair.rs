//! The example `pair` is built with CMake and a cross gcc. Two Cortex-M4 boards boot it under QEMU,
//! and fail over. This test is their power switch.

mod common;

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use common::{
    SOURCE, assert_exports_only_the_interface, assert_only_the_mount_has_cryptography, cargo_folder,
    from_guide, has_programs, has_target, new_volume, succeed,
};

/// A failover takes about ten seconds. The rest is margin for a slow machine.
const TIMEOUT: Duration = Duration::from_secs(120);

const SLOTS: [&str; 2] = ["A", "B"];

struct Board(Child);

impl Drop for Board {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A line from the console of the board in this slot.
type Line = (usize, String);

struct Chassis {
    folder: tempfile::TempDir,
    firmware: PathBuf,
    boards: [Option<Board>; 2],
    lines: (Sender<Line>, Receiver<Line>),
    seen: Vec<Line>,
    /// The board that is active. It stays so until it steps down, or is switched off.
    active: Option<usize>,
    term: u64,
}

impl Chassis {
    fn new(firmware: PathBuf, clients: u32) -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("shared.img"), new_volume(clients)).unwrap();
        let cable = from_guide("sh", "mkfifo");
        let cable = cable.lines().find(|line| line.starts_with("mkfifo")).unwrap();
        succeed(Command::new("sh").args(["-c", cable]).current_dir(&folder));
        Self {
            folder,
            firmware,
            boards: [None, None],
            lines: channel(),
            seen: Vec::new(),
            active: None,
            term: 0,
        }
    }

    fn switch_on(&mut self, slot: usize) {
        let command = from_guide("sh", "qemu-system-arm").replace("\\\n", "");
        let command = command.replace("$SLOT", SLOTS[slot]);
        let mut words = command.split_whitespace().take_while(|&word| word != "-kernel");
        let mut qemu = Command::new(words.next().unwrap());
        qemu.args(words).arg("-kernel").arg(&self.firmware);
        qemu.current_dir(&self.folder).stdin(Stdio::piped());
        let mut child = qemu.stdout(Stdio::piped()).spawn().unwrap();
        let console = BufReader::new(child.stdout.take().unwrap());
        let lines = self.lines.0.clone();
        let mut console = console.lines().map_while(Result::ok);
        std::thread::spawn(move || console.try_for_each(|line| lines.send((slot, line))));
        self.boards[slot] = Some(Board(child));
    }

    fn board(&mut self, slot: usize) -> &mut Child {
        &mut self.boards[slot].as_mut().expect("the board is on").0
    }

    /// Serves as the power switch until `is_reached` holds. No two boards may be active meanwhile.
    fn run_until(&mut self, what: &str, is_reached: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !is_reached(self) {
            let next = (self.lines.1).recv_timeout(deadline.saturating_duration_since(Instant::now()));
            let (slot, line) = next.unwrap_or_else(|_| panic!("waited for {what}: {:#?}", self.seen));
            self.seen.push((slot, line.clone()));
            if self.boards[slot].is_none() {
                continue;
            }
            if let Some(term) = line.strip_prefix("active in term ") {
                let term = term.parse().unwrap();
                assert!(self.active.is_none() && term > self.term, "{:#?}", self.seen);
                (self.active, self.term) = (Some(slot), term);
            } else if line == "not active" {
                self.active.take_if(|active| *active == slot);
            } else if let Some(victim) = line.strip_prefix("type y when you have switched off ") {
                assert_eq!(victim, SLOTS[1 - slot]);
                self.boards[1 - slot] = None;
                self.active.take_if(|active| *active != slot);
                self.board(slot).stdin.as_mut().unwrap().write_all(b"y").unwrap();
            }
        }
    }
}

/// The board in the second slot says `standby` when it has found the leader.
fn fails_over(firmware: PathBuf, clients: u32, standby: &str) {
    let mut chassis = Chassis::new(firmware, clients);
    chassis.switch_on(0);
    chassis.run_until("the first leader", |chassis| chassis.active == Some(0));
    chassis.switch_on(1);
    // On a machine that stalls for seconds, the failover may come before the freeze.
    chassis.run_until("a standby", |chassis| {
        let is_standby = |(slot, line): &Line| *slot == 1 && line.starts_with(standby);
        chassis.seen.iter().any(is_standby) || chassis.boards[0].is_none()
    });
    if let Some(Board(leader)) = &chassis.boards[0] {
        succeed(Command::new("sh").args(["-c", &format!("kill -STOP {}", leader.id())]));
    }
    chassis.run_until("the fail-over", |chassis| chassis.active == Some(1));

    chassis.board(1).stdin.as_mut().unwrap().write_all(b"q").unwrap();
    chassis.run_until("a clean stop", |chassis| chassis.active.is_none());
    let status = ostrakon_harness::wait::find("the end of QEMU", || chassis.board(1).try_wait().unwrap());
    assert!(status.success(), "{status}: {:#?}", chassis.seen);
}

fn fails_over_on_fram(firmware: &Path) {
    let board = |slot: &str| -> Command {
        let mut qemu = Command::new("qemu-system-arm");
        qemu.args("-M mps2-an386 -nodefaults -display none -serial stdio -semihosting-config".split(' '));
        qemu.args([&format!("enable=on,arg={slot}"), "-kernel"])
            .arg(firmware);
        qemu
    };
    ostrakon_harness::settings::fram::play(tempfile::tempdir().unwrap().path(), &board).unwrap();
}

/// The most stack that one function of a program takes for itself. The swap guard's late check is left out,
/// because it saves a block there on purpose.
fn largest_frame_bytes(program: &Path) -> u32 {
    let code = succeed(Command::new("arm-none-eabi-objdump").arg("-d").arg(program));
    let frames = code
        .split("\n\n")
        .filter(|function| {
            function
                .lines()
                .next()
                .is_some_and(|name| !name.contains("volume_check_with_stack"))
        })
        .flat_map(str::lines)
        .filter(|line| line.contains("\tsub"))
        .filter_map(|line| {
            let (_, bytes) = line.split_once("sp, sp, #")?;
            bytes.split_whitespace().next()?.parse().ok()
        });
    frames.max().unwrap_or(0)
}

#[test]
#[ignore = "needs an idle machine"]
fn pair_in_c_fails_over_on_a_cortex_m4() {
    let test = "the pair of controllers in C";
    let programs = ["cmake", "make", "arm-none-eabi-gcc", "qemu-system-arm"];
    if !has_programs(test, &programs, "cmake make gcc-arm-none-eabi qemu-system-arm")
        || !has_target(test, "thumbv7em-none-eabi")
    {
        return;
    }
    let source = Path::new(SOURCE).join("examples/pair");
    let folder = tempfile::tempdir().unwrap();
    let build = folder.path();
    let mut configure = Command::new("cmake");
    configure.arg("-S").arg(&source).arg("-B").arg(build);
    succeed(configure.args(["-DCMAKE_TOOLCHAIN_FILE=cortex-m4.cmake", &cargo_folder()]));
    succeed(Command::new("cmake").arg("--build").arg(build));
    assert_exports_only_the_interface(&build.join("ostrakon/libostrakon_c.a"));

    let [electors, voters] = ["electors.elf", "voters.elf"].map(|name| build.join(name));
    let symbols = |program: &Path| succeed(Command::new("arm-none-eabi-nm").arg(program));
    assert_only_the_mount_has_cryptography(&symbols(&voters), &symbols(&electors));
    assert!(
        (1024..4096).contains(&largest_frame_bytes(&voters)),
        "a mount must be built in place"
    );
    std::thread::scope(|scope| {
        scope.spawn(|| fails_over(electors, 0, "standby in term "));
        scope.spawn(|| fails_over(voters, 8, "event: connected"));
        scope.spawn(|| fails_over_on_fram(&build.join("fram.elf")));
    });
}

#[test]
#[ignore = "needs an idle machine"]
fn pair_example_has_fewer_than_100_lines() {
    assert!(include_str!("../examples/pair/pair.c").lines().count() < 100);
}
