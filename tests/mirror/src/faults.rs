//! Transient faults. Any number of them may overlap.

use ostrakon_mirror::Device;

use crate::disk::Path;
use crate::process::Input;
use crate::world::{Happening, MS, SECOND, World, note};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    Crash {
        host: usize,
        loses_power: bool,
    },
    /// The same, in the middle of what the mirror does next.
    CrashSoon {
        host: usize,
        loses_power: bool,
    },
    Freeze(usize),
    /// The two hosts are partitioned from each other.
    Part,
    /// A host loses its network, and knows that.
    CutOff(usize),
    Reset,
    Path(usize, Device, Path),
    /// Every host loses the witness.
    Witness(Path),
    /// A host opens the witness again.
    Reopen(usize),
    /// A resync read returns wrong bytes.
    Garble(usize),
    Move,
}

impl World {
    pub(crate) fn draw_path(&mut self) -> Path {
        let slow = Path::Slow(self.dice.scattered(100 * MS, 1_500 * MS));
        self.dice.pick(&[Path::Fails, Path::Hangs, slow]).unwrap_or(slow)
    }

    pub(crate) fn draw_fault(&mut self) -> Fault {
        let (host, loses_power) = (self.dice.below(2) as usize, self.dice.one_in(2));
        match self.dice.below(21) {
            0..=1 => Fault::Crash { host, loses_power },
            2..=5 => Fault::CrashSoon { host, loses_power },
            6..=8 => Fault::Freeze(host),
            9..=10 => Fault::Part,
            11 => Fault::CutOff(host),
            12 => Fault::Reset,
            13 => Fault::Path(host, Device::Copy, self.draw_path()),
            14 => Fault::Path(host, Device::Witness, self.draw_path()),
            15 => Fault::Witness(self.draw_path()),
            16 => Fault::Reopen(host),
            17 => Fault::Garble(host),
            18 => Fault::Path(host, Device::Undo, self.draw_path()),
            _ => Fault::Move,
        }
    }

    /// Injects a fault, and schedules its end.
    pub(crate) fn strike(&mut self, fault: Fault) {
        self.begin(fault);
        let time = self.dice.scattered(20 * MS, 4 * SECOND);
        self.mends += 1;
        self.after(time, Happening::Mend(fault));
    }

    pub(crate) fn begin(&mut self, fault: Fault) {
        note!(self, "FAULT {fault:?}");
        self.tally.faults += 1;
        match fault {
            Fault::Crash { host, loses_power } => {
                self.note_histories();
                self.hosts[host].has_power &= !loses_power;
                self.kill(host);
                if loses_power {
                    self.cut_flights(|flight| flight.host == host && flight.device != Device::Witness);
                    self.hosts[host].undo.lose_cache(&mut self.dice);
                    self.hosts[host].copy.lose_cache(&mut self.dice);
                }
            }
            Fault::CrashSoon { host, loses_power } => {
                self.hosts[host].fuse = Some((self.dice.scattered(1, 150), loses_power));
                // Elections and resyncs have the most critical steps.
                let next = self
                    .dice
                    .pick(&[Fault::Move, Fault::Reset])
                    .filter(|_| !self.dice.one_in(3));
                next.inspect(|&next| self.begin(next));
            }
            Fault::Freeze(host) => self.hosts[host].is_frozen = self.hosts[host].process.is_some(),
            Fault::Part => self.is_parted = true,
            Fault::CutOff(host) => self.hosts[host].is_cut_off = true,
            Fault::Reset => self.reset_connections(),
            Fault::Path(host, device, path) => self.set_path(host, device, path),
            Fault::Witness(path) => {
                (0..self.hosts.len()).for_each(|host| self.set_path(host, Device::Witness, path))
            }
            Fault::Reopen(host) => self.tell(host, Input::Vanished(Device::Witness)),
            Fault::Garble(host) => self.hosts[host].garbles = true,
            Fault::Move => (0..2).for_each(|host| self.tell(host, Input::Resign)),
        }
    }

    pub(crate) fn mend(&mut self, fault: Fault) {
        note!(self, "the end of {fault:?}");
        match fault {
            Fault::Crash { host, .. } => self.after(0, Happening::Start(host)),
            Fault::CrashSoon { host, .. } => self.hosts[host].fuse = None,
            Fault::Freeze(host) => {
                self.hosts[host].is_frozen = false;
                self.turn(host);
            }
            Fault::Part => self.is_parted = false,
            Fault::CutOff(host) => self.hosts[host].is_cut_off = false,
            Fault::Path(host, device, _) => self.set_path(host, device, Path::Works),
            Fault::Witness(_) => {
                (0..self.hosts.len()).for_each(|host| self.set_path(host, Device::Witness, Path::Works))
            }
            Fault::Reopen(host) => self.tell(host, Input::Opened(Device::Witness)),
            Fault::Garble(host) => self.hosts[host].garbles = false,
            Fault::Reset | Fault::Move => {}
        }
        self.resume_net();
    }

    pub(crate) fn tell(&mut self, host: usize, input: Input) {
        self.after(0, Happening::Input(host, self.hosts[host].life, input));
    }

    fn set_path(&mut self, host: usize, device: Device, path: Path) {
        self.hosts[host].paths[device as usize] = path;
        self.release_hung(host);
    }
}
