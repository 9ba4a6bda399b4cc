//! The network. It carries ordered streams of bytes, which arrive late, in pieces, or not at all.
//!
//! Everything is a segment in a connection's pipe, also the TCP handshake. If a link is cut or a machine has
//! no power, segments wait, as with retransmission. Delivery resumes when the path is restored. If a process
//! is gone, its machine answers with a reset.

mod conn;
mod impostor;
mod stranger;

pub use conn::{Conn, ConnKey, End, Owner, Pipe, Segment};
pub use impostor::ImpostorKind;
use ostrakon_core::{Closed, ConnId, NetRequest, ProofOfDeath};

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::format::hello::CHALLENGE_BYTES;

use super::clock::Time;
use super::host::{Input, ProcId};
use super::host_fault::HostFault;
use super::trace::note;
use super::world::{SimEvent, World, violate};

/// A connection takes this many bytes before its sender must wait.
const WINDOW_BYTES: usize = 4 * MESSAGE_BYTES_MAX;

/// Time between two checks whether a crowded listener has room again.
const BACKLOG_RETRY: Time = 10_000;

/// A network event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NetStep {
    /// The first segment from this end arrives.
    Arrive(ConnKey, usize),
    /// A connection attempt without a response fails.
    GiveUp(ConnKey),
    /// A connection waits until this process accepts it.
    RetryAccept(ProcId, ConnKey),
    /// A process may accept more input at this end.
    Offer(ConnKey, usize),
    /// A stranger uses its connection, or connects to this host.
    Stranger(stranger::StrangerAction),
}

/// All connections and listeners, and the cut links.
#[derive(Clone, Debug)]
pub struct Net {
    hosts: usize,
    /// Cut links, by sending and receiving host. The last host stands for the outside.
    cut: Vec<bool>,
    conns: BTreeMap<ConnKey, Conn>,
    next: ConnKey,
    listeners: BTreeMap<SocketAddr, ProcId>,
    /// Recent messages of processes, as strangers have heard them.
    captured: VecDeque<Vec<u8>>,
    /// The impostor of each host, if there is one.
    impostors: Vec<Option<ImpostorKind>>,
}

/// Number of messages that strangers remember.
const CAPTURED_MAX: usize = 64;

impl Net {
    /// A network without connections and without cut links.
    pub fn new(hosts: usize) -> Self {
        Self {
            hosts,
            cut: vec![false; (hosts + 1) * (hosts + 1)],
            conns: BTreeMap::new(),
            next: 0,
            listeners: BTreeMap::new(),
            captured: VecDeque::new(),
            impostors: vec![None; hosts],
        }
    }

    fn capture(&mut self, key: ConnKey, end: usize, bytes: &[u8]) {
        let of_process = |conn: &Conn| matches!(conn.ends[end].who, Owner::Process(..));
        if self.conns.get(&key).is_some_and(of_process) {
            if self.captured.len() == CAPTURED_MAX {
                self.captured.pop_front();
            }
            self.captured.push_back(bytes.to_vec());
        }
    }

    /// The number of the host that stands for the outside.
    pub const fn outside(&self) -> usize {
        self.hosts
    }

    const fn link(&self, from: usize, to: usize) -> usize {
        from * (self.hosts + 1) + to
    }

    /// Whether this direction of a link is cut.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut[self.link(from, to)]
    }

    /// Cuts or repairs one direction of a link.
    pub fn set_cut(&mut self, from: usize, to: usize, cut: bool) {
        let link = self.link(from, to);
        self.cut[link] = cut;
    }

    /// Whether all links work and there are no impostors.
    pub fn is_whole(&self) -> bool {
        self.cut.iter().all(|&cut| !cut) && self.impostors.iter().all(Option::is_none)
    }

    /// Whether an impostor answers at the address of this host.
    pub fn is_impersonated(&self, host: usize) -> bool {
        self.impostors.get(host).is_some_and(Option::is_some)
    }

    /// Whether one host cannot talk to the process on another one.
    pub fn is_out_of_reach(&self, from: usize, to: usize) -> bool {
        self.is_cut(from, to) || self.is_cut(to, from) || (from != to && self.is_impersonated(to))
    }

    /// The connection with this id.
    pub fn conn(&self, key: ConnKey) -> Option<&Conn> {
        self.conns.get(&key)
    }

    /// Connections with an open end on this host.
    pub fn conns_of(&self, host: usize) -> Vec<(ConnKey, usize)> {
        let ends = self
            .conns
            .iter()
            .flat_map(|(&key, conn)| [(key, 0, conn), (key, 1, conn)]);
        ends.filter(|(_, end, conn)| conn.ends[*end].open && conn.ends[*end].host == host)
            .map(|(key, end, _)| (key, end))
            .collect()
    }

    /// Ids of all connections.
    pub fn keys(&self) -> Vec<ConnKey> {
        self.conns.keys().copied().collect()
    }

    /// The process that listens at this address.
    pub fn listener(&self, addr: SocketAddr) -> Option<ProcId> {
        self.listeners.get(&addr).copied()
    }
}

