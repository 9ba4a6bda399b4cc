//! One connection: two ends, and a pipe in each direction.

use std::collections::VecDeque;

use ostrakon_core::{ConnId, ProofOfDeath};

use crate::clock::Time;
use crate::host::ProcId;

/// Unique id of a connection.
pub type ConnKey = u64;

/// Owner of an end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owner {
    /// A process, and its id of the connection.
    Process(ProcId, ConnId),
    /// A process that listens, and has not accepted the connection yet.
    Backlog(ProcId),
    /// An unauthenticated peer.
    Stranger,
    /// An impostor, which answers in place of a host.
    Impostor,
    /// Nobody yet.
    Nobody,
}

/// One end of a connection.
#[derive(Clone, Debug)]
pub struct End {
    /// The machine.
    pub host: usize,
    /// The owner.
    pub who: Owner,
    /// Whether this end is open. Its owner or an arriving segment may close it.
    pub open: bool,
    /// Bytes that have arrived, but were not consumed.
    pub received: Vec<u8>,
    /// What the machine sends when the owner has died.
    pub proof: Option<ProofOfDeath>,
}

impl End {
    /// An end on this machine.
    pub const fn new(host: usize, who: Owner) -> Self {
        Self {
            host,
            who,
            open: !matches!(who, Owner::Nobody),
            received: Vec::new(),
            proof: None,
        }
    }
}

/// A segment in transit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Segment {
    /// Asks for a connection.
    Syn,
    /// Accepts the connection.
    SynAck,
    /// Refuses the connection, because nobody listens.
    Refuse,
    /// Bytes.
    Data(Vec<u8>),
    /// Closes the connection, after all data before it.
    Fin,
    /// Resets the connection. Data in transit may be lost.
    Rst,
}

/// One direction of a connection.
#[derive(Clone, Debug, Default)]
pub struct Pipe {
    /// Segments in transit, and when they arrive.
    pub segments: VecDeque<(Time, Segment)>,
    /// Whether the arrival of the first segment is in the event queue.
    pub scheduled: bool,
    /// Whether the first segment waits because it could not get through.
    pub parked: bool,
    /// When the last segment arrives.
    pub last_at: Time,
}

impl Pipe {
    /// Number of bytes in transit.
    pub fn bytes(&self) -> usize {
        let sizes = self.segments.iter().map(|(_, segment)| match segment {
            Segment::Data(bytes) => bytes.len(),
            _ => 0,
        });
        sizes.sum()
    }
}

/// A connection.
#[derive(Clone, Debug)]
pub struct Conn {
    /// The end that asked for the connection, and the other end.
    pub ends: [End; 2],
    /// The pipe from each end to the other.
    pub pipes: [Pipe; 2],
    /// Whether the asking end knows that the connection was accepted.
    pub established: bool,
}

impl Conn {
    /// A connection that was not asked for yet.
    pub fn new(from: End, to: End) -> Self {
        Self {
            ends: [from, to],
            pipes: [Pipe::default(), Pipe::default()],
            established: false,
        }
    }
}
