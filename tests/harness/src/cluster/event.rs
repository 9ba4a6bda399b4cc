//! One line that a node printed with `--json`.

use std::net::SocketAddr;
use std::time::Instant;

use serde_json::Value;

use super::NodeId;
use crate::failure::{During, Failure, Result};

/// Kind of an event, named as in the JSON lines.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The node has accepted the superblock.
    Started,
    /// A leader accepted the node's greeting.
    Connected,
    /// The node lost its connection to the leader.
    Disconnected,
    /// The node won the election.
    Elected,
    /// The node's ballot is sealed.
    Sealed,
    /// The node listens, and its address is published.
    Serving,
    /// A newer leader takes over.
    Superseded,
    /// The node requests that a predecessor be fenced.
    Fencing,
    /// The fence was confirmed.
    Fenced,
    /// The node stopped serving.
    StoppedServing,
    /// The node begins to leave.
    Unmounting,
    /// The node has left.
    Unmounted,
    /// A server evicted the node.
    Evicted,
    /// An error.
    Error,
    /// Any other kind, by its name.
    Other(String),
}

impl Kind {
    fn from_name(name: &str) -> Self {
        match name {
            "started" => Self::Started,
            "connected" => Self::Connected,
            "disconnected" => Self::Disconnected,
            "elected" => Self::Elected,
            "sealed" => Self::Sealed,
            "serving" => Self::Serving,
            "superseded" => Self::Superseded,
            "fencing" => Self::Fencing,
            "fenced" => Self::Fenced,
            "stopped_serving" => Self::StoppedServing,
            "unmounting" => Self::Unmounting,
            "unmounted" => Self::Unmounted,
            "evicted" => Self::Evicted,
            "error" => Self::Error,
            other => Self::Other(other.to_owned()),
        }
    }
}

/// One event.
#[derive(Clone, Debug)]
pub struct Event {
    /// Kind of the event.
    pub kind: Kind,
    /// The node's rid, 16 hex digits.
    pub rid: Option<String>,
    /// Term in the event.
    pub term: Option<u64>,
    /// Server address in the event.
    pub server_addr: Option<SocketAddr>,
    /// The whole JSON object.
    pub object: Value,
}

impl Event {
    /// Parses one line.
    pub fn parse(line: &str) -> Result<Self> {
        let object: Value = serde_json::from_str(line).during(format!("reading the event {line:?}"))?;
        let name = object["event"]
            .as_str()
            .ok_or_else(|| Failure::new(format!("a line without an event: {line:?}")))?;
        let server_addr = match &object["server_addr"] {
            Value::String(text) => Some(text.parse().during(format!("reading the address {text:?}"))?),
            _ => None,
        };
        Ok(Self {
            kind: Kind::from_name(name),
            rid: object["rid"].as_str().map(str::to_owned),
            term: object["term"].as_u64(),
            server_addr,
            object,
        })
    }

    /// A text field of the object.
    pub fn text(&self, field: &str) -> Option<&str> {
        self.object[field].as_str()
    }
}

/// An event, its node, and when its line arrived.
#[derive(Clone, Debug)]
pub struct Record {
    /// The node that printed it.
    pub node: NodeId,
    /// When its line arrived.
    pub seen: Instant,
    /// The event.
    pub event: Event,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_event_line() {
        let line =
            r#"{"event":"serving","rid":"00000000000000ff","at_ms":12,"term":3,"server_addr":"[::1]:7"}"#;
        let event = Event::parse(line).expect("a good line");
        assert_eq!(event.kind, Kind::Serving);
        assert_eq!(event.rid.as_deref(), Some("00000000000000ff"));
        assert_eq!(event.term, Some(3));
        assert_eq!(event.server_addr, Some("[::1]:7".parse().expect("an address")));
    }

    #[test]
    fn line_that_is_not_an_event_is_rejected() {
        for line in [
            "",
            "panicked",
            "{}",
            r#"{"event":7}"#,
            r#"{"event":"x","server_addr":"nowhere"}"#,
        ] {
            assert!(Event::parse(line).is_err(), "{line:?} was taken for an event");
        }
    }
}
