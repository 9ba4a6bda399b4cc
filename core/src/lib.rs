//! Elects a leader among hosts that share one block device, through that device alone.
//!
//! This crate is the whole protocol: block formats, election, client and server, as state machines
//! that a platform polls. It is `no_std`, allocates nothing, has no `unsafe`, and reads neither a
//! clock nor random bytes by itself.
//!
//! A port implements [`Platform`] and calls [`Mount::run`]. Nearly everything that it needs is at
//! the root of this crate. [`platform`] has the rest: checksums, and the test of a disk.
//! The crate `ostrakon-kit` makes a platform of ready adapters.
//! `docs/firmware/porting.md` says what a platform must guarantee. Hosts without a network use
//! an [`Elector`] instead.
//!
//! # Two hosts
//!
//! Two hosts share a disk in memory. The first one is elected and then loses its power. The second
//! one fences it, and only then leads. To stay short, this port has no network, and one vote elects.
//!
//! ```
//! use ostrakon_core::bounds::{BLOCK_BYTES, MESSAGE_BYTES_MAX};
//! use ostrakon_core::platform::checksum;
//! use ostrakon_core::*;
//!
//! let mut disk = vec![[0; BLOCK_BYTES]; 1024];
//! let geometry = Geometry::plan(1024, 8).unwrap();
//! // A real port takes the id, the key, each rid and each seed from a source of random bytes.
//! let state = SuperBlock::of_new_volume(VolumeId([1; 16]), VolumeKey([2; 32]), 1, geometry);
//! NewVolume { state }.lay_out(checksum::portable, &mut [0; BLOCK_BYTES], |at, block| {
//!     disk[at.0 as usize].copy_from_slice(block);
//!     Ok::<(), ()>(())
//! }).unwrap();
//!
//! let (first, fenced) = run_until_leader(1, &mut disk);
//! assert_eq!(fenced, None);
//! let (second, fenced) = run_until_leader(2, &mut disk);
//! assert_eq!(fenced, Some(first));
//! assert!(second.term > first.term);
//!
//! /// Runs a host until it leads, and cuts its power. Returns its ballot, and whom it fenced.
//! fn run_until_leader(number: u8, disk: &mut [[u8; BLOCK_BYTES]]) -> (Ballot, Option<Ballot>) {
//!     let addr = ([10, 0, 0, number], 4790).into();
//!     let config = Config {
//!         voter: Some(VoterConfig::fencing(addr, FenceParam::default())),
//!         transfer_blocks: 1,
//!         ..Config::client(Rid::new(number.into()).unwrap())
//!     };
//!     let (now, block, message) = (Instant(0), [0; BLOCK_BYTES], [0; MESSAGE_BYTES_MAX]);
//!     let mut host = Host { now, disk, block, message, request: None, fenced: None };
//!     let memory = FixedMemory::<8, 24>::default();
//!     let mut mount = Mount::new(now, config, [number; SEED_BYTES], memory, NoService);
//!     loop {
//!         mount.turn(&mut host);
//!         if let Leadership::Lead { ballot, .. } = mount.leadership(host.now) {
//!             return (ballot, host.fenced);
//!         }
//!         let deadline = mount.next_deadline();
//!         host.wait(&mut mount, deadline);
//! #       assert!(host.now < Instant(60_000_000), "no leader after a minute");
//!     }
//! }
//!
//! struct Host<'a> {
//!     now: Instant,
//!     disk: &'a mut [[u8; BLOCK_BYTES]],
//!     block: [u8; BLOCK_BYTES],
//!     message: [u8; MESSAGE_BYTES_MAX],
//!     request: Option<DiskRequest>,
//!     fenced: Option<Ballot>,
//! }
//!
//! impl Platform for Host<'_> {
//!     // A real port sleeps here until the deadline, or until the disk or the network answers.
//!     fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, _: Option<Instant>) {
//!         self.now += Duration::from_millis(1);
//!         let Some(request) = self.request.take() else { return };
//!         let outcome = match request {
//!             DiskRequest::Read { first, .. } => DiskOutcome::Read(&self.disk[first.0 as usize]),
//!             DiskRequest::Write { first, .. } => {
//!                 self.disk[first.0 as usize] = self.block;
//!                 DiskOutcome::Done
//!             }
//!             DiskRequest::Flush { .. } => DiskOutcome::Done,
//!         };
//!         mount.handle_disk(self.now, request.id(), outcome);
//!     }
//!     // A real port switches the victim off, and answers only when that is certain.
//!     fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
//!         self.fenced = Some(request.victim.ballot);
//!         Some(FenceOutcome::Drained)
//!     }
//!     // A real port starts and stops its service here.
//!     fn follow(&mut self, _: Leadership) -> Option<Remains> { Some(Remains::Nothing) }
//!     fn now(&self) -> Instant { self.now }
//!     fn tell(&mut self, event: Event) { println!("{event:?}") }
//!     fn disk(&mut self, request: DiskRequest) { self.request = Some(request) }
//!     fn disk_buffer(&mut self) -> Option<&mut [u8]> {
//!         self.request.is_none().then_some(&mut self.block[..])
//!     }
//!     fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
//!         if let NetRequest::Connect(..) = request { Err(Closed) } else { Ok(()) }
//!     }
//!     fn message_buffer(&mut self) -> &mut [u8] { &mut self.message }
//!     fn send(&mut self, _: ConnId, _: usize) -> Result<(), Closed> { Err(Closed) }
//! }
//! ```
//!
//! # Features
//!
//! | feature | effect |
//! |---|---|
//! | none | Only [`Elector`] exists, and no cryptography is built |
//! | `client` | [`Mount`] exists, and is a plain client |
//! | `voter` (default) | Mounts can also vote and serve |
//! | `store` | The key-value store and its client: see `docs/internals/store.md` |
//! | `log`, `defmt` | Each event also goes to the crate of that name |
//! | `small` | The hash of the handshake takes less code and more time |
//! | `store-large` | Leads stores of format 4, with longer keys, lists and requests. Not for firmware |
//! | `key-table` | A table of 30 KiB makes the key of a connection three times as fast |
//! | `wide` | Faster encryption on a processor with 64 bits and vector registers |
//! | `rules-off` | Tests can switch safety rules off. Never use it with a real device |
//! | `testing` | The fuzzer gets the in-memory world of the unit tests. It needs `std` |
//!
//! # Where things are
//!
//! | folder | what it does |
//! |---|---|
//! | [`platform`] | All that a port reads: disk, network, fence, time, configuration, events |
//! | [`format`](mod@format) | The bytes of blocks and messages |
//! | `superblock` | Reads and writes the super block in its two copies |
//! | [`volume`] | Opens a volume before the first mount, and formats a blank disk |
//! | `election` | Elects a leader; `election::rules` has the decisions, without I/O |
//! | [`elector`] | The election alone, with a heartbeat on the disk instead of a network |
//! | `session` | The handshake; requests and answers that outlive a connection |
//! | `client` | Finds a server, joins, keeps in touch, leaves |
//! | [`server`] | Admits clients, keeps their records, evicts, lets them leave |
//! | `store` | A transactional key-value store on the same device, and its client |
//! | [`mount`] | Puts these together; `mount::leadership` says when to lead and when to step down |
//!
//! [`bounds`] has the fixed limits. [`safety`] names the rules that safety rests on.

#![no_std]
#![forbid(unsafe_code)]
// Formats and bounds have parts that only mounts use. The default build finds dead code.
#![cfg_attr(not(feature = "client"), allow(dead_code))]

mod base;
pub mod bounds;
pub mod elector;
pub mod format;
#[cfg(feature = "client")]
pub mod mount;
pub mod platform;
pub mod safety;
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
pub use platform::fence::{FenceOutcome, FenceRequest};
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
