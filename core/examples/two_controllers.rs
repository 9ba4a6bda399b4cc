//! Two controllers that share one disk: here two processes that share one file. One of them is
//! active at a time.
//!
//! ```sh
//! cargo run -p ostrakon-core --example two_controllers -- format shared.img
//! cargo run -p ostrakon-core --example two_controllers -- run shared.img 127.0.0.1:7001
//! cargo run -p ostrakon-core --example two_controllers -- run shared.img 127.0.0.1:7002
//! ```
//!
//! Kill the one that says `ACTIVE`: the other one fences it, and says `ACTIVE`. Type `leave` to
//! leave cleanly.
//!
//! The whole port is the `impl Platform` below. Threads send their input to one channel.

#![forbid(unsafe_code)]

use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration as StdDuration, Instant as StdInstant};

use ostrakon_core::bounds::{BLOCK_BYTES, MESSAGE_BYTES_MAX};
use ostrakon_core::platform::checksum;
use ostrakon_core::{
    Ballot, Closed, Config, ConnId, DiskError, DiskOutcome, DiskRequest, Event, FenceOutcome, FenceParam,
    FenceRequest, FixedMemory, Geometry, Instant, Leadership, Memory, Mount, NetRequest, NewVolume,
    NoService, Platform, Remains, Rid, Service, SuperBlock, Unmounted, VolumeId, VolumeKey, VoterConfig,
};

/// Blocks of the shared file.
const DISK_BLOCKS: u64 = 1024;
/// Clients that the volume has room for.
const CLIENTS: usize = 8;
/// How often the listener is polled.
const LISTEN_INTERVAL: StdDuration = StdDuration::from_millis(5);

/// Reports of the threads.
enum News {
    /// A requested connection was established, or failed.
    Connected(u64, io::Result<TcpStream>),
    /// Bytes came in.
    Bytes(u64, Vec<u8>),
    /// The peer closed its connection.
    Closed(u64),
    /// A fence has ended.
    Fenced(Ballot),
    /// The user wants this controller to leave.
    Leave,
}

/// A connection. Core reuses names, so this program gives each connection a unique number.
struct Conn {
    name: ConnId,
    stream: Option<TcpStream>,
    /// Input that core has not consumed.
    input: Vec<u8>,
}

