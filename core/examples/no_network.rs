//! Two controllers that share one disk, and have no network: here two processes that share one
//! file. One of them is active at a time.
//!
//! ```sh
//! cargo run -p ostrakon-core --example no_network -- format pair.img
//! cargo run -p ostrakon-core --example no_network -- run pair.img
//! cargo run -p ostrakon-core --example no_network -- run pair.img
//! ```
//!
//! Kill or stop the one that says `ACTIVE`: the other one fences it, and says `ACTIVE`. Type
//! `leave` to leave cleanly.

#![forbid(unsafe_code)]

mod common;

use std::fs::{File, OpenOptions};
use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration as StdDuration;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{
    Ballot, Config, DiskRequest, Elector, ElectorPlatform, Event, FenceOutcome, FenceRequest, Instant,
    Leadership, Remains, Unmounted,
};

/// With this many blocks, one request reads the whole quorum region.
const TRANSFER_BLOCKS: u32 = 64;

/// Reports of the threads.
enum News {
    Fenced(Ballot, FenceOutcome),
    Leave,
}

/// One controller.
struct Board {
    started: std::time::Instant,
    file: File,
    buffer: Vec<u8>,
    /// The request that is carried out in the next `wait`.
    request: Option<DiskRequest>,
    news: Receiver<News>,
    reporter: Sender<News>,
    active: bool,
}

impl ElectorPlatform for Board {
    fn now(&self) -> Instant {
        common::time_since(self.started)
    }

    fn wait(&mut self, elector: &mut Elector, deadline: Option<Instant>) {
        let mut wait = deadline.map_or(u64::MAX, |at| at.since(self.now()).0);
        if let Some(request) = self.request.take() {
            let outcome = common::carry_out(&self.file, &request, &mut self.buffer);
            elector.handle_disk(common::time_since(self.started), request.id(), outcome);
            wait = 0;
        }
        match self.news.recv_timeout(StdDuration::from_micros(wait)) {
            Ok(News::Fenced(victim, outcome)) => elector.handle_fence(self.now(), victim, outcome),
            Ok(News::Leave) => elector.unmount(self.now()),
            Err(_) => {}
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

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        let (victim, reporter) = (request.victim, self.reporter.clone());
        std::thread::spawn(move || {
            reporter.send(News::Fenced(victim.ballot, common::kill(victim.fence_param)))
        });
        None
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.request.is_none().then_some(&mut self.buffer[..])
    }

    fn disk(&mut self, request: DiskRequest) {
        self.request = Some(request);
    }
}

fn run(path: &str) -> io::Result<()> {
    let (reporter, news) = channel();
    let leaves = reporter.clone();
    common::on_leave(move || drop(leaves.send(News::Leave)));
    let mut board = Board {
        started: std::time::Instant::now(),
        file: OpenOptions::new().read(true).write(true).open(path)?,
        buffer: vec![0; TRANSFER_BLOCKS as usize * BLOCK_BYTES],
        request: None,
        news,
        reporter,
        active: false,
    };
    loop {
        let config = Config {
            transfer_blocks: TRANSFER_BLOCKS,
            ..Config::elector(common::new_rid()?, common::own_fence_param()?)
        };
        let mut elector = Elector::new(board.now(), config, u64::from_ne_bytes(common::random()?));
        match elector.run(&mut board) {
            Unmounted::Farewell => return Ok(()),
            // The leadership did not end cleanly. Start again with a new rid.
            Unmounted::Superseded => board.request = None,
            how => return Err(io::Error::other(format!("the elector has ended: {how:?}"))),
        }
    }
}

fn main() -> io::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["format", path] => common::format(path, 0),
        ["run", path] => run(path),
        _ => Err(io::Error::other("no_network format FILE | run FILE")),
    }
}
