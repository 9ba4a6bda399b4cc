//! An extent allocator whose clients write directly to a shared data disk.

use std::process::ExitCode;
use std::sync::mpsc;
use std::time::{Duration, SystemTime};

use ostrakon_linux::durable::{Application, Buffer, Connection, Error, Request, Rid, Spec, run_voter};

/// The state is an array of 64-bit words: a header with the last generation, and each extent's owner.
const HEADER_WORDS: usize = 2;
const STATE_BYTES: usize = 8 * (HEADER_WORDS + 16);
const SPEC: Spec = Spec::new("extents", 2, STATE_BYTES, 16).with_fenced_clients(32);
const FREE: [u8; 8] = [0; 8];
const NO_SPACE: Error = Error::Rejected(1);

struct Extents;

impl Application for Extents {
    fn upgrade(&self, state: &mut Buffer<'_>, from_version: u32) -> Result<(), Error> {
        if from_version != 1 {
            return Err(Error::WrongApplication);
        }
        state.resize(STATE_BYTES)?;
        state[8..].rotate_right(8);
        Ok(())
    }

    /// Each request allocates an extent. The response has its index, and a generation that never repeats.
    fn apply(&self, state: &mut Buffer<'_>, call: &Request<'_>, out: &mut Buffer<'_>) -> Result<(), Error> {
        state.resize(STATE_BYTES)?;
        let (header, owners) = state.as_chunks_mut().0.split_at_mut(HEADER_WORDS);
        let index = owners.iter().position(|owner| *owner == FREE).ok_or(NO_SPACE)?;
        owners[index] = call.client.value().to_le_bytes();
        header[0] = (u64::from_le_bytes(header[0]) + 1).to_le_bytes();
        out.extend(&(index as u64).to_le_bytes())?;
        out.extend(&header[0])
    }

    /// Runs only once the client can no longer write.
    fn reclaim(&self, state: &mut Buffer<'_>, client: Rid) {
        for owner in state.as_chunks_mut().0.iter_mut().skip(HEADER_WORDS) {
            if *owner == client.value().to_le_bytes() {
                *owner = FREE;
            }
        }
    }

    /// Generations grow by less than one per microsecond, so the time exceeds all that were issued.
    fn restored(&self, state: &mut Buffer<'_>) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        if state.resize(STATE_BYTES).is_ok() {
            let last = &mut state.as_chunks_mut().0[0];
            *last = now.max(u64::from_le_bytes(*last)).to_le_bytes();
        }
    }
}

type AnyError = Box<dyn std::error::Error>;

/// The lines of stdin, until it ends or a signal asks this process to stop.
fn input_lines() -> Result<impl Iterator<Item = String>, AnyError> {
    let (send, lines) = mpsc::sync_channel(0);
    let interrupt = send.clone();
    ctrlc::set_handler(move || drop(interrupt.send(None)))?;

    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            let _ = send.send(Some(line));
        }
        send.send(None)
    });
    Ok(lines.into_iter().map_while(|line| line))
}

/// Allocates an extent, and writes each line to it.
fn write_lines(connection: &Connection) -> Result<(), AnyError> {
    let lines = input_lines()?;
    let response = connection.call(b"")?;
    let [index, generation] = [0, 1].map(|at| u64::from_le_bytes(response.as_chunks().0[at]));
    println!("extent {index}, generation {generation}");

    for line in lines {
        let mut extent = [0; 4096];
        let start = extent.get_mut(..line.len()).ok_or("a line exceeds 4,096 bytes")?;
        start.copy_from_slice(line.as_bytes());
        connection.write_at(0, &extent, index * 4096)?;
    }
    Ok(())
}

fn run_client(volume: &str, disk: &str, address: &str) -> Result<ExitCode, AnyError> {
    let timeout = Duration::from_secs(60);
    let connection = Connection::open_with_disks(volume, SPEC, address.parse()?, &[disk], timeout)?;

    let written = write_lines(&connection);
    // Also after an error, so that the leader need not fence this host.
    connection.close()?;
    written.map(|()| ExitCode::SUCCESS)
}

fn main() -> ExitCode {
    ostrakon_linux::net::reporter::enable();
    let arguments: Vec<_> = std::env::args().collect();
    let result = match &arguments[..] {
        [_, role, options @ ..] if role == "voter" => Ok(run_voter(SPEC, Extents, options)),
        [_, role, volume, disk, address] if role == "client" => run_client(volume, disk, address),
        _ => Err("usage: extents voter VOLUME OPTIONS | extents client VOLUME DISK ADDRESS".into()),
    };
    result.unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::FAILURE
    })
}