impl Drop for Conn {
    /// The reader thread has a copy of the socket, so only a shutdown ends the connection.
    fn drop(&mut self) {
        if let Some(stream) = &self.stream {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

/// One controller.
struct Board {
    started: StdInstant,
    file: File,
    block: [u8; BLOCK_BYTES],
    /// The request that is carried out in the next `wait`.
    request: Option<DiskRequest>,
    message: [u8; MESSAGE_BYTES_MAX],
    listener: Option<TcpListener>,
    conns: HashMap<u64, Conn>,
    conns_ever: u64,
    news: Receiver<News>,
    reporter: Sender<News>,
    active: bool,
}

impl Platform for Board {
    // This clock stands still while the machine is suspended. A real port must use CLOCK_BOOTTIME.
    fn now(&self) -> Instant {
        time_since(self.started)
    }

    fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, deadline: Option<Instant>) {
        let now = self.now();
        let mut wait = deadline.map_or(StdDuration::MAX, |at| StdDuration::from_micros(at.since(now).0));
        if let Some(request) = self.request.take() {
            let started = self.started;
            let outcome = carry_out(&self.file, &request, &mut self.block);
            mount.handle_disk(time_since(started), request.id(), outcome);
            wait = StdDuration::ZERO;
        }
        if self.listener.is_some() {
            wait = wait.min(LISTEN_INTERVAL);
        }
        let first = self.news.recv_timeout(wait).ok();
        let rest: Vec<News> = self.news.try_iter().collect();
        for news in first.into_iter().chain(rest) {
            self.hear(mount, news);
        }
        while let Some(Ok((stream, _))) = self.listener.as_ref().map(TcpListener::accept) {
            if let Some(name) = mount.handle_accept(self.now()) {
                let number = self.add(name);
                self.hear(mount, News::Connected(number, Ok(stream)));
            }
        }
    }

    /// An appliance starts and stops its service here. This example only prints its state.
    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        let active = matches!(leadership, Leadership::Lead { .. });
        if active != std::mem::replace(&mut self.active, active) {
            println!("{}", if active { "ACTIVE" } else { "STANDBY" });
        }
        Some(Remains::Nothing)
    }

    fn tell(&mut self, event: Event) {
        println!("{event:?}");
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        match request {
            NetRequest::Listen(addr) => {
                let listener = TcpListener::bind(addr).map_err(|_| Closed)?;
                listener.set_nonblocking(true).map_err(|_| Closed)?;
                self.listener = Some(listener);
            }
            NetRequest::Unlisten => self.listener = None,
            NetRequest::Connect(name, addr) => {
                let (number, reporter) = (self.add(name), self.reporter.clone());
                std::thread::spawn(move || {
                    let stream = TcpStream::connect_timeout(&addr, StdDuration::from_secs(1));
                    let _ = reporter.send(News::Connected(number, stream));
                });
            }
            NetRequest::Close(name) => self.conns.retain(|_, conn| conn.name != name),
        }
        Ok(())
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.message
    }

    fn send(&mut self, name: ConnId, length: usize) -> Result<(), Closed> {
        let conn = self.conns.values_mut().find(|conn| conn.name == name);
        let stream = conn.and_then(|conn| conn.stream.as_mut());
        stream.map_or(Ok(()), |stream| {
            stream.write_all(&self.message[..length]).map_err(|_| Closed)
        })
    }

    /// Both controllers are processes of this machine: a fence is a kill, and waits until the
    /// process is gone.
    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        let (victim, reporter) = (request.victim.ballot, self.reporter.clone());
        let text = String::from_utf8_lossy(&request.victim.fence_param.0).into_owned();
        let Some((pid, started)) = text.trim_end_matches('\0').split_once('.') else {
            // This victim did not say how to fence it.
            return Some(FenceOutcome::Failed);
        };
        if pid == std::process::id().to_string() {
            // An earlier mount of this program: nothing of it is left.
            return Some(FenceOutcome::Drained);
        }
        let (pid, started) = (pid.to_owned(), started.to_owned());
        std::thread::spawn(move || {
            while start_of(&pid).is_some_and(|found| found == started) {
                let _ = Command::new("kill").args(["-9", &pid]).status();
                std::thread::sleep(StdDuration::from_millis(5));
            }
            let _ = reporter.send(News::Fenced(victim));
        });
        None
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.request.is_none().then_some(&mut self.block[..])
    }

    fn disk(&mut self, request: DiskRequest) {
        self.request = Some(request);
    }
}

impl Board {
    fn hear<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, news: News) {
        let now = self.now();
        match news {
            News::Connected(number, Ok(stream)) => {
                let reader = stream.try_clone().and_then(|reader| {
                    stream.set_nodelay(true)?;
                    stream.set_write_timeout(Some(StdDuration::from_millis(100)))?;
                    Ok(reader)
                });
                let (Ok(reader), Some(conn)) = (reader, self.conns.get_mut(&number)) else {
                    return self.hear(mount, News::Closed(number));
                };
                conn.stream = Some(stream);
                let reporter = self.reporter.clone();
                std::thread::spawn(move || read(reader, number, &reporter));
                mount.handle_connected(now, conn.name);
            }
            News::Connected(number, Err(_)) => {
                if let Some(conn) = self.conns.remove(&number) {
                    mount.handle_closed(now, conn.name);
                }
            }
            News::Bytes(number, bytes) => {
                if let Some(conn) = self.conns.get_mut(&number) {
                    conn.input.extend(bytes);
                    let consumed = mount.handle_bytes(now, conn.name, &mut conn.input);
                    conn.input.drain(..consumed);
                }
            }
            News::Closed(number) => {
                if let Some(conn) = self.conns.remove(&number) {
                    mount.handle_closed(now, conn.name);
                }
            }
            News::Fenced(victim) => mount.handle_fence(now, victim, FenceOutcome::Drained),
            News::Leave => mount.unmount(now),
        }
    }

    fn add(&mut self, name: ConnId) -> u64 {
        self.conns_ever += 1;
        let (stream, input) = (None, Vec::new());
        self.conns.insert(self.conns_ever, Conn { name, stream, input });
        self.conns_ever
    }
}