impl World {
    /// Handles a network request of a process.
    pub(crate) fn net_request(
        &mut self,
        proc: ProcId,
        conns: &mut BTreeMap<ConnId, (ConnKey, usize)>,
        request: NetRequest,
    ) -> Result<(), Closed> {
        let host = self.procs[proc].host;
        note!(self, &self.procs[proc].name, "{request:?}");
        match request {
            NetRequest::Listen(addr) => {
                let taken =
                    self.has_fault(host, HostFault::PortTaken) || self.net.listeners.contains_key(&addr);
                if self.hosts[host].addr != addr || taken {
                    return Err(Closed);
                }
                self.net.listeners.insert(addr, proc);
            }
            NetRequest::Unlisten => self.close_listener(proc),
            NetRequest::Connect(id, addr) => {
                let target = self.hosts.iter().position(|host| host.addr == addr);
                let key = self.open_conn(
                    host,
                    Owner::Process(proc, id),
                    target.unwrap_or(self.net.outside()),
                );
                if conns.insert(id, (key, 0)).is_some() {
                    violate!(
                        self,
                        "connection {} is used twice by {}",
                        id.0,
                        self.procs[proc].name
                    );
                }
                let time_limit = self.dice.between(1_000_000, 3_000_000);
                self.after(time_limit, SimEvent::Net(NetStep::GiveUp(key)));
            }
            NetRequest::Close(id) => {
                if let Some((key, end)) = conns.remove(&id) {
                    self.close_end(key, end, Segment::Fin);
                }
            }
        }
        Ok(())
    }

    /// Asks for a connection to a host.
    pub(crate) fn open_conn(&mut self, host: usize, who: Owner, target: usize) -> ConnKey {
        self.net.next += 1;
        let key = self.net.next;
        self.net.conns.insert(
            key,
            Conn::new(End::new(host, who), End::new(target, Owner::Nobody)),
        );
        self.send_segment(key, 0, Segment::Syn);
        key
    }

    /// Sends a message of a process.
    pub(crate) fn transmit(&mut self, key: ConnKey, end: usize, bytes: &[u8]) {
        self.net.capture(key, end, bytes);
        let mut rest = bytes;
        while rest.len() > 1 && self.dice.chance(self.options.net.split_ppm) {
            let (head, tail) = rest.split_at(self.dice.between(1, rest.len() as u64 - 1) as usize);
            self.send_segment(key, end, Segment::Data(head.to_vec()));
            rest = tail;
        }
        self.send_segment(key, end, Segment::Data(rest.to_vec()));
    }

    /// Stores a process's death notice with its machine, to be sent when the process dies.
    pub(crate) fn entrust(&mut self, key: ConnKey, end: usize, proof: &ProofOfDeath) {
        if let Some(conn) = self.net.conns.get_mut(&key) {
            conn.ends[end].proof = Some(*proof);
        }
    }

    fn send_segment(&mut self, key: ConnKey, end: usize, segment: Segment) {
        let delay = self.options.net.delay.draw(&mut self.dice);
        let Some(conn) = self.net.conns.get_mut(&key) else {
            return;
        };
        let hosts = conn.ends.iter().filter_map(|end| self.hosts.get(end.host));
        let delay = delay + hosts.map(|host| host.net_lag).sum::<u64>();
        let pipe = &mut conn.pipes[end];
        if segment == Segment::Rst {
            pipe.segments.clear();
        }
        let at = (self.now + delay).max(pipe.last_at);
        pipe.last_at = at;
        pipe.segments.push_back((at, segment));
        if !pipe.scheduled {
            pipe.scheduled = true;
            self.at(at, SimEvent::Net(NetStep::Arrive(key, end)));
        }
    }

