//! Leader election and failover for hosts that share a block device, with fencing against split brain.
//!
//! This is ostrakon's portable core. There are three ways to run it:
//!
//! | where | crate | start with |
//! |---|---|---|
//! | On bare metal, under QEMU | `ostrakon-qemu`, in the repository | `cargo xtask run-qemu` |
//! | In your firmware | `ostrakon-kit`, or `ostrakon-c` from C | Implement its `Driver`, `Clock` and `Board`. Then run a `Kit`, or a `kv::Node` for the key-value store |
//! | On Linux | `ostrakon-linux` | The `ostrakon` command, or `kv::Connection`. For only the disk, network and clock, use `ostrakon-linux-shim` |
//!
//! # Start here
//!
//! Use this crate directly if none of these platforms fits. An [`Elector`] needs the shared disk, a clock
//! and a way to fence. A [`Mount`] is a node that also connects to the leader over a network.
//!
//! | step | without a network | with a network |
//! |---|---|---|
//! | 1. Implement the I/O | [`ElectorPlatform`] | [`Platform`] |
//! | 2. Configure the node | [`Config::elector`] | [`Config::client`], and for a voter [`VoterConfig::fencing`] |
//! | 3. Open the volume, or format a blank disk | [`volume::Opener`] | the same, or `ostrakon format` |
//! | 4. Create the node | [`Elector::new`] | [`Mount::new`], with a [`FixedMemory`] and [`NoService`] |
//! | 5. Run it, or call `turn` in your own loop | [`Elector::run`] | [`Mount::run`] |
//! | 6. Start and stop your service as [`Leadership`] changes | [`ElectorPlatform::follow`] | [`Platform::follow`] |
//! | 7. Leave. The run returns an [`Unmounted`] | [`Elector::unmount`] | [`Mount::unmount`] |
//!
//! **With `ostrakon-kit`, do not call these `run` and `turn` methods.** They compile, but miss the kit's
//! checks for a lost disk or clock. The kit's first page compares its own calls, under "Driving a node".
//!
//! ```
//! use ostrakon_core::{Config, Elector, ElectorPlatform, FenceParam, Rid};
//!
//! /// `rid` (the node ID) and `seed` are random, and new at every start.
//! /// `fence_param` tells the other hosts how to fence this one.
//! fn run(port: &mut impl ElectorPlatform, rid: Rid, seed: u64, fence_param: FenceParam) {
//!     let mut elector = Elector::new(port.now(), Config::elector(rid, fence_param), seed);
//!     // Calls `port.follow` to start your service when this host leads, and to stop it.
//!     elector.run(port);
//! }
//! ```
//!
//! [A complete platform](#a-complete-platform-and-a-failover) ends this page, and `docs/examples.md` in the
//! repository lists all examples. The `store` feature adds two optional applications: the `store` module is a
//! transactional key-value store, and `durable` runs your own server on the leader.
//!
//! This crate does no I/O. It consists of state machines, to which a *platform* supplies the time, random
//! bytes and I/O completions. It is `no_std`, does not allocate, and has no `unsafe`. [`platform`] states
//! what a port must guarantee.
//!
//! # How an election works
//!
//! *Voters* write their votes to random blocks among the 64 of the disk's *quorum region*. A candidacy is
//! identified by its *ballot*: a term and the node's random ID, the *rid*.
//!
//! Each block also holds the *election log*, which lists the elected ballots. A voter merges the logs of all
//! blocks that it reads, and writes the result with its vote, so a winner knows every predecessor. The merge
//! is `Log::try_add` in `src/election/rules/log.rs`. The winner then takes three steps:
//!
//! 1. It *seals* its ballot: writes it to so many blocks that every later candidate will see it.
//! 2. It *silences* every earlier leader that has not stopped cleanly: fences it, or waits out its lease.
//! 3. It *claims* the superblock, which then names it as *server*.
//!
//! A leader's last write is its *clean stop*, which saves it from being fenced. *W* is the longest time
//! that a write may take, [`Config::write_time_max`]. [`safety`] explains references such as R7 and A3.
//!
//! # How voters leave
//!
//! The other nodes need a quorum of voters to elect a new leader, so a voter may leave only while a quorum
//! remains. The last quorum stays until every node wants to leave. The leader then raises the *unmount
//! barrier* in the superblock, and that one write releases them all. The leader decides this in
//! `src/server/members/farewell.rs`, and a node waits for it in `src/client/leave.rs`. Electors have no
//! clients, and may leave at any time.
//!
//! # Features
//!
//! | feature | effect |
//! |---|---|
//! | none | Only [`Elector`] and [`volume`]: no network and no cryptography |
//! | `client` | Adds [`Mount`], as a client that does not vote |
//! | `voter` (default) | A `Mount` can also vote and lead. Implies `client` |
//! | `store` | The key-value store and the `durable` module; without `voter`, only their clients. Implies `client` |
//! | `store-large` | Can lead stores of format 4: 4 KiB keys, 1,024 operations, 10 MiB requests. Costs code and stack, so not for firmware. Implies `store` |
//! | `log`, `defmt` | Logs each event to the crate of that name. `defmt` also implements `defmt::Format` |
//! | `small` | A smaller but slower handshake hash |
//! | `key-table` | Generates connection keys three times as fast, with a 30 KiB table. Implies `client` |
//! | `ring` | Faster encryption with the `ring` crate, which needs a C compiler and an operating system. Implies `client` |
//! | `wide` | An alias of `client` |
//! | `rules-off` | Lets tests disable safety rules. Never use it with a real device |
//! | `testing` | Exposes the unit tests' in-memory cluster to the fuzzer. Needs `std`. Implies `client` |
//!
//! # Source map
//!
//! | module | responsibility |
//! |---|---|
//! | `base` | Time, checksums and small helpers. `platform` re-exports the first two |
//! | [`platform`] | The porting interface: disk, network, fence, time, configuration, events |
//! | [`format`](mod@format) | On-disk and wire formats |
//! | `superblock` | Reads and updates the superblock's two copies |
//! | [`volume`] | Opens a volume at boot, and formats a blank disk |
//! | `election` | Elects a leader. `election::rules` has the pure decisions, such as the merge of the election log |
//! | [`elector`] | The election alone, with a disk heartbeat instead of a network |
//! | `session` | The handshake, and requests that survive a reconnect |
//! | `client` | Finds the leader, joins, sends keep-alives, and leaves |
//! | [`server`] | Membership at the leader: admits, records, evicts and releases clients, and raises the unmount barrier |
//! | `store` | The key-value store and its client |
//! | `durable` | Runs an application's server, and commits its state |
//! | [`mount`] | One node: combines client, election and server |
//! | [`bounds`] | Fixed limits and timeouts |
//! | [`safety`] | The rules and assumptions on which safety depends |
//!
//! # A complete platform, and a failover
//!
//! Two boards share a disk in memory. The first formats it, is elected and then loses power. The second
//! finds the volume, fences the first, and only then leads. `random` stands for your hardware RNG.
//! This port does not use the kit, so it calls [`Elector::turn`].
//!
//! ```
//! use ostrakon_core::bounds::BLOCK_BYTES;
//! use ostrakon_core::volume::{Opener, Slot, Step, VolumePlan};
//! use ostrakon_core::*;
//! # // A counter keeps this test deterministic.
//! # fn random<const N: usize>() -> [u8; N] {
//! #     use std::sync::atomic::{AtomicU8, Ordering};
//! #     static NEXT: AtomicU8 = AtomicU8::new(1);
//! #     [NEXT.fetch_add(1, Ordering::Relaxed); N]
//! # }
//!
//! let mut disk = vec![[0; BLOCK_BYTES]; 256];
//! let (first, fenced) = boot_and_lead(Slot::First, &mut disk);
//! assert_eq!(fenced, None);
//! let (second, fenced) = boot_and_lead(Slot::Second, &mut disk);
//! assert_eq!(fenced, Some(first));
//! assert!(second.term > first.term);
//!
//! /// Runs a board until it leads, and cuts its power. Returns its ballot, and whom it fenced.
//! fn boot_and_lead(slot: Slot, disk: &mut [[u8; BLOCK_BYTES]]) -> (Ballot, Option<Ballot>) {
//!     let plan = VolumePlan::new(disk.len() as u64, 0).unwrap(); // Electors have no clients.
//!     let mut board = Board { now: Instant(0), disk, buffer: [0; BLOCK_BYTES], request: None, fenced: None };
//!     let mut fence_param = FenceParam::default();
//!     fence_param.0[0] = if slot == Slot::First { b'A' } else { b'B' };
//!     let rid = Rid::new(u64::from_le_bytes(random())).unwrap();
//!     let config = Config { transfer_blocks: 1, ..Config::elector(rid, fence_param) };
//!
//!     // Every boot opens the volume. Only a blank disk is formatted.
//!     let mut opener = Opener::new(plan, slot, &config, VolumeId(random()), VolumeKey(random()));
//!     loop {
//!         match opener.poll(board.now, &mut board.buffer) {
//!             Step::Disk(request) => opener.handle_disk(board.now, request.id(), board.execute(request)),
//!             Step::Fence(request) => {
//!                 let outcome = board.fence(&request).unwrap();
//!                 opener.handle_fence(board.now, request.victim.ballot, outcome);
//!             }
//!             Step::Wait(_) => board.now += Duration::from_millis(1),
//!             Step::Done(Ok(_)) => break,
//!             failure => panic!("cannot open the volume: {failure:?}"),
//!         }
//! #       assert!(board.now < Instant(60_000_000), "no volume after a minute");
//!     }
//!
//!     let mut elector = Elector::new(board.now, config, u64::from_le_bytes(random()));
//!     loop {
//!         elector.turn(&mut board);
//!         if let Leadership::Lead { ballot, .. } = elector.leadership(board.now) {
//!             return (ballot, board.fenced);
//!         }
//!         let deadline = elector.next_deadline();
//!         board.wait(&mut elector, deadline);
//! #       assert!(board.now < Instant(60_000_000), "no leader after a minute");
//!     }
//! }
//!
//! struct Board<'a> {
//!     now: Instant,
//!     disk: &'a mut [[u8; BLOCK_BYTES]],
//!     buffer: [u8; BLOCK_BYTES],
//!     request: Option<DiskRequest>,
//!     fenced: Option<Ballot>,
//! }
//!
//! impl Board<'_> {
//!     fn execute(&mut self, request: DiskRequest) -> DiskOutcome<'_> {
//!         match request {
//!             DiskRequest::Read { first, .. } => {
//!                 self.buffer = self.disk[first.0 as usize];
//!                 return DiskOutcome::Read(&self.buffer);
//!             }
//!             DiskRequest::Write { first, .. } => self.disk[first.0 as usize] = self.buffer,
//!             DiskRequest::Flush { .. } => {}
//!         }
//!         DiskOutcome::Done
//!     }
//! }
//!
//! impl ElectorPlatform for Board<'_> {
//!     // A real port sleeps here until the deadline, or until a request completes.
//!     fn wait(&mut self, elector: &mut Elector, _: Option<Instant>) {
//!         self.now += Duration::from_millis(1);
//!         if let Some(request) = self.request.take() {
//!             elector.handle_disk(self.now, request.id(), self.execute(request));
//!         }
//!     }
//!     // A real port powers the victim off, and reports success only when that is certain.
//!     fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
//!         self.fenced = Some(request.victim.ballot);
//!         Some(FenceOutcome::Done)
//!     }
//!     // A real port starts and stops its service here.
//!     fn follow(&mut self, _: Leadership) -> Option<Remains> { Some(Remains::Nothing) }
//!     fn now(&self) -> Instant { self.now }
//!     fn tell(&mut self, event: Event) { println!("{event:?}") }
//!     fn disk(&mut self, request: DiskRequest) { self.request = Some(request) }
//!     fn disk_buffer(&mut self) -> Option<&mut [u8]> {
//!         self.request.is_none().then_some(&mut self.buffer[..])
//!     }
//! }
//! ```

