//! Calls of the Rust library, beside the disk operations that they cannot avoid.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_harness::cluster::{Cluster, Options};
use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::processes::output;
use ostrakon_linux::disk::AlignedBuffer;
use ostrakon_linux::durable::{self, Application, Buffer, Error, Request, Rid, Spec, run_voter};
use ostrakon_linux::kv;
use rustix::fs::OFlags;

use super::system::{Setup, System};
use crate::Bench;
use crate::peers::fill;
use crate::report::{median, number};

/// The first argument that makes this program a voter of [`Counter`]. The size of its state follows.
pub(crate) const VOTER_ARGUMENT: &str = "counter-voter";

const STORE_TEXT: &str = "\
Calls of `kv::Connection` by one thread, in ms. *Disk alone* is one direct read for the leadership check, and for a put
also one durable write of the value's two log copies.";

const APPLICATION_TEXT: &str = "\
Calls of `durable::Connection` that change the whole state, in ms. *Disk alone* is two durable writes of that state.";

const TIMEOUT: Duration = Duration::from_secs(60);
const STORE_MIB: usize = 256;
const VALUE_BYTES: [usize; 2] = [70, 300_000];
const STATE_BYTES: [usize; 2] = [200, 60_000];

/// Increments each byte of its state.
struct Counter {
    state_bytes: usize,
}

impl Application for Counter {
    fn apply(
        &self,
        state: &mut Buffer<'_>,
        _: &Request<'_>,
        _: &mut Buffer<'_>,
    ) -> std::result::Result<(), Error> {
        state.resize(self.state_bytes)?;
        for byte in state.iter_mut() {
            *byte = byte.wrapping_add(1);
        }
        Ok(())
    }

    fn reclaim(&self, _: &mut Buffer<'_>, _: Rid) {}
}

fn spec(state_bytes: usize) -> Spec {
    Spec::new("counter", 1, state_bytes, 8)
}

pub(crate) fn run_counter(state_bytes: &str, options: &[String]) -> ExitCode {
    match state_bytes.parse() {
        Ok(state_bytes) => run_voter(spec(state_bytes), Counter { state_bytes }, options),
        Err(_) => ExitCode::FAILURE,
    }
}

pub(crate) fn run(bench: &mut Bench) -> Result<()> {
    let plain = bench.sandbox("plain")?;
    fill(plain.image(), 4)?;
    let flags = (OFlags::DIRECT | OFlags::DSYNC).bits() as i32;
    let file = File::options()
        .read(true)
        .write(true)
        .custom_flags(flags)
        .open(plain.image());
    let disk = Disk {
        file: file.during("opening a file")?,
        rounds: if bench.quick { 20 } else { 200 },
    };

    let rows = store_rows(bench, &disk)?;
    let head = [
        "",
        "one disk, no fence",
        "one disk, a fence",
        "two replicas",
        "disk alone",
    ];
    bench
        .report
        .table("The store's library", STORE_TEXT, &head, &rows);

    let rows = STATE_BYTES.map(|bytes| application_row(bench, &disk, bytes));
    let rows = rows.into_iter().collect::<Result<Vec<_>>>()?;
    let head = ["state, bytes", "call", "disk alone"];
    bench
        .report
        .table("An application's library", APPLICATION_TEXT, &head, &rows);
    Ok(())
}

/// A plain file on the same disk, and how often each operation is repeated.
struct Disk {
    file: File,
    rounds: usize,
}

impl Disk {
    /// The median time in ms.
    fn repeat<T, E: std::fmt::Display>(
        &self,
        mut call: impl FnMut() -> std::result::Result<T, E>,
    ) -> Result<f64> {
        let mut times = Vec::new();
        for _ in 0..self.rounds {
            let began = Instant::now();
            call().during("a timed call")?;
            times.push(began.elapsed());
        }
        Ok(median(&times))
    }

    fn read(&self) -> Result<f64> {
        let mut buffer = AlignedBuffer::blocks(1);
        self.repeat(|| self.file.read_exact_at(buffer.bytes_mut(), 0))
    }

    fn write(&self, bytes: usize) -> Result<f64> {
        let mut buffer = AlignedBuffer::blocks(bytes.div_ceil(BLOCK_BYTES));
        buffer.bytes_mut().fill(1);
        self.repeat(|| self.file.write_all_at(buffer.bytes(), 0))
    }
}

fn store_rows(bench: &Bench, disk: &Disk) -> Result<Vec<Vec<String>>> {
    let seats = System::start(bench, Setup::OneDisk, Duration::ZERO)?;
    let replicas = System::start(bench, Setup::Replicas, Duration::ZERO)?;
    let mut fenced = bench.sandbox("fenced")?;
    fill(fenced.image(), STORE_MIB)?;
    let mut format = fenced.tool().command(&["format", "--store", "--quorum-count=1"]);
    output(format.arg(fenced.image()))?;
    let voters = [fenced.voter("a")?, fenced.voter("b")?];
    fenced.wait_connected(&voters, ostrakon_harness::cluster::log::Mark::START)?;

    let open = |cluster: &Cluster| kv::Connection::open(cluster.image(), TIMEOUT).during("connecting");
    let stores = [open(seats.cluster())?, open(&fenced)?, open(replicas.cluster())?];

    let mut rows = Vec::new();
    for bytes in VALUE_BYTES {
        let value = vec![1; bytes];
        let mut put = vec![format!("put, {bytes} bytes")];
        let mut get = vec![format!("get, {bytes} bytes")];
        for store in &stores {
            put.push(number(disk.repeat(|| store.put(b"key", &value))?));
            get.push(number(disk.repeat(|| store.get(b"key"))?));
        }

        let check = disk.read()?;
        put.push(number(disk.write(2 * bytes.max(BLOCK_BYTES))? + check));
        get.push(number(check));
        rows.extend([put, get]);
    }
    Ok(rows)
}

fn application_row(bench: &Bench, disk: &Disk, state_bytes: usize) -> Result<Vec<String>> {
    let mut cluster = bench.sandbox("counter")?;
    fill(cluster.image(), 8)?;
    let mut format = cluster
        .tool()
        .command(&["format", "--quorum-count=1", "--clients-max=8"]);
    output(format.arg(cluster.image()))?;

    let addr = cluster.free_addr()?;
    let mut voter = Command::new(std::env::current_exe().during("finding this program")?);
    voter
        .args([VOTER_ARGUMENT, &state_bytes.to_string()])
        .arg(cluster.image());
    voter.args([
        "--server-addr",
        &addr.to_string(),
        "--json",
        "--fence",
        "script:false",
    ]);
    voter.env("OSTRAKON_RUNTIME_DIR", cluster.dir());
    cluster.start("voter", Options::voter(addr), voter)?;

    let connection = durable::Connection::open(cluster.image(), spec(state_bytes), TIMEOUT);
    let connection = connection.during("connecting")?;
    Ok(vec![
        state_bytes.to_string(),
        number(disk.repeat(|| connection.call(b""))?),
        number(2.0 * disk.write(state_bytes)?),
    ])
}
