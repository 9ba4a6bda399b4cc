//! The example of a port works: two controllers on one file, of which one is killed.

#![forbid(unsafe_code)]

use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

/// Cargo builds the examples of a package with its tests, in a folder beside them.
fn example() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let folder = test.parent().and_then(|deps| deps.parent()).unwrap();
    folder.join("examples/two_controllers")
}

struct Controller {
    process: Child,
    lines: Receiver<String>,
}

impl Controller {
    fn start(image: &str, port: u16) -> Self {
        let mut process = Command::new(example())
            .args(["run", image, &format!("127.0.0.1:{port}")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (told, lines) = channel();
        std::thread::spawn(move || {
            let told = |line| told.send(line).is_ok();
            output.lines().map_while(Result::ok).all(told)
        });
        Self { process, lines }
    }

    fn expect(&self, start: &str) {
        while !self
            .lines
            .recv_timeout(Duration::from_secs(20))
            .unwrap_or_else(|_| panic!("expected {start}"))
            .starts_with(start)
        {}
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn free_port() -> u16 {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap().port()
}

/// Formats a new image, and returns its path.
fn formatted(name: &str) -> String {
    let image = std::env::temp_dir().join(format!("ostrakon-example-{name}-{}", std::process::id()));
    let image = image.to_str().unwrap();
    let _ = std::fs::remove_file(image);
    assert!(
        Command::new(example())
            .args(["format", image])
            .status()
            .unwrap()
            .success()
    );
    image.to_owned()
}

#[test]
fn a_peer_that_core_turns_away_sees_the_end_of_its_connection() {
    let (image, port) = (formatted("closed"), free_port());
    let controller = Controller::start(&image, port);
    controller.expect("ACTIVE");
    std::fs::remove_file(image).unwrap();
    let mut peer = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
    peer.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    peer.write_all(&[0xff; 64]).unwrap();
    peer.read_to_end(&mut Vec::new()).unwrap();
}

#[test]
fn the_second_controller_is_active_when_the_first_was_killed() {
    let image = &formatted("killed");
    let first = Controller::start(image, free_port());
    first.expect("ACTIVE");
    let second = Controller::start(image, free_port());
    second.expect("Connected");
    drop(first);
    second.expect("Silenced");
    second.expect("ACTIVE");
    std::fs::remove_file(image).unwrap();
}