fn read(mut stream: TcpStream, number: u64, reporter: &Sender<News>) {
    let mut bytes = [0; MESSAGE_BYTES_MAX];
    while let Ok(length @ 1..) = stream.read(&mut bytes) {
        let _ = reporter.send(News::Bytes(number, bytes[..length].to_vec()));
    }
    let _ = reporter.send(News::Closed(number));
}

/// Carries out one request. A real port must bypass all caches (O_DIRECT). Here both processes
/// share one cache.
fn carry_out<'a>(file: &File, request: &DiskRequest, block: &'a mut [u8; BLOCK_BYTES]) -> DiskOutcome<'a> {
    let at = |block: u64| block * BLOCK_BYTES as u64;
    let done = match *request {
        DiskRequest::Read { first, .. } => file.read_exact_at(block, at(first.0)),
        DiskRequest::Write { first, .. } => file
            .write_all_at(block, at(first.0))
            .and_then(|()| file.sync_data()),
        DiskRequest::Flush { .. } => file.sync_data(),
    };
    match (done, request) {
        (Ok(()), DiskRequest::Read { .. }) => DiskOutcome::Read(block),
        (Ok(()), _) => DiskOutcome::Done,
        (Err(_), _) => DiskOutcome::Failed(DiskError::Failed),
    }
}

fn time_since(started: std::time::Instant) -> Instant {
    Instant(started.elapsed().as_micros() as u64)
}

/// The start time of a living process. It tells this process from a later one with the same pid.
fn start_of(pid: &str) -> Option<String> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split(' ');
    let lives = !matches!(fields.next()?, "Z" | "X");
    fields.nth(18).filter(|_| lives).map(str::to_owned)
}

fn random<const BYTES: usize>() -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Lays a volume out on a new file: one vote elects a leader.
fn format(path: &str) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).open(path)?;
    file.set_len(DISK_BLOCKS * BLOCK_BYTES as u64)?;
    let geometry = Geometry::plan(DISK_BLOCKS, CLIENTS as u32).expect("the file is large enough");
    let (volume, key) = (VolumeId(random()?), VolumeKey(random()?));
    let state = SuperBlock::of_new_volume(volume, key, 1, geometry);
    NewVolume { state }.lay_out(checksum::portable, &mut [0; BLOCK_BYTES], |at, block| {
        file.write_all_at(block, at.0 * BLOCK_BYTES as u64)?;
        file.sync_data()
    })
}

fn run(path: &str, addr: SocketAddr) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let (reporter, news) = channel();
    let mut board = Board {
        started: StdInstant::now(),
        file,
        block: [0; BLOCK_BYTES],
        request: None,
        message: [0; MESSAGE_BYTES_MAX],
        listener: None,
        conns: HashMap::new(),
        conns_ever: 0,
        news,
        reporter,
        active: false,
    };
    let mut fence_param = FenceParam::default();
    let pid = std::process::id().to_string();
    let started = start_of(&pid).ok_or(io::ErrorKind::NotFound)?;
    let text = format!("{pid}.{started}");
    fence_param.0[..text.len()].copy_from_slice(text.as_bytes());
    let leaves = board.reporter.clone();
    std::thread::spawn(move || {
        if io::stdin()
            .lines()
            .map_while(Result::ok)
            .any(|line| line == "leave")
        {
            let _ = leaves.send(News::Leave);
        }
    });
    loop {
        let config = Config {
            voter: Some(VoterConfig::fencing(addr, fence_param)),
            // The buffer `block` holds one block.
            transfer_blocks: 1,
            ..Config::client(Rid::new(u64::from_ne_bytes(random()?)).ok_or(io::ErrorKind::Other)?)
        };
        let memory = FixedMemory::<CLIENTS, { CLIENTS + 16 }>::default();
        let mut mount = Mount::new(board.now(), config, random()?, memory, NoService);
        // After an eviction or an unclean end of leadership, mount again with a new rid.
        if !matches!(mount.run(&mut board), Unmounted::Evicted | Unmounted::Superseded) {
            return Ok(());
        }
        board.request = None;
    }
}

fn main() -> io::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["format", path] => format(path),
        ["run", path, addr] => run(path, addr.parse().map_err(io::Error::other)?),
        _ => Err(io::Error::other("two_controllers format FILE | run FILE IP:PORT")),
    }
}
