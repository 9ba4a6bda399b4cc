//! A lock server with deliberate faults, for `tests/lifecycle.rs`. Environment variables select its build.
//! Its client sends each line of stdin, and prints each result as an event.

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
}

fn print(text: impl std::fmt::Display) {
    println!(r#"{{"event": "result", "text": {:?}}}"#, text.to_string());
}

fn open(device: &str, spec: Spec) -> std::io::Result<Connection> {
    let timeout = Duration::from_millis(setting("TIMEOUT_MS").unwrap_or(120_000).into());
    match setting("HOST") {
        Some(host) => Connection::open_fenced(device, spec, [127, 0, 0, host as u8].into(), timeout),
        None => Connection::open(device, spec, timeout),
    }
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
    if setting("HOST").is_some() {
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
        _ => {}
    }
    run_voter(spec, Locks, &arguments[2..])
}