    /// Handles an event of the network.
    pub(crate) fn net_step(&mut self, step: NetStep) {
        match step {
            NetStep::Arrive(key, end) => self.arrive(key, end),
            NetStep::GiveUp(key) => self.give_up(key),
            NetStep::RetryAccept(proc, key) => self.deliver(proc, Input::Accept(key)),
            NetStep::Offer(key, end) => self.offer_end(key, end),
            NetStep::Stranger(action) => self.stranger_step(action),
        }
    }

    fn arrive(&mut self, key: ConnKey, from: usize) {
        let Some(conn) = self.net.conns.get(&key) else {
            return;
        };
        let to = 1 - from;
        let source = conn.ends[from].host;
        let target = conn.ends[to].host;
        let reaches = !self.net.is_cut(source, target) && self.is_reachable(conn, target);
        let Some(conn) = self.net.conns.get_mut(&key) else {
            return;
        };
        let pipe = &mut conn.pipes[from];
        pipe.scheduled = false;
        if !reaches {
            pipe.parked = true;
            return;
        }
        let Some((_, segment)) = pipe.segments.pop_front() else {
            return;
        };
        if let Some(&(at, _)) = pipe.segments.front() {
            pipe.scheduled = true;
            self.at(at, SimEvent::Net(NetStep::Arrive(key, from)));
        }
        self.take_segment(key, to, segment);
        self.offer_again_to_sender(key, from);
        self.remove_if_closed(key);
    }

    /// Whether the machine has power, and others can reach its listener.
    fn is_reachable(&self, conn: &Conn, target: usize) -> bool {
        let outside = target == self.net.outside();
        let is_unreachable_listener = |host: usize| self.hosts.get(host).is_some_and(|host| host.unreachable);
        let (from, to) = (conn.ends[0].host, conn.ends[1].host);
        let blocked = from != to && is_unreachable_listener(to);
        // An impostor also answers for a dead machine.
        let answers = |host: usize| self.hosts[host].power || self.net.is_impersonated(host);
        outside || (!blocked && answers(target))
    }

    fn take_segment(&mut self, key: ConnKey, to: usize, segment: Segment) {
        if !matches!(segment, Segment::Data(_)) {
            note!(self, "net", "{segment:?} of connection {key} arrives at {to}");
        }
        match segment {
            Segment::Syn => self.take_syn(key),
            Segment::SynAck => self.take_syn_ack(key),
            Segment::Data(bytes) => self.take_data(key, to, &bytes),
            Segment::Fin | Segment::Rst | Segment::Refuse => self.take_close(key, to),
        }
    }

    fn take_syn(&mut self, key: ConnKey) {
        let conn = &self.net.conns[&key];
        let target = conn.ends[1].host;
        if let Some(&Some(behavior)) = self.net.impostors.get(target)
            && conn.ends[0].host != target
            && matches!(conn.ends[0].who, Owner::Process(..))
        {
            return self.impostor_accepts(key, behavior);
        }
        let listener = self
            .hosts
            .get(target)
            .and_then(|host| self.net.listener(host.addr));
        let Some(proc) = listener else {
            self.send_segment(key, 1, Segment::Refuse);
            return;
        };
        let conn = self.net.conns.get_mut(&key).expect("it was there a moment ago");
        conn.ends[1].who = Owner::Backlog(proc);
        conn.ends[1].open = true;
        self.send_segment(key, 1, Segment::SynAck);
        self.deliver(proc, Input::Accept(key));
    }

    fn take_syn_ack(&mut self, key: ConnKey) {
        let conn = self.net.conns.get_mut(&key).expect("the segment came from it");
        let end = &conn.ends[0];
        if !end.open {
            self.send_segment(key, 0, Segment::Rst);
            return;
        }
        conn.established = true;
        match end.who {
            Owner::Process(proc, id) => self.deliver(proc, Input::Connected(key, id)),
            Owner::Stranger => self.stranger_connected(key),
            Owner::Backlog(_) | Owner::Impostor | Owner::Nobody => {}
        }
    }

