//! Transient faults. Any number of them may overlap.

use ostrakon_mirror::Device;

use crate::disk::PathState;
use crate::process::Input;
use crate::world::{MS, SECOND, SimEvent, World, trace};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    Crash {
        host: usize,
        loses_power: bool,
    },
    /// A crash after a random number of further mirror outputs.
    CrashSoon {
        host: usize,
        loses_power: bool,
    },
    Freeze(usize),
    /// The two hosts are partitioned from each other.
    Partition,
    /// A host loses its network, and knows that.
    NetworkDown(usize),
    ResetConnections,
    Path(usize, Device, PathState),
    /// Every host loses the witness.
    Witness(PathState),
    /// A host opens the witness again.
    ReopenWitness(usize),
    /// A resync read returns corrupt data.
    CorruptRead(usize),
    /// The leader resigns.
    Switchover,
}

impl World {
    pub(crate) fn draw_path(&mut self) -> PathState {
        let slow = PathState::Slow(self.dice.scattered(100 * MS, 1_500 * MS));
        self.dice
            .pick(&[PathState::Fails, PathState::Hangs, slow])
            .unwrap_or(slow)
    }

    pub(crate) fn draw_fault(&mut self) -> Fault {
        let host = self.dice.below(2) as usize;
        let loses_power = self.dice.one_in(2);
        match self.dice.below(21) {
            0..=1 => Fault::Crash { host, loses_power },
            2..=5 => Fault::CrashSoon { host, loses_power },
            6..=8 => Fault::Freeze(host),
            9..=10 => Fault::Partition,
            11 => Fault::NetworkDown(host),
            12 => Fault::ResetConnections,
            13 => Fault::Path(host, Device::Copy, self.draw_path()),
            14 => Fault::Path(host, Device::Witness, self.draw_path()),
            15 => Fault::Witness(self.draw_path()),
            16 => Fault::ReopenWitness(host),
            17 => Fault::CorruptRead(host),
            18 => Fault::Path(host, Device::Undo, self.draw_path()),
            _ => Fault::Switchover,
        }
    }

    /// Injects a fault, and schedules its end.
    pub(crate) fn inject_transient(&mut self, fault: Fault) {
        self.inject(fault);
        let time = self.dice.scattered(20 * MS, 4 * SECOND);
        self.transient_faults += 1;
        self.schedule(time, SimEvent::ClearFault(fault));
    }

    pub(crate) fn inject(&mut self, fault: Fault) {
        trace!(self, "FAULT {fault:?}");
        self.stats.faults += 1;
        match fault {
            Fault::Crash { host, loses_power } => {
                self.note_histories();
                self.clients.note_crash(host);
                self.hosts[host].has_power &= !loses_power;
                self.kill(host);
                if loses_power {
                    self.abort_io(|io| io.host == host && io.device != Device::Witness);
                    self.hosts[host].undo.lose_cache(&mut self.dice);
                    self.hosts[host].replica.lose_cache(&mut self.dice);
                }
            }
            Fault::CrashSoon { host, loses_power } => {
                self.hosts[host].crash_countdown = Some((self.dice.scattered(1, 150), loses_power));
                // Elections and resyncs have the most critical steps.
                if let Some(next) = self.dice.pick(&[Fault::Switchover, Fault::ResetConnections])
                    && !self.dice.one_in(3)
                {
                    self.inject(next);
                }
            }
            Fault::Freeze(host) => self.hosts[host].is_frozen = self.hosts[host].process.is_some(),
            Fault::Partition => self.is_partitioned = true,
            Fault::NetworkDown(host) => self.hosts[host].is_network_down = true,
            Fault::ResetConnections => self.reset_connections(),
            Fault::Path(host, device, path) => self.set_path(host, device, path),
            Fault::Witness(path) => {
                for host in 0..self.hosts.len() {
                    self.set_path(host, Device::Witness, path);
                }
            }
            Fault::ReopenWitness(host) => self.queue_input(host, Input::Vanished(Device::Witness)),
            Fault::CorruptRead(host) => self.hosts[host].corrupts_next_read = true,
            Fault::Switchover => {
                for host in 0..2 {
                    self.queue_input(host, Input::Resign);
                }
            }
        }
    }

    pub(crate) fn clear_fault(&mut self, fault: Fault) {
        trace!(self, "CLEARED {fault:?}");
        match fault {
            Fault::Crash { host, .. } => self.schedule(0, SimEvent::Start(host)),
            Fault::CrashSoon { host, .. } => self.hosts[host].crash_countdown = None,
            Fault::Freeze(host) => {
                self.hosts[host].is_frozen = false;
                self.poll(host);
            }
            Fault::Partition => self.is_partitioned = false,
            Fault::NetworkDown(host) => self.hosts[host].is_network_down = false,
            Fault::Path(host, device, _) => self.set_path(host, device, PathState::Healthy),
            Fault::Witness(_) => {
                for host in 0..self.hosts.len() {
                    self.set_path(host, Device::Witness, PathState::Healthy);
                }
            }
            Fault::ReopenWitness(host) => self.queue_input(host, Input::Opened(Device::Witness)),
            Fault::CorruptRead(host) => self.hosts[host].corrupts_next_read = false,
            Fault::ResetConnections | Fault::Switchover => {}
        }
        self.resume_net();
    }

    pub(crate) fn queue_input(&mut self, host: usize, input: Input) {
        self.schedule(0, SimEvent::Input(host, self.hosts[host].incarnation, input));
    }

    fn set_path(&mut self, host: usize, device: Device, path: PathState) {
        self.hosts[host].paths[device as usize] = path;
        self.release_hung(host);
    }
}
