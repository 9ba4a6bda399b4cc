//! An insider knows the volume key but is not a real node. It connects like a client, and can send anything.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::format::VERSION;
use ostrakon_core::format::hello::{CHALLENGE_BYTES, HELLO_BYTES, Offer, REPLY_BYTES};
use ostrakon_core::format::wire::{Command, Greeting, Message, RequestId, Status, frame_length};
use ostrakon_core::session::handshake::{Entropy, Heard, Initiator, KeyPair, Secret};
use ostrakon_core::{BootId, HostId, Rid, SuperBlock};
use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::failure::{Failure, Result, ensure};
use ostrakon_linux::disk::Access;
use ostrakon_linux::entropy;
use ostrakon_linux::offline::Volume;

/// The key pair of all insiders, whatever rid they claim.
fn identity() -> KeyPair {
    KeyPair::draw(&mut Entropy::new([7; 32]))
}

/// Address of the server, and what every reader of the device knows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    pub(crate) port: SocketAddr,
    state: SuperBlock,
}

impl Target {
    pub(crate) fn read(port: SocketAddr, image: &Path) -> Result<Self> {
        let volume = Volume::open(image, Access::Read).map_err(|error| Failure::new(error.to_string()))?;
        Ok(Self {
            port,
            state: *volume.state(),
        })
    }

    fn secret(&self) -> Secret<'_> {
        Secret::from(&self.state)
    }

    /// A connection on which nothing was sent.
    pub(crate) fn connect(&self) -> Result<TcpStream> {
        let stream = TcpStream::connect_timeout(&self.port, TEST_TIMEOUT)
            .map_err(|error| Failure::new(error.to_string()))?;
        stream
            .set_read_timeout(Some(TEST_TIMEOUT))
            .map_err(|error| Failure::new(error.to_string()))?;
        Ok(stream)
    }

    /// The hello of a peer that knows the key, as a response to a challenge.
    pub(crate) fn hello(&self, challenge: &mut [u8; CHALLENGE_BYTES]) -> Result<(Initiator, Vec<u8>)> {
        self.hello_of(Offer::OURS, challenge)
    }

    /// The same, with this offer.
    fn hello_of(&self, offer: Offer, challenge: &mut [u8; CHALLENGE_BYTES]) -> Result<(Initiator, Vec<u8>)> {
        let mut line = Initiator::new(offer);
        let taken = line.take(&self.secret(), &identity(), challenge);
        ensure(taken.is_ok(), || "no challenge".to_owned())?;
        let mut hello = vec![0; HELLO_BYTES];
        let mut entropy = Entropy::new(entropy::bytes());
        line.hello(&self.secret(), &identity(), &mut entropy, &mut hello)
            .ok_or_else(|| Failure::new("no hello"))?;
        Ok((line, hello))
    }
}

/// Everything that the server has sent until it closed the connection.
pub(crate) fn until_closed(stream: &mut TcpStream) -> Result<Vec<u8>> {
    let mut received = Vec::new();
    match stream.read_to_end(&mut received) {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
            Err(Failure::new(format!("still open after {TEST_TIMEOUT:?}")))
        }
        // A reset also counts as closed.
        Ok(_) | Err(_) => Ok(received),
    }
}

/// A client that has greeted.
pub(crate) struct Insider {
    pub(crate) stream: TcpStream,
    line: Initiator,
    /// Everything that it has sent, as encrypted bytes.
    pub(crate) sent: Vec<Vec<u8>>,
}

impl Insider {
    /// Connects as a non-voting client.
    pub(crate) fn greet(target: &Target) -> Result<Self> {
        Self::greet_as(target, |_| {})
    }

    /// Connects with any claim about itself.
    pub(crate) fn greet_as(target: &Target, claims: impl FnOnce(&mut Greeting)) -> Result<Self> {
        let (insider, status) = Self::claim(target, claims)?;
        ensure(status == Status::Ok, || {
            format!("expected a welcome, received {status:?}")
        })?;
        Ok(insider)
    }

