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
//! `common` has the disk and the fence.

#![forbid(unsafe_code)]

mod common;

use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration as StdDuration, Instant as StdInstant};

use ostrakon_core::bounds::{BLOCK_BYTES, MESSAGE_BYTES_MAX};
use ostrakon_core::{
    Ballot, Closed, Config, ConnId, DiskRequest, Event, FenceOutcome, FenceRequest, FixedMemory, Instant,
    Leadership, Memory, Mount, NetRequest, NoService, Platform, Remains, Service, Unmounted, VoterConfig,
};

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
    Fenced(Ballot, FenceOutcome),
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
    fn now(&self) -> Instant {
        common::time_since(self.started)
    }

    fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, deadline: Option<Instant>) {
        let now = self.now();
        let mut wait = deadline.map_or(StdDuration::MAX, |at| StdDuration::from_micros(at.since(now).0));
        if let Some(request) = self.request.take() {
            let started = self.started;
            let outcome = common::carry_out(&self.file, &request, &mut self.block);
            mount.handle_disk(common::time_since(started), request.id(), outcome);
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

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        let (victim, reporter) = (request.victim, self.reporter.clone());
        std::thread::spawn(move || {
            reporter.send(News::Fenced(victim.ballot, common::kill(victim.fence_param)))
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
            News::Fenced(victim, outcome) => mount.handle_fence(now, victim, outcome),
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
    let leaves = board.reporter.clone();
    common::on_leave(move || drop(leaves.send(News::Leave)));
    loop {
        let config = Config {
            voter: Some(VoterConfig::fencing(addr, common::own_fence_param()?)),
            // The buffer `block` holds one block.
            transfer_blocks: 1,
            ..Config::client(common::new_rid()?)
        };
        let memory = FixedMemory::<CLIENTS, { CLIENTS + 16 }>::default();
        let mut mount = Mount::new(board.now(), config, common::random()?, memory, NoService);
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
        ["format", path] => common::format(path, CLIENTS as u32),
        ["run", path, addr] => run(path, addr.parse().map_err(io::Error::other)?),
        _ => Err(io::Error::other("two_controllers format FILE | run FILE IP:PORT")),
    }
}
