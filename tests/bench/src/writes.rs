//! A fenced client's writes through its connection, beside the same system call in the program itself.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use ostrakon_harness::cargo::build;
use ostrakon_harness::cluster::{Cluster, Options};
use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::loop_device::LoopDevice;
use ostrakon_linux::disk::AlignedBuffer;
use ostrakon_linux::durable::{Connection, Spec};
use rustix::fs::OFlags;

use crate::Bench;
use crate::report::{median, number};

const TEXT: &str = "\
One thread writes to a loop device with direct I/O, in turn through `Connection::write_at` and with `pwrite` on a
descriptor with `O_DIRECT` and `O_DSYNC`. Only the connection copies the bytes into an aligned buffer.";

/// That of the guide's program, which runs the voter.
const SPEC: Spec = Spec::new("extents", 1, 0, 16).with_fenced_clients(32);

const DISK_BYTES: usize = 64 << 20;
const BLOCK_BYTES: usize = 4096;

pub(super) fn run(bench: &mut Bench) -> Result<()> {
    let mut cluster = bench.sandbox("writes")?;
    start_voter(&mut cluster)?;

    let file = cluster.dir().join("data");
    std::fs::write(&file, vec![1; DISK_BYTES]).during("filling the data disk")?;
    let disk = LoopDevice::attach(&file, &["--direct-io=on"])?;
    let timeout = Duration::from_secs(60);
    let connection = Connection::open_with_disks(
        cluster.image(),
        SPEC,
        [127, 0, 0, 1].into(),
        &[&disk.path],
        timeout,
    );
    let connection = connection.during("opening the connection")?;

    let rounds = if bench.quick { 100 } else { 1_000 };
    let mut rows = Vec::new();
    for (name, bytes) in [("4 KiB", BLOCK_BYTES), ("1 MiB", 1 << 20)] {
        let [library, own] = measure(&connection, disk.path.as_ref(), bytes, rounds).during("writing")?;
        rows.push(vec![
            name.to_owned(),
            number(library),
            number(own),
            format!("{:.2}", library / own),
        ]);
    }
    connection.close().during("closing the connection")?;

    let head = ["write", "`write_at`, ms", "`pwrite`, ms", "ratio"];
    bench
        .report
        .table("Writes of a fenced client", TEXT, &head, &rows);
    Ok(())
}

fn start_voter(cluster: &mut Cluster) -> Result<()> {
    cluster.tool().format_for(1, "8M", 8)?;
    let map = cluster.dir().join("map");
    std::fs::write(&map, "client 127.0.0.1\n")
        .and_then(|()| std::fs::set_permissions(&map, PermissionsExt::from_mode(0o600)))
        .during("writing the fence map")?;

    let addr = cluster.free_addr()?;
    let mut command = Command::new(build("extents", false)?);
    command.arg("voter").arg(cluster.image());
    command.args([
        "--server-addr",
        &addr.to_string(),
        "--json",
        "--fence",
        "script:false",
    ]);
    command
        .arg("--fence-map")
        .arg(map)
        .env("OSTRAKON_RUNTIME_DIR", cluster.dir());
    cluster.start("voter", Options::voter(addr), command).map(drop)
}

/// The median times in ms. The two ways alternate, and so does which of them goes first.
fn measure(connection: &Connection, disk: &Path, bytes: usize, rounds: usize) -> std::io::Result<[f64; 2]> {
    let flags = (OFlags::DIRECT | OFlags::DSYNC).bits() as i32;
    let file = File::options().write(true).custom_flags(flags).open(disk)?;
    let mut buffer = AlignedBuffer::blocks(bytes / BLOCK_BYTES);
    fastrand::fill(buffer.bytes_mut());

    let mut times = [Vec::new(), Vec::new()];
    for step in 0..2 * rounds {
        let way = (step + step / 2) % 2;
        let offset = (step * bytes % DISK_BYTES) as u64;

        let begun = Instant::now();
        match way {
            0 => connection.write_at(0, buffer.bytes(), offset)?,
            _ => file.write_all_at(buffer.bytes(), offset)?,
        }
        times[way].push(begun.elapsed());
    }
    Ok(times.map(|times| median(&times)))
}