#![no_std]
#![forbid(unsafe_code)]
// Formats and bounds have parts that only mounts use. The default build finds dead code.
#![cfg_attr(not(feature = "client"), allow(dead_code))]

mod base;
pub mod bounds;
#[cfg(feature = "store")]
pub mod durable;
pub mod elector;
pub mod format;
#[cfg(feature = "client")]
pub mod mount;
pub mod platform;
pub mod safety;
#[doc(alias("leader", "membership"))]
#[cfg(feature = "client")]
pub mod server;
#[cfg(feature = "store")]
pub mod store;
pub mod volume;

// Public only for the project's own simulator, model and benchmarks.
#[cfg(feature = "client")]
#[doc(hidden)]
pub mod client;
#[doc(hidden)]
pub mod election;
#[cfg(feature = "client")]
#[doc(hidden)]
pub mod session;
#[doc(hidden)]
pub mod superblock;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;

#[doc(inline)]
pub use election::Eagerness;
pub use elector::{Elector, ElectorPlatform};
pub use format::ids::{Ballot, BlockNo, Rid, VolumeId, VolumeKey};
pub use format::{FenceParam, Geometry, NewVolume, SuperBlock};
pub use platform::config::{Config, ConfigError, VoterConfig};
pub use platform::detection::PeerSignal;
pub use platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
pub use platform::event::{DiskTrouble, Event, Spares, Unmounted};
pub use platform::fence::{FenceOutcome, FenceRequest, FenceStatus};
pub use platform::leadership::{Leadership, Remains};
pub use platform::time::{Duration, Instant};
#[doc(inline)]
pub use superblock::{Copies, SuperError, SuperView};
#[cfg(feature = "client")]
pub use {
    mount::{Mount, Platform},
    platform::net::{Closed, ConnId, NetRequest, ProofOfDeath},
    server::service::{NoService, Service},
    server::{FixedMemory, Memory},
    session::handshake::SEED_BYTES,
};
