//! The platform of one node. It records every request, and the world answers later.

extern crate std;

use core::net::SocketAddr;
use std::vec;
use std::vec::Vec;

use super::net::Output;
use super::{Disk, DiskFault, Io, Port};
use crate::bounds::{BLOCK_BYTES, MESSAGE_BYTES_MAX, TRANSFER_BLOCKS_MAX};
use crate::format::SUPER_COPIES;
use crate::{
    Ballot, Closed, ConnId, DiskRequest, Duration, Event, FenceOutcome, FenceRequest, Instant, Leadership,
    Memory, Mount, NetRequest, Platform, ProofOfDeath, Remains, Service,
};

/// More calls than this in one turn count as endless.
const CALLS_MAX: usize = 4_096;
/// A node must have fewer disk requests under way than this.
const IOS_MAX: usize = 256;

#[derive(Default)]
pub struct Host {
    // A test sets these.
    pub alive: bool,
    /// The process is stopped, and may go on later.
    pub frozen: bool,
    /// The platform does not step down when it is asked to.
    pub busy: bool,
    pub can_listen: bool,
    pub sends_fail: bool,
    /// Network requests get no answer. Only a platform that polls the mount by itself can do this.
    pub ignores_net: bool,
    /// What happens to a connect to this host.
    pub port: Port,
    /// A fault that hits only the disk requests of this host.
    pub fault: Option<DiskFault>,
    /// A disk that this host has in place of the shared one.
    pub own_disk: Option<Disk>,
    /// How much longer a disk request takes here than on other hosts.
    pub slower: Duration,
    /// How long the process stands still before it next sets its watchdog.
    pub stall_before_guard: Duration,

    // The history of the node.
    pub events: Vec<Event>,
    pub asked: Vec<(Instant, DiskRequest)>,
    /// Writes that succeeded.
    pub writes: u64,
    pub connects: Vec<Instant>,
    pub messages: usize,
    /// Victims of the fence requests that were answered, with any outcome.
    pub fenced: Vec<Ballot>,

    // Requests under way.
    pub ios: Vec<Io>,
    pub fencing: Vec<Ballot>,
    pub listening: bool,
    pub(super) connecting: Option<(ConnId, SocketAddr)>,
    pub(super) outputs: Vec<(ConnId, Output)>,

    pub(crate) blocks: Vec<u8>,
    message: Vec<u8>,
    addr: Option<SocketAddr>,
    now: Instant,
    latency: Duration,
    calls: usize,
    /// The time of the watchdog.
    guarded: Option<Instant>,
}

impl Host {
    pub(super) fn new(addr: SocketAddr) -> Self {
        Self {
            alive: true,
            can_listen: true,
            blocks: vec![0; TRANSFER_BLOCKS_MAX as usize * BLOCK_BYTES],
            message: vec![0; MESSAGE_BYTES_MAX],
            addr: Some(addr),
            ..Self::default()
        }
    }

    /// Whether the node has ever asked for a fence.
    pub fn asked_to_fence(&self) -> bool {
        !self.fencing.is_empty() || !self.fenced.is_empty()
    }

    pub(super) fn runs(&self) -> bool {
        self.alive && !self.frozen
    }

    pub(super) fn begin_turn(&mut self, now: Instant, latency: Duration) {
        (self.now, self.latency, self.calls) = (now, latency, 0);
    }

    fn count_call(&mut self) {
        self.calls += 1;
        assert!(self.calls < CALLS_MAX, "a turn never ends");
    }
}

impl Platform for Host {
    fn now(&self) -> Instant {
        self.now
    }

    fn wait<M: Memory, S: Service>(&mut self, _mount: &mut Mount<M, S>, _deadline: Option<Instant>) {
        panic!("a turn does not wait");
    }

    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        if let Leadership::Lead { until, .. } = leadership {
            assert_eq!(
                self.guarded,
                Some(until),
                "the host may freeze as soon as it acts"
            );
            assert!(self.now < until, "the watchdog was set too late for this order");
        }
        (!self.busy).then_some(Remains::Nothing)
    }

    fn guard(&mut self, until: Option<Instant>) {
        self.now += core::mem::take(&mut self.stall_before_guard);
        self.guarded = until;
    }

    fn supports_lease(&self) -> bool {
        true
    }

    fn tell(&mut self, event: Event) {
        self.count_call();
        self.events.push(event);
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.count_call();
        match request {
            NetRequest::Listen(addr) => {
                assert_eq!(Some(addr), self.addr);
                self.listening = self.can_listen;
                return self.listening.then_some(()).ok_or(Closed);
            }
            NetRequest::Unlisten => self.listening = false,
            NetRequest::Connect(conn, to) => {
                self.connects.push(self.now);
                self.connecting = Some((conn, to));
            }
            NetRequest::Close(conn) => {
                self.connecting.take_if(|(connecting, _)| *connecting == conn);
                self.outputs.push((conn, Output::Close));
            }
        }
        Ok(())
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        self.count_call();
        if self.sends_fail {
            return Err(Closed);
        }
        self.messages += 1;
        let bytes = self.message[..length].to_vec();
        self.outputs.push((conn, Output::Bytes(bytes)));
        Ok(())
    }

    fn entrust(&mut self, conn: ConnId, proof: &ProofOfDeath) {
        self.outputs.push((conn, Output::Proof(*proof)));
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        self.count_call();
        self.fencing.push(request.victim.ballot);
        None
    }

    fn has_power_fence(&self) -> bool {
        false
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        Some(&mut self.blocks)
    }

    fn disk(&mut self, request: DiskRequest) {
        let mut bytes = Vec::new();
        if let DiskRequest::Write { first, count, .. } = request {
            assert!(first >= SUPER_COPIES[0], "block {first} is the boot loader's");
            bytes.extend_from_slice(&self.blocks[..count as usize * BLOCK_BYTES]);
        }
        let due = self.now + self.latency + self.slower;
        self.asked.push((self.now, request));
        self.ios.push(Io { request, bytes, due });
        assert!(self.ios.len() < IOS_MAX, "too many disk requests are under way");
    }
}
