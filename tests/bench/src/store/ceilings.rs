//! The rates that this machine's disk and network allow without any store.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use ostrakon_core::BlockNo;
use ostrakon_core::bounds::{BLOCK_BYTES, TRANSFER_BLOCKS_MAX};
use ostrakon_harness::failure::{During, Result};
use ostrakon_linux::disk::{Access, AlignedBuffer, DeviceFile};

use super::{CLIENTS, SMALL};
use crate::peers::fill;
use crate::report::number;

pub(super) const TEXT: &str = "\
Bare loops, without a store or encryption.";

pub(super) const HEAD: [&str; 3] = ["", "clients", "a second"];

const IMAGE_MIB: usize = 256;
const IMAGE_BLOCKS: u64 = ((IMAGE_MIB << 20) / BLOCK_BYTES) as u64;

pub(super) fn run(image: &Path, time: Duration) -> Result<Vec<Vec<String>>> {
    fill(image, IMAGE_MIB)?;
    let device = DeviceFile::open(image, Access::ReadWrite).during("opening an image")?;
    measure(&device, time).during("measuring the disk and the network")
}

fn measure(device: &DeviceFile, time: Duration) -> io::Result<Vec<Vec<String>>> {
    let mut counts = vec![("durable echo", 1, echo(1, time, appender(device, 1))?)];
    for clients in CLIENTS {
        counts.push(("echo", clients, echo(clients, time, || Ok(()))?));
    }
    let (until, length) = (Instant::now() + time, TRANSFER_BLOCKS_MAX as usize);
    let (mut append, mut blocks) = (appender(device, length), 0);
    while Instant::now() < until {
        append()?;
        blocks += length;
    }
    counts.push(("durable blocks", 1, blocks));
    let rows = counts.into_iter().map(|(name, clients, count)| {
        let rate = number(count as f64 / time.as_secs_f64());
        vec![name.to_owned(), clients.to_string(), rate]
    });
    Ok(rows.collect())
}

/// Each call writes the next `length` blocks durably.
fn appender(device: &DeviceFile, length: usize) -> impl FnMut() -> io::Result<()> {
    let (mut buffer, mut next) = (AlignedBuffer::blocks(length), 0);
    // Some disks do not store zeros.
    fastrand::fill(buffer.bytes_mut());
    move || {
        next = (next + length as u64) % IMAGE_BLOCKS;
        let written = device.write_at(BlockNo(next), buffer.bytes(), true);
        written.map_err(io::Error::other)
    }
}

/// Counts the round trips in this time. The server calls `work` before each answer.
fn echo(clients: usize, time: Duration, work: impl FnMut() -> io::Result<()>) -> io::Result<usize> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (mut client_ends, mut server_ends) = (Vec::new(), Vec::new());
    for _ in 0..clients {
        let mut client = TcpStream::connect(listener.local_addr()?)?;
        client.write_all(&[0; SMALL.value_bytes])?;
        client_ends.push(client);
        server_ends.push(listener.accept()?.0);
    }
    let until = Instant::now() + time;
    std::thread::scope(|scope| {
        let clients = scope.spawn(|| return_messages(&client_ends, until, || Ok(())));
        return_messages(&server_ends, until, work)?;
        clients.join().expect("the clients do not panic")
    })
}

/// Sends each message back, and counts the messages. A connection has only one at a time.
fn return_messages(
    streams: &[TcpStream],
    until: Instant,
    mut work: impl FnMut() -> io::Result<()>,
) -> io::Result<usize> {
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(streams.len()));
    for (index, stream) in streams.iter().enumerate() {
        stream.set_nodelay(true)?;
        let source = &mut SourceFd(&stream.as_raw_fd());
        poll.registry()
            .register(source, Token(index), Interest::READABLE)?;
    }
    let (mut message, mut count) = ([0; SMALL.value_bytes], 0);
    while let Some(left) = until.checked_duration_since(Instant::now()) {
        poll.poll(&mut events, Some(left))?;
        for event in &events {
            let mut stream = &streams[event.token().0];
            stream.read_exact(&mut message)?;
            work()?;
            stream.write_all(&message)?;
            count += 1;
        }
    }
    Ok(count)
}
