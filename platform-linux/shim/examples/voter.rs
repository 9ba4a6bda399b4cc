//! A voter built from core and this crate alone. This crate's README (`platform-linux/shim/README.md`)
//! shows how to run two of them.
//!
//! The fence kills nothing: it only confirms that a process on this machine has exited. A frozen or
//! remote leader therefore blocks the failover. Separate hosts need a real fence, such as a power switch.
//!
//! A voter with a `Backend`, such as the store, must also call `Pool::allow_more` for its disk requests.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ostrakon_core::bounds::{BLOCK_BYTES, MESSAGE_BYTES_MAX};
use ostrakon_core::platform::checksum;
use ostrakon_core::*;
use ostrakon_linux_shim::disk::{Access, AlignedBuffer, DeviceFile, Pool};
use ostrakon_linux_shim::mio::{Events, Poll, Token, Waker};
use ostrakon_linux_shim::net::{NET_TOKENS, Net};
use ostrakon_linux_shim::{clock, entropy, machine};

type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

struct Linux {
    poll: Poll,
    net: Net,
    pool: Pool,
    buffer: Option<AlignedBuffer>,
    message: [u8; MESSAGE_BYTES_MAX],
    is_leader: bool,
}

impl Platform for Linux {
    fn now(&self) -> Instant {
        clock::now()
    }
    fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, deadline: Option<Instant>) {
        let now = clock::now();
        let mut events = Events::with_capacity(64);
        self.pool.begin(now, self.poll.registry(), Token(1));
        self.net.flush();
        let net_due = self.net.has_work().then_some(now).or(self.net.next_deadline());
        let deadlines = [deadline, net_due, self.pool.next_deadline()];
        let timeout = deadlines.iter().flatten().min().map(|due| due.since(now));
        if let Err(error) = self.poll.poll(&mut events, timeout.map(clock::std_duration)) {
            assert_eq!(error.kind(), std::io::ErrorKind::Interrupted, "{error}");
        }
        for event in events.iter().filter(|event| event.token().0 >= NET_TOKENS) {
            self.net.ready(event);
        }
        while let Some(completed) = self.pool.next_completed(clock::now()) {
            mount.handle_disk(clock::now(), completed.id(), completed.outcome());
            self.pool.release(completed);
        }
        // Nobody fences a leader after its clean stop, so that must not overtake a hung write.
        if mount.is_stopping() {
            self.pool.forbid_writes_while_hung();
        }
        self.net.turn(clock::now(), mount);
    }
    /// An application starts and stops its service here.
    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        if self.is_leader != matches!(leadership, Leadership::Lead { .. }) {
            self.is_leader = !self.is_leader;
            println!("{}", if self.is_leader { "LEADER" } else { "STANDBY" });
        }
        Some(Remains::Nothing)
    }
    /// A free lock proves that the victim has exited. A missing lock file proves nothing.
    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        match File::open(lock_path(request.victim.ballot.rid)) {
            // Not `Drained`: core must still wait for a write that the storage may have queued.
            Ok(file) if file.try_lock().is_ok() => Some(FenceOutcome::Done),
            _ => Some(FenceOutcome::Failed),
        }
    }

    fn has_power_fence(&self) -> bool {
        false
    }
    fn tell(&mut self, event: Event) {
        println!("{event:?}");
    }
    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.net.request(request)
    }
    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.message
    }
    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        self.net.transmit(conn, &self.message[..length]);
        Ok(())
    }
    fn has_room(&mut self, conn: ConnId) -> bool {
        self.net.has_room(conn)
    }
    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        Some(self.buffer.get_or_insert_with(|| self.pool.buffer()).bytes_mut())
    }
    fn disk(&mut self, request: DiskRequest) {
        let buffer = self.buffer.take().expect("core calls disk_buffer first");
        self.pool.submit(clock::now(), request, buffer);
    }
}

/// The temporary directory must be local to this machine.
fn lock_path(rid: Rid) -> PathBuf {
    std::env::temp_dir().join(format!("ostrakon-voter-{rid}.lock"))
}

fn run(path: &Path, addr: SocketAddr) -> Result<()> {
    let mut config = Config::client(entropy::rid());
    config.host = machine::host_id();
    config.boot = machine::boot_id();
    config.voter = Some(VoterConfig::fencing(addr, FenceParam::default()));
    // Leaked, so that the lock is held until the last disk thread has exited.
    Box::leak(Box::new(File::create_new(lock_path(config.rid))?)).lock()?;
    let device = Arc::new(DeviceFile::open(path, Access::ReadWrite)?);
    let poll = Poll::new()?;
    let waker = Waker::new(poll.registry(), Token(0))?;
    let mut linux = Linux {
        net: Net::new(poll.registry().try_clone()?),
        pool: Pool::start(device, config.transfer_blocks, Arc::new(move || _ = waker.wake()))?,
        poll,
        buffer: None,
        message: [0; MESSAGE_BYTES_MAX],
        is_leader: false,
    };
    // The leader's tables: 8 clients, as in `format`, and 24 connections (16 extra for handshakes).
    let memory: FixedMemory<8, 24> = FixedMemory::default();
    let end = Mount::new(clock::now(), config, entropy::bytes(), memory, NoService).run(&mut linux);
    Err(format!("the voter has stopped ({end:?}); start it again").into())
}

/// Creates an image of 1,024 blocks for eight clients, with a quorum of one. `lay_out` overwrites
/// without any check, which is safe only on a new file. For a real disk, use core's `volume::Opener`.
fn format(path: &Path) -> Result<()> {
    File::create_new(path)?.set_len(1024 * BLOCK_BYTES as u64)?;
    let device = DeviceFile::open(path, Access::ReadWrite)?;
    let plan = Geometry::plan(1024, 8).expect("the image is large enough");
    let state = SuperBlock::of_new_volume(entropy::volume_id(), entropy::volume_key(), 1, plan);
    let mut buffer = AlignedBuffer::blocks(1);
    NewVolume { state }.lay_out(checksum::portable, buffer.bytes_mut(), |at, block| {
        Ok(device.write_at(at, block, true)?)
    })
}

fn main() -> Result<()> {
    match &std::env::args().collect::<Vec<_>>()[..] {
        [_, command, path] if command == "format" => format(path.as_ref()),
        [_, command, path, addr] if command == "run" => run(path.as_ref(), addr.parse()?),
        _ => Err("usage: voter format FILE | voter run FILE IP:PORT".into()),
    }
}
