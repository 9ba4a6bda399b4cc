//! Simulated hardware for both examples: a file is the disk, a process is the board, and `kill` fences.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::mpsc::{Receiver, Sender, channel};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::platform::checksum;
use ostrakon_core::{
    DiskError, Duration, Event, FenceOutcome, FenceParam, FenceRequest, Geometry, Instant, Leadership,
    NewVolume, Remains, SuperBlock, VolumeId, VolumeKey,
};
use ostrakon_kit::{BlockingDisk, Board, Clock, Disk, Driver, Kit, Order};

pub(crate) type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

/// Blocks of the shared file.
const DISK_BLOCKS: u64 = 1024;
/// With this many blocks, one request reads the whole quorum region.
const TRANSFER_BLOCKS: usize = 64;

/// Builds the kit for one controller.
pub(crate) fn kit<N>(path: &str, network: N) -> Result<Kit<impl Clock, impl Disk, impl Board, N>> {
    let started = std::time::Instant::now();
    // This clock stops during suspend. A real port must use CLOCK_BOOTTIME.
    let clock = move || Instant(started.elapsed().as_micros() as u64);
    let file = SharedFile(OpenOptions::new().read(true).write(true).open(path)?);
    let disk = BlockingDisk::new(file, vec![0; TRANSFER_BLOCKS * BLOCK_BYTES].leak())?;
    let (reporter, commands) = channel();
    let console = reporter.clone();
    let lines = || io::stdin().lines().map_while(Result::ok);
    std::thread::spawn(move || {
        lines()
            .any(|line| line == "leave")
            .then(|| console.send(Order::Unmount))
    });
    let board = Process {
        param: own_fence_param()?,
        commands,
        reporter,
        pending: None,
        active: false,
    };
    Ok(Kit::new(clock, disk, board, network))
}

/// Formats a new file as a volume with a quorum of one vote.
pub(crate) fn format(path: &str, clients: u32) -> Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).open(path)?;
    file.set_len(DISK_BLOCKS * BLOCK_BYTES as u64)?;
    let geometry = Geometry::plan(DISK_BLOCKS, clients).expect("the file is large enough");
    let volume = VolumeId(random()?);
    let key = VolumeKey(random()?);
    let state = SuperBlock::of_new_volume(volume, key, 1, geometry);
    NewVolume { state }.lay_out(checksum::portable, &mut [0; BLOCK_BYTES], |at, block| {
        file.write_all_at(block, at.0 * BLOCK_BYTES as u64)?;
        Ok(file.sync_data()?)
    })
}

/// A real driver must bypass all caches (O_DIRECT), and must return within `limit`. Here both
/// processes share one cache.
struct SharedFile(File);

impl Driver for SharedFile {
    fn sector_bytes(&self) -> u32 {
        BLOCK_BYTES as u32
    }

    fn sectors(&self) -> u64 {
        self.0
            .metadata()
            .map_or(0, |file| file.len() / BLOCK_BYTES as u64)
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], _limit: Duration) -> Result<(), DiskError> {
        let at = sector * BLOCK_BYTES as u64;
        self.0.read_exact_at(bytes, at).or(Err(DiskError::Failed))
    }

    fn write(&mut self, sector: u64, bytes: &[u8], _limit: Duration) -> Result<(), DiskError> {
        let at = sector * BLOCK_BYTES as u64;
        self.0.write_all_at(bytes, at).or(Err(DiskError::Failed))
    }

    fn flush(&mut self, _limit: Duration) -> Result<(), DiskError> {
        self.0.sync_data().or(Err(DiskError::Failed))
    }
}

/// The board. Its console and fence threads send commands for the kit through one channel.
struct Process {
    param: FenceParam,
    commands: Receiver<Order>,
    reporter: Sender<Order>,
    /// The command that ended the last sleep, until the kit fetches it.
    pending: Option<Order>,
    active: bool,
}

impl Board for Process {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        File::open("/dev/urandom")
            .and_then(|mut source| source.read_exact(bytes))
            .is_ok()
    }

    fn fence_param(&self) -> FenceParam {
        self.param
    }

    fn fence(&mut self, _now: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        let victim = request.victim;
        let reporter = self.reporter.clone();
        std::thread::spawn(move || reporter.send(Order::Fenced(victim.ballot, kill(victim.fence_param))));
        None
    }

    /// An appliance starts and stops its service here. This example only prints its state.
    fn follow(&mut self, _now: Instant, leadership: Leadership) -> Option<Remains> {
        let active = matches!(leadership, Leadership::Lead { .. });
        if active != std::mem::replace(&mut self.active, active) {
            println!("{}", if active { "ACTIVE" } else { "STANDBY" });
        }
        Some(Remains::Nothing)
    }

    fn sleep(&mut self, time_max: Duration) {
        self.pending = self
            .commands
            .recv_timeout(std::time::Duration::from_micros(time_max.0))
            .ok();
    }

    fn next_order(&mut self, _now: Instant) -> Option<Order> {
        self.pending.take().or_else(|| self.commands.try_recv().ok())
    }

    fn tell(&mut self, event: &Event) {
        println!("{event:?}");
    }
}

/// This process's fence parameter: its pid and start time.
fn own_fence_param() -> io::Result<FenceParam> {
    let pid = std::process::id().to_string();
    let text = format!("{pid}.{}", start_time(&pid).ok_or(io::ErrorKind::NotFound)?);
    let mut param = FenceParam::default();
    param.0[..text.len()].copy_from_slice(text.as_bytes());
    Ok(param)
}

/// Kills the process that published this parameter, and waits until it is gone.
pub(crate) fn kill(param: FenceParam) -> FenceOutcome {
    let text = String::from_utf8_lossy(&param.0);
    let Some((pid, started)) = text.trim_end_matches('\0').split_once('.') else {
        // The victim published no usable fence parameter.
        return FenceOutcome::Failed;
    };
    while start_time(pid).is_some_and(|found| found == started) {
        let _ = Command::new("kill").args(["-9", pid]).status();
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    FenceOutcome::Drained
}

/// A live process's start time, which guards against pid reuse.
fn start_time(pid: &str) -> Option<String> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split(' ');
    if matches!(fields.next()?, "Z" | "X") {
        return None;
    }
    fields.nth(18).map(str::to_owned)
}

fn random<const BYTES: usize>() -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}
