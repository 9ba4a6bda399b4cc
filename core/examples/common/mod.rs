//! What both examples use: a file as the disk, and `kill` as the fence.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::process::Command;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::platform::checksum;
use ostrakon_core::{
    DiskError, DiskOutcome, DiskRequest, FenceOutcome, FenceParam, Geometry, Instant, NewVolume, Rid,
    SuperBlock, VolumeId, VolumeKey,
};

/// Blocks of the shared file.
const DISK_BLOCKS: u64 = 1024;

/// Lays a volume out on a new file. One vote elects a leader.
pub(crate) fn format(path: &str, clients: u32) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).open(path)?;
    file.set_len(DISK_BLOCKS * BLOCK_BYTES as u64)?;
    let geometry = Geometry::plan(DISK_BLOCKS, clients).expect("the file is large enough");
    let (volume, key) = (VolumeId(random()?), VolumeKey(random()?));
    let state = SuperBlock::of_new_volume(volume, key, 1, geometry);
    NewVolume { state }.lay_out(checksum::portable, &mut [0; BLOCK_BYTES], |at, block| {
        file.write_all_at(block, at.0 * BLOCK_BYTES as u64)?;
        file.sync_data()
    })
}

/// Carries out one request. A real port must bypass all caches (O_DIRECT), and must answer within
/// the request's `limit`. Here both processes share one cache.
pub(crate) fn carry_out<'a>(file: &File, request: &DiskRequest, buffer: &'a mut [u8]) -> DiskOutcome<'a> {
    let at = |block: u64| block * BLOCK_BYTES as u64;
    let done = match *request {
        DiskRequest::Read { first, count, .. } => {
            let blocks = &mut buffer[..count as usize * BLOCK_BYTES];
            match file.read_exact_at(blocks, at(first.0)) {
                Ok(()) => return DiskOutcome::Read(blocks),
                failed => failed,
            }
        }
        DiskRequest::Write { first, count, .. } => file
            .write_all_at(&buffer[..count as usize * BLOCK_BYTES], at(first.0))
            .and_then(|()| file.sync_data()),
        DiskRequest::Flush { .. } => file.sync_data(),
    };
    done.map_or(DiskOutcome::Failed(DiskError::Failed), |()| DiskOutcome::Done)
}

/// Tells the others how to fence this process: by its id and its start time.
pub(crate) fn own_fence_param() -> io::Result<FenceParam> {
    let pid = std::process::id().to_string();
    let text = format!("{pid}.{}", start_of(&pid).ok_or(io::ErrorKind::NotFound)?);
    let mut param = FenceParam::default();
    param.0[..text.len()].copy_from_slice(text.as_bytes());
    Ok(param)
}

/// Kills the process that published this parameter, and waits until it is gone.
pub(crate) fn kill(param: FenceParam) -> FenceOutcome {
    let text = String::from_utf8_lossy(&param.0);
    let Some((pid, started)) = text.trim_end_matches('\0').split_once('.') else {
        // This victim did not say how to fence it.
        return FenceOutcome::Failed;
    };
    // Nothing is left of an earlier mount of this process.
    let is_other = pid != std::process::id().to_string();
    while is_other && start_of(pid).is_some_and(|found| found == started) {
        let _ = Command::new("kill").args(["-9", pid]).status();
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    FenceOutcome::Drained
}

/// The start time of a living process. It tells this process from a later one with the same pid.
fn start_of(pid: &str) -> Option<String> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split(' ');
    let lives = !matches!(fields.next()?, "Z" | "X");
    fields.nth(18).filter(|_| lives).map(str::to_owned)
}

/// This clock stands still while the machine is suspended. A real port must use CLOCK_BOOTTIME.
pub(crate) fn time_since(started: std::time::Instant) -> Instant {
    Instant(started.elapsed().as_micros() as u64)
}

/// Calls `leave` from a thread when the user types `leave`.
pub(crate) fn on_leave(leave: impl FnOnce() + Send + 'static) {
    let typed = || {
        io::stdin()
            .lines()
            .map_while(Result::ok)
            .any(|line| line == "leave")
    };
    std::thread::spawn(move || typed().then(leave));
}

pub(crate) fn random<const BYTES: usize>() -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

pub(crate) fn new_rid() -> io::Result<Rid> {
    Ok(Rid::new(u64::from_ne_bytes(random()?)).ok_or(io::ErrorKind::Other)?)
}