    /// The same, and also returns the server's response.
    pub(crate) fn claim(target: &Target, claims: impl FnOnce(&mut Greeting)) -> Result<(Self, Status)> {
        let mut insider = Self::handshake(target, Offer::OURS)?;
        insider.send(Command::GREETING, false, 0, &greeting(target, claims))?;
        let mut welcome = insider.receive()?;
        let received = insider.line.take(&target.secret(), &identity(), &mut welcome);
        let Ok((Heard::Frame(frame), _)) = received else {
            return Err(Failure::new(format!(
                "expected a response, received {received:?}"
            )));
        };
        let answer = Message::decode(frame).map_err(|error| Failure::new(error.to_string()))?;
        let status = answer.status;
        Ok((insider, status))
    }

    /// Connects with this offer, and also returns the server's offer. Both sides have proven that
    /// they know the key.
    pub(crate) fn handshake(target: &Target, offer: Offer) -> Result<Self> {
        let broken = |error: std::io::Error| Failure::new(format!("greeting: {error}"));
        let mut stream = target.connect()?;
        let mut challenge = [0; CHALLENGE_BYTES];
        stream.read_exact(&mut challenge).map_err(broken)?;
        let (mut line, hello) = target.hello_of(offer, &mut challenge)?;
        stream.write_all(&hello).map_err(broken)?;
        let mut reply = [0; REPLY_BYTES];
        stream.read_exact(&mut reply).map_err(broken)?;
        let received = line.take(&target.secret(), &identity(), &mut reply);
        let agrees = matches!(received, Ok((Heard::Reply(offer), _)) if offer.agree(Offer::OURS).is_some());
        ensure(agrees, || format!("expected a reply, received {received:?}"))?;
        Ok(Self {
            stream,
            line,
            sent: vec![hello],
        })
    }

    /// A message as encrypted bytes.
    pub(crate) fn sealed(&mut self, command: Command, answer: bool, id: u64, body: &[u8]) -> Vec<u8> {
        let message = Message {
            command,
            answer,
            status: Status::Ok,
            id: RequestId(id),
            released: RequestId(1),
            body,
        };
        let mut bytes = vec![0; MESSAGE_BYTES_MAX];
        let length = message.encode(&mut bytes).expect("a short body");
        let length = self.line.encrypt(&mut bytes, length).expect("an open session");
        bytes.truncate(length);
        bytes
    }

    pub(crate) fn send(&mut self, command: Command, answer: bool, id: u64, body: &[u8]) -> Result<()> {
        let bytes = self.sealed(command, answer, id, body);
        self.send_raw(&bytes)?;
        self.sent.push(bytes);
        Ok(())
    }

    pub(crate) fn send_raw(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream
            .write_all(bytes)
            .map_err(|error| Failure::new(format!("an insider that speaks: {error}")))
    }

    /// Reads one complete frame.
    fn receive(&mut self) -> Result<Vec<u8>> {
        let mut frame = Vec::new();
        while frame_length(&frame).ok().flatten().is_none() {
            let mut byte = [0];
            self.stream
                .read_exact(&mut byte)
                .map_err(|error| Failure::new(format!("an insider that listens: {error}")))?;
            frame.push(byte[0]);
        }
        Ok(frame)
    }
}

fn greeting(target: &Target, claims: impl FnOnce(&mut Greeting)) -> [u8; Greeting::BYTES] {
    let mut greeting = Greeting {
        volume: target.state.volume,
        format: VERSION,
        rid: Rid::new(u64::from_le_bytes(entropy::bytes()) | 1).expect("not 0"),
        voter: false,
        farewell: false,
        server: None,
        host: HostId(0),
        boot: BootId([0; 16]),
        addr: None,
    };
    claims(&mut greeting);
    let mut body = [0; Greeting::BYTES];
    greeting.encode(&mut body);
    body
}
