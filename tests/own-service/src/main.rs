//! A highly available ID allocator, with 16 locks and fencing tokens.

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use ostrakon_linux::durable::{Application, Buffer, Connection, Error, Request, Rid, Spec, run_voter};

/// The state is an array of 64-bit words: the last ID, and then each lock's holder.
const STATE_BYTES: usize = 8 * (1 + 16);
/// The name, the version, and the limits in bytes for the state and for each message.
const SPEC: Spec = Spec::new("allocator", 1, STATE_BYTES, 32);
const FREE: [u8; 8] = [0; 8];
const INVALID: Error = Error::Rejected(1);

struct Allocator;

impl Application for Allocator {
    fn apply(
        &self,
        state: &mut Buffer<'_>,
        request: &Request<'_>,
        out: &mut Buffer<'_>,
    ) -> Result<(), Error> {
        state.resize(STATE_BYTES)?;
        let (last, holders) = state.as_chunks_mut().0.split_first_mut().ok_or(INVALID)?;
        let mut next_id = || -> String {
            let id = u64::from_le_bytes(*last) + 1;
            *last = id.to_le_bytes();
            id.to_string()
        };
        let line = str::from_utf8(request.body).map_err(|_| INVALID)?;
        let (verb, lock) = line.split_once(' ').unwrap_or((line, ""));
        let holder = lock.parse().ok().and_then(|lock: usize| holders.get_mut(lock));
        let client = request.client.value().to_le_bytes();
        match (verb, holder) {
            ("next", None) => out.extend(next_id().as_bytes()),
            // The fencing token is a new ID, so it exceeds that of every earlier holder.
            ("lock", Some(holder)) if *holder == FREE || *holder == client => {
                *holder = client;
                out.extend(format!("token {}", next_id()).as_bytes())
            }
            ("lock", Some(_)) => out.extend(b"busy"),
            ("unlock", Some(holder)) if *holder == client => {
                *holder = FREE;
                out.extend(b"unlocked")
            }
            _ => Err(INVALID),
        }
    }

    fn reclaim(&self, state: &mut Buffer<'_>, client: Rid) {
        for holder in state.as_chunks_mut().0.iter_mut().skip(1) {
            if *holder == client.value().to_le_bytes() {
                *holder = FREE;
            }
        }
    }

    /// A backup lacks the later IDs. They grow by less than one per microsecond, so the time exceeds them all.
    fn restored(&self, state: &mut Buffer<'_>) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        if state.resize(STATE_BYTES).is_ok() {
            let last = &mut state.as_chunks_mut().0[0];
            *last = now.max(u64::from_le_bytes(*last)).to_le_bytes();
        }
    }
}

/// Sends each line of stdin as a request, and prints its response.
fn run_client(device: &str) -> Result<ExitCode, Box<dyn std::error::Error>> {
    // The timeout of each call must outlast a failover.
    let connection = Connection::open(device, SPEC, Duration::from_secs(60))?;
    for line in std::io::stdin().lines() {
        println!("{}", connection.call(line?.as_bytes())?.escape_ascii());
    }
    Ok(ExitCode::SUCCESS)
}

fn main() -> ExitCode {
    // Optional: a second process of this program then reports a leader's crash at once.
    ostrakon_linux::net::reporter::enable();
    let arguments: Vec<_> = std::env::args().collect();
    let result = match &arguments[..] {
        [_, role, options @ ..] if role == "voter" => Ok(run_voter(SPEC, Allocator, options)),
        [_, role, device] if role == "client" => run_client(device),
        _ => Err("usage: allocator voter DEVICE OPTIONS | allocator client DEVICE".into()),
    };
    result.unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::FAILURE
    })
}
