//! Following the advice helps. Each test causes a fault, takes the advised command from the output, runs it
//! as printed, and requires that the cluster recovers and that the advice ends.

mod one_disk;
mod replicas;

use std::process::{Command, Stdio};
use std::time::Duration;

use ostrakon_harness::failure::{Failure, ensure};
use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::wait::retry;

/// Keeps the polling from slowing other tests down.
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// An operator's shell on one host. It holds the `ostrakon` command without arguments.
struct Shell(Command);

impl Shell {
    /// Runs `ostrakon LINE`, and returns whether it succeeded, and all its output.
    fn attempt(&self, line: &str) -> (bool, String) {
        let script = format!("exec \"$0\" {line}");
        let mut command = within(
            &["timeout", "--kill-after=1", "120", "sh", "-c", &script],
            &self.0,
        );
        let output = command.stdout(Stdio::piped()).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.success(), text)
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        let (has_succeeded, text) = self.attempt(line);
        assert!(has_succeeded, "{line}: {text}");
        text
    }

    /// Waits until `line` advises this subcommand, and returns the whole advised line.
    #[track_caller]
    fn advice(&self, line: &str, subcommand: &str) -> String {
        retry(subcommand, || {
            std::thread::sleep(POLL_PAUSE);
            let text = self.attempt(line).1;
            advised(&text, subcommand).ok_or(Failure::new(text))
        })
        .unwrap()
    }

    /// Waits until `line` no longer advises this subcommand.
    #[track_caller]
    fn await_end(&self, line: &str, subcommand: &str) {
        retry("the end of the advice", || {
            std::thread::sleep(POLL_PAUSE);
            let text = self.attempt(line).1;
            ensure(advised(&text, subcommand).is_none(), || text)
        })
        .unwrap();
    }

    #[track_caller]
    fn follow(&self, line: &str, subcommand: &str) {
        self.run(&self.advice(line, subcommand));
        self.await_end(line, subcommand);
    }
}

fn advised(text: &str, subcommand: &str) -> Option<String> {
    (text.split("`ostrakon ").skip(1))
        .filter_map(|rest| rest.split('`').next())
        .find(|line| line.starts_with(subcommand))
        .map(str::to_owned)
}
