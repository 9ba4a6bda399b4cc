//! A lock server with deliberate faults, for `tests/lifecycle.rs`. Environment variables select its build.
//! Its client sends each line of stdin, and prints each result as an event.

use std::os::unix::fs::FileExt;
use std::process::ExitCode;
use std::time::Duration;

use ostrakon_linux::durable::{Application, Buffer, Connection, Error, Request, Rid, Spec, run_voter};

fn setting(name: &str) -> Option<u32> {
    std::env::var(name).ok()?.parse().ok()
}

/// The state has each lock's holder. A request is a lock's number, which is not checked.
struct Locks;

impl Application for Locks {
    fn apply(&self, state: &mut Buffer<'_>, call: &Request<'_>, out: &mut Buffer<'_>) -> Result<(), Error> {
        state.resize(32)?;
        let holder = &mut state.as_chunks_mut().0[usize::from(call.body[0] - b'0')];
        if *holder != [0; 8] {
            return out.extend(b"busy");
        }
        *holder = call.client.value().to_le_bytes();
        out.extend(b"granted")
    }

    fn reclaim(&self, state: &mut Buffer<'_>, client: Rid) {
        assert!(setting("RECLAIM_PANICS").is_none());
        for holder in state.as_chunks_mut().0 {
            if *holder == client.value().to_le_bytes() {
                holder.fill(0);
            }
        }
    }

    fn upgrade(&self, _: &mut Buffer<'_>, from_version: u32) -> Result<(), Error> {
        (setting("CONVERTS") == Some(from_version))
            .then_some(())
            .ok_or(Error::WrongApplication)
    }

    fn restored(&self, _: &mut Buffer<'_>) {}
}

/// The same with only the required methods.
struct WithoutRestored;

impl Application for WithoutRestored {
    fn apply(&self, state: &mut Buffer<'_>, call: &Request<'_>, out: &mut Buffer<'_>) -> Result<(), Error> {
        Locks.apply(state, call, out)
    }

    fn reclaim(&self, state: &mut Buffer<'_>, client: Rid) {
        Locks.reclaim(state, client);
    }
}

fn print(text: impl std::fmt::Display) {
    println!(r#"{{"event": "result", "text": {:?}}}"#, text.to_string());
}

fn open(device: &str, spec: Spec) -> std::io::Result<Connection> {
    let timeout = Duration::from_millis(setting("TIMEOUT_MS").unwrap_or(120_000).into());
    let Ok(address) = std::env::var("ADDRESS") else {
        return Connection::open(device, spec, timeout);
    };

    let address = address.parse().expect("an IP address");
    match std::env::var("DISK").as_deref() {
        Ok("none") => Connection::open_fenced(device, spec, address, timeout),
        disk => Connection::open_with_disks(device, spec, address, &[disk.unwrap_or("data")], timeout),
    }
}

/// Writes with Rust's default options, and keeps the file open.
fn write_to_cache(path: &str) {
    let file = std::fs::File::options()
        .write(true)
        .open(path)
        .expect("it exists");
    file.write_all_at(&[b'c'; 4096], 0).expect("the cache takes it");
    std::mem::forget(file);
}

/// Each of four threads writes its own block.
fn write_at_once(connection: &Connection) -> std::io::Result<()> {
    std::thread::scope(|scope| {
        let threads = [0, 1, 2, 3].map(|block: u8| {
            scope.spawn(move || connection.write_at(0, &[b'0' + block; 4096], u64::from(block) * 4096))
        });
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no thread panics"))
    })
}

/// Closes as soon as it must, but checks that rarely.
fn run_writer(device: &str, spec: Spec) {
    let connection = open(device, spec).expect("a leader registers it");
    print("open");
    while !connection.must_close() {
        std::thread::sleep(Duration::from_millis(700));
    }
    print(format_args!("{:?}", connection.close()));
}

fn run_client(device: &str, spec: Spec) {
    let mut connection = match open(device, spec) {
        Ok(connection) => connection,
        Err(error) => return print(error),
    };
    for line in std::io::stdin().lines().map_while(Result::ok) {
        match line.as_str() {
            "rid" => print(connection.rid()),
            "drop" => return,
            "write" => match write_at_once(&connection) {
                Ok(()) => print("written"),
                Err(error) => print(error),
            },
            "must-close" => print(connection.must_close()),
            path if path.starts_with('/') => {
                write_to_cache(path);
                print("cached");
            }
            "reopen" => {
                print(format_args!("{:?}", connection.close()));
                connection = loop {
                    if let Ok(connection) = open(device, spec) {
                        break connection;
                    }
                };
            }
            _ => match connection.call(line.as_bytes()) {
                Ok(response) => print(response.escape_ascii()),
                Err(error) => print(format_args!("{error:?}")),
            },
        }
    }
    connection.close().expect("a leader records the promise");
}

fn main() -> ExitCode {
    let state_bytes = setting("STATE_BYTES").unwrap_or(64) as usize;
    let mut spec = Spec::new("locks", setting("VERSION").unwrap_or(1), state_bytes, 8);
    if std::env::var_os("ADDRESS").is_some() {
        spec = spec.with_fenced_clients(4);
    }
    let arguments: Vec<_> = std::env::args().collect();
    let device = arguments[2].clone();
    match arguments[1].as_str() {
        "client" => {
            run_client(&device, spec);
            return ExitCode::SUCCESS;
        }
        "both" => drop(std::thread::spawn(move || run_client(&device, spec))),
        "writer" => {
            let writer = std::thread::spawn(move || run_writer(&device, spec));
            let code = run_voter(spec, Locks, &arguments[2..]);
            writer.join().expect("the writer does not panic");
            return code;
        }
        _ if setting("LACKS_RESTORED").is_some() => return run_voter(spec, WithoutRestored, &arguments[2..]),
        _ => {}
    }
    run_voter(spec, Locks, &arguments[2..])
}