    fn take_data(&mut self, key: ConnKey, to: usize, bytes: &[u8]) {
        let conn = self.net.conns.get_mut(&key).expect("the segment came from it");
        if !conn.ends[to].open {
            self.send_segment(key, to, Segment::Rst);
            return;
        }
        conn.ends[to].received.extend_from_slice(bytes);
        match conn.ends[to].who {
            Owner::Impostor => self.send_to_impostor(key),
            _ => self.offer_end(key, to),
        }
    }

    fn take_close(&mut self, key: ConnKey, to: usize) {
        let conn = self.net.conns.get_mut(&key).expect("the segment came from it");
        let end = &mut conn.ends[to];
        if !std::mem::take(&mut end.open) {
            return;
        }
        match end.who {
            Owner::Process(proc, id) => self.deliver(proc, Input::Closed(key, id)),
            // The connection was never accepted, so no process learns of its end.
            Owner::Backlog(_) | Owner::Stranger | Owner::Impostor | Owner::Nobody => {}
        }
    }

    fn give_up(&mut self, key: ConnKey) {
        if self
            .net
            .conns
            .get(&key)
            .is_some_and(|conn| !conn.established && conn.ends[0].open)
        {
            self.take_close(key, 0);
            self.remove_if_closed(key);
        }
    }

    /// Closes one end. The segment `last` tells the other end.
    pub(crate) fn close_end(&mut self, key: ConnKey, end: usize, last: Segment) {
        let Some(conn) = self.net.conns.get_mut(&key) else {
            return;
        };
        if std::mem::take(&mut conn.ends[end].open) {
            self.send_segment(key, end, last);
        }
    }

    /// Resets a connection at both ends.
    pub(crate) fn reset_conn(&mut self, key: ConnKey) {
        for end in 0..2 {
            self.send_segment(key, end, Segment::Rst);
        }
    }

    /// A process has learned that this end is closed. Input that it has not consumed is lost.
    pub(crate) fn forget_received(&mut self, key: ConnKey, end: usize) {
        if let Some(conn) = self.net.conns.get_mut(&key) {
            conn.ends[end].received.clear();
        }
        self.remove_if_closed(key);
    }

    /// Removes a connection that has no open end and no segments.
    fn remove_if_closed(&mut self, key: ConnKey) {
        let over = |conn: &Conn| {
            conn.ends.iter().all(|end| !end.open && end.received.is_empty())
                && conn.pipes.iter().all(|pipe| pipe.segments.is_empty())
        };
        if self.net.conns.get(&key).is_some_and(over) {
            self.net.conns.remove(&key);
        }
    }

    /// Whether more output than one message waits at this end.
    fn is_congested(&self, key: ConnKey, end: usize) -> bool {
        let conn = &self.net.conns[&key];
        conn.pipes[end].bytes() > WINDOW_BYTES + MESSAGE_BYTES_MAX
    }

    fn offer_again_to_sender(&mut self, key: ConnKey, end: usize) {
        let Some(conn) = self.net.conns.get(&key) else {
            return;
        };
        if conn.ends[end].open && !conn.ends[end].received.is_empty() {
            self.offer_end(key, end);
        }
    }

    /// Offers the input of this end to its process, which consumes whole messages.
    pub(crate) fn offer_end(&mut self, key: ConnKey, end: usize) {
        let Some(conn) = self.net.conns.get_mut(&key) else {
            return;
        };
        let (proc, id) = match conn.ends[end].who {
            Owner::Process(proc, id) => (proc, id),
            Owner::Stranger => {
                let heard = conn.ends[end].received.len();
                if heard > CHALLENGE_BYTES && self.options.rules == super::machine::Rules::Ours {
                    violate!(
                        self,
                        "a stranger heard {heard} bytes, expected a challenge and no more"
                    );
                }
                return;
            }
            Owner::Backlog(_) | Owner::Impostor | Owner::Nobody => return,
        };
        if !self.is_running(proc) {
            return self.deliver(proc, Input::Offer(key, end));
        }
        if self.is_congested(key, end) {
            return;
        }
        let host = self.procs[proc].host;
        let mut process = self.take_process(host);
        let now = self.hosts[host].clock.local(self.now);
        let received = &mut self
            .net
            .conns
            .get_mut(&key)
            .expect("it was there a moment ago")
            .ends[end]
            .received;
        let mut taken = 0;
        while taken < received.len() {
            match process.mount.handle_bytes(now, id, &mut received[taken..]) {
                0 => break,
                consumed => taken += consumed,
            }
        }
        assert!(taken <= received.len(), "more bytes were taken than were offered");
        received.drain(..taken);
        self.put_process(host, process);
        self.touch(host);
    }

