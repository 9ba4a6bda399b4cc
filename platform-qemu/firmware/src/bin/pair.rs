//! One controller of a pair that shares a disk and has no network. The controllers elect their
//! leader through the disk, and fence each other with a power switch on the serial line.
//!
//! This file is the whole port: core's trait `ElectorPlatform` on the devices of the library.
//! `cargo xtask run-qemu --pair` boots two of these controllers.

#![no_std]
#![no_main]
#![warn(missing_docs, unreachable_pub, rust_2018_idioms)]
#![warn(clippy::undocumented_unsafe_blocks, clippy::missing_safety_doc)]

use ostrakon_core::platform::checksum;
use ostrakon_core::platform::time::earliest;
use ostrakon_core::{
    Ballot, Config, DiskRequest, Duration, Elector, ElectorPlatform, Event, FenceOutcome, FenceParam,
    FenceRequest, Instant, Leadership, Remains, Rid,
};
use ostrakon_devices::{Exit, TakeOnce, fill_random};
use ostrakon_firmware::board::{self, now};
use ostrakon_firmware::disk::Disk;
use ostrakon_firmware::line::{Line, Order};

/// A fence has failed if the power switch does not answer for this long.
const FENCE_TIME_MAX: Duration = Duration::from_secs(10);

static ELECTOR: TakeOnce<Elector> = TakeOnce::new();

/// The devices of this controller, and what it has reported on the line.
struct Controller {
    disk: Disk,
    line: Line,
    /// The name of this controller. The other one finds it in its fence requests.
    plug: FenceParam,
    leads: bool,
    follows: Option<Ballot>,
    /// The last leader whose heartbeat this boot has heard.
    heard: Option<Rid>,
}

#[riscv_rt::entry]
fn main(_hart: usize, device_tree: usize) -> ! {
    // SAFETY: QEMU passes the address of its device tree on, which lies above this program and is
    // never written.
    match unsafe { board::command_line(device_tree) }.and_then(start) {
        Ok((elector, mut controller)) => board::end_as(elector.run(&mut controller)),
        Err(exit) => board::end(exit),
    }
}

/// Takes the devices, and creates the elector.
fn start(words: &str) -> Result<(&'static mut Elector, Controller), Exit> {
    let devices = board::find_devices();
    let mut random = [[0; 8]; 2];
    if !devices
        .rng
        .is_some_and(|rng| fill_random(rng, random.as_flattened_mut()))
    {
        return Err(Exit::NoDevice);
    }
    let [rid, seed] = random.map(u64::from_le_bytes);
    // A random number is 0 once in 2^64 times, and 0 is not a rid.
    let rid = Rid::new(rid).ok_or(Exit::NoDevice)?;
    let (name, plug, config) = settings(words, rid).ok_or(Exit::CommandLine)?;
    let disk = devices
        .disk
        .and_then(|slot| Disk::start(slot, config.write_time_max));
    let mut controller = Controller {
        disk: disk.ok_or(Exit::NoDevice)?,
        line: Line::start(FENCE_TIME_MAX),
        plug,
        leads: false,
        follows: None,
        heard: None,
    };
    controller.line.say(format_args!("hello {rid} {name}"));
    Ok((ELECTOR.fill(|| Elector::new(now(), config, seed)), controller))
}

/// Reads the command line. Returns this controller's name, the name as a fence parameter, and the
/// configuration. Each controller must have a name of its own.
fn settings(words: &str, rid: Rid) -> Option<(&str, FenceParam, Config)> {
    let name = words.split(' ').find_map(|word| word.strip_prefix("name="))?;
    let mut plug = FenceParam::default();
    plug.0.get_mut(..name.len())?.copy_from_slice(name.as_bytes());
    let mut config = Config {
        // Memory is short: one buffer for one block, and the small checksum table.
        transfer_blocks: 1,
        checksum: checksum::compact,
        ..Config::elector(rid, plug)
    };
    for word in words.split_ascii_whitespace() {
        match word.split_once('=')? {
            ("name", again) if !name.is_empty() && again == name => {}
            ("silence-ms", ms) => config.silence_max = Duration::from_millis(ms.parse().ok()?),
            ("io-timeout-ms", ms) => config.write_time_max = Duration::from_millis(ms.parse().ok()?),
            _ => return None,
        }
    }
    config.check().is_ok().then_some((name, plug, config))
}

impl Controller {
    /// Reports whose heartbeat this controller hears, if that has changed.
    fn report_leader(&mut self, leader: Option<Ballot>) {
        self.heard = leader.map(|leader| leader.rid).or(self.heard);
        if core::mem::replace(&mut self.follows, leader) == leader {
            return;
        }
        match leader {
            Some(Ballot { term, rid }) => self.line.say(format_args!("event following {term} {rid}")),
            None => self.line.say(format_args!("event no_heartbeat")),
        }
    }
}

impl ElectorPlatform for Controller {
    fn now(&self) -> Instant {
        now()
    }

    fn wait(&mut self, elector: &mut Elector, deadline: Option<Instant>) {
        self.report_leader(elector.follows());
        board::sleep_until(earliest(&[
            deadline,
            self.disk.next_deadline(),
            self.line.next_deadline(),
        ]));
        self.disk.acknowledge();
        while let Some(order) = self.line.next_order() {
            match order {
                Order::Fenced(victim, outcome) => elector.handle_fence(now(), victim, outcome),
                Order::Unmount => elector.unmount(now()),
                Order::Force => elector.force(),
            }
        }
        self.disk
            .turn(|id, outcome| elector.handle_disk(now(), id, outcome));
        if self.disk.is_lost(now()) {
            board::end(Exit::DiskLost);
        }
    }

    /// An appliance starts and stops its work here. This example only reports both moments.
    /// Return `None` for as long as work or a cached write is left.
    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        match leadership {
            Leadership::Lead { ballot, .. } if !self.leads => {
                self.leads = true;
                self.line.say(format_args!("event leading {}", ballot.term));
            }
            Leadership::StepDown { .. } if self.leads => {
                self.leads = false;
                self.line.say(format_args!("event stepped_down"));
            }
            _ => {}
        }
        Some(Remains::Nothing)
    }

    /// QEMU's serial port never waits. A real one needs a queue, or the heartbeat comes late.
    fn tell(&mut self, event: Event) {
        self.line.tell(&event);
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        if request.victim.fence_param == self.plug {
            // The victim is an earlier boot of this controller, whose last write may still land.
            // But if this boot has heard its heartbeat, both controllers have the same name.
            let is_twin = self.heard == Some(request.victim.ballot.rid);
            return Some(if is_twin {
                FenceOutcome::Failed
            } else {
                FenceOutcome::Done
            });
        }
        let asked = self.line.ask_for_fence(request);
        (!asked).then_some(FenceOutcome::Failed)
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.disk.buffer()
    }

    fn disk(&mut self, request: DiskRequest) {
        self.disk.submit(request);
    }
}