    /// Lets all waiting segments continue, because links were repaired or a machine has power again.
    pub(crate) fn wake_pipes(&mut self) {
        let mut resent = Vec::new();
        for (&key, conn) in &mut self.net.conns {
            for (end, pipe) in conn.pipes.iter_mut().enumerate() {
                if std::mem::take(&mut pipe.parked) && !pipe.segments.is_empty() {
                    pipe.scheduled = true;
                    resent.push((key, end));
                }
            }
        }
        for (key, end) in resent {
            // Retransmission timers back off, so a longer cut is noticed later.
            let after = self.dice.scattered(1_000, 1_000_000);
            self.after(after, SimEvent::Net(NetStep::Arrive(key, end)));
        }
    }

    /// Closes the listener of this process, and refuses the connections that wait there.
    pub(crate) fn close_listener(&mut self, proc: ProcId) {
        self.net.listeners.retain(|_, listener| *listener != proc);
        for key in self.net.keys() {
            if self.net.conns[&key].ends[1].who == Owner::Backlog(proc) {
                self.close_end(key, 1, Segment::Rst);
            }
        }
    }

    /// Closes all connections of a dead process. If its machine is dead too (`silent`), the peers
    /// do not learn of it. Otherwise the machine proves the death, unless what would do that has died
    /// with the process.
    pub(crate) fn abandon_conns(&mut self, proc: ProcId, silent: bool) {
        let proves = !self.dice.chance(self.options.net.unproven_ppm);
        self.net.listeners.retain(|_, listener| *listener != proc);
        for key in self.net.keys() {
            for end in 0..2 {
                let conn = self
                    .net
                    .conns
                    .get_mut(&key)
                    .expect("no connection goes while ends are closed");
                let own = match conn.ends[end].who {
                    Owner::Process(owner, _) | Owner::Backlog(owner) => owner == proc,
                    Owner::Stranger | Owner::Impostor | Owner::Nobody => false,
                };
                if own {
                    conn.ends[end].received.clear();
                }
                if own && silent {
                    conn.ends[end].open = false;
                    conn.pipes[end].segments.clear();
                } else if own {
                    match conn.ends[end].proof {
                        Some(ProofOfDeath(frame)) if proves && conn.ends[end].open => {
                            self.transmit(key, end, &frame);
                            self.close_end(key, end, Segment::Fin);
                        }
                        _ => self.close_end(key, end, Segment::Rst),
                    }
                }
            }
            self.remove_if_closed(key);
        }
    }

    /// The process accepts a connection, or closes it if it is at capacity.
    pub(crate) fn accept(&mut self, proc: ProcId, key: ConnKey, process: &mut super::host::Process) {
        let waits = |conn: &Conn| conn.ends[1].open && conn.ends[1].who == Owner::Backlog(proc);
        if !self.net.conns.get(&key).is_some_and(waits) {
            return;
        }
        let host = self.procs[proc].host;
        let now = self.hosts[host].clock.local(self.now);
        if !process.mount.may_accept(now) {
            return self.after(BACKLOG_RETRY, SimEvent::Net(NetStep::RetryAccept(proc, key)));
        }
        match process.mount.handle_accept(now) {
            None => self.close_end(key, 1, Segment::Fin),
            Some(id) => {
                process.conns.insert(id, (key, 1));
                let conn = self.net.conns.get_mut(&key).expect("it was there a moment ago");
                conn.ends[1].who = Owner::Process(proc, id);
                self.after(0, SimEvent::Net(NetStep::Offer(key, 1)));
            }
        }
    }
}
