//! Import input from a running etcd or a snapshot. Only `ostrakon-etcd` knows their formats, so it runs
//! as a child process and sends the contents over a pipe.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::process::{Child, ChildStdout, Stdio};

use ostrakon_host::kv::LeaseId;
use ostrakon_offline::archive::Users;

use super::input::Input;
use super::reader::Origin;
use crate::Exit;
use crate::etcd::gateway::Copied;
use crate::etcd::{cannot_start, gateway_program};
use crate::kv::session::CommandError;

fn failed(why: impl ToString) -> CommandError {
    CommandError::Because(Exit::Failed, why.to_string())
}

fn read_failed(error: io::Error) -> CommandError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => {
            failed("the input could not be read completely, so nothing was imported")
        }
        _ => failed(error),
    }
}

/// A snapshot, as the child's standard input.
pub(super) enum ChildInput {
    File(File),
    /// The bytes that were read already, and the rest.
    Stream(Vec<u8>, File),
}

/// The child process, and the records that it sends.
struct Converter {
    child: Child,
    records: BufReader<ChildStdout>,
}

impl Converter {
    fn start(stdin: Stdio) -> Result<Self, CommandError> {
        let started = gateway_program()
            .map_err(failed)?
            // Its own temporary files hold keys too.
            .env("TMPDIR", tempfile::env::temp_dir())
            .stdin(stdin)
            .stdout(Stdio::piped())
            .spawn();
        let mut child = started.map_err(|error| failed(cannot_start(&error)))?;
        let records = BufReader::with_capacity(Copied::BUFFER_BYTES, child.stdout.take().expect("a pipe"));
        Ok(Self { child, records })
    }
}

impl Drop for Converter {
    /// If the input was rejected early, this kills the child before it reports a broken pipe.
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(super) fn read_snapshot(snapshot: ChildInput, input: &mut Input) -> Result<Origin, CommandError> {
    let stdin = match snapshot {
        ChildInput::File(file) => file.into(),
        ChildInput::Stream(head, rest) => {
            let (reader, mut writer) = io::pipe().map_err(failed)?;
            // If the copy fails, the child reports a truncated snapshot.
            let pass_on = move || io::copy(&mut head.as_slice().chain(rest), &mut writer);
            std::thread::Builder::new().spawn(pass_on).map_err(failed)?;
            reader.into()
        }
    };
    read_records(&mut Converter::start(stdin)?.records, input)
}

/// The etcd of `--from-etcd`, whose snapshot has been read.
pub(super) struct RunningEtcd {
    converter: Converter,
    snapshot_revision: u64,
}

pub(super) fn read_running(input: &mut Input) -> Result<(Origin, RunningEtcd), CommandError> {
    let mut converter = Converter::start(Stdio::piped())?;
    let origin = read_records(&mut converter.records, input)?;
    let etcd = RunningEtcd {
        converter,
        snapshot_revision: origin.revision.unwrap_or(0),
    };
    Ok((origin, etcd))
}

impl RunningEtcd {
    /// Why the snapshot may lack changes that etcd has by now. `None` if it certainly has all.
    pub(super) fn later_changes(mut self) -> Option<String> {
        // The end of its input makes the child ask etcd what has changed.
        drop(self.converter.child.stdin.take());

        let snapshot = self.snapshot_revision;
        match Copied::read(&mut self.converter.records, &mut Vec::new()) {
            Ok(Copied::Later { revisions: 0 }) => None,
            Ok(Copied::Later { revisions }) => Some(format!(
                "clients are still writing to etcd: the import is at revision {snapshot}, and lacks \
                 {revisions} later revisions. Before you migrate, stop these clients, and import again into a \
                 new volume"
            )),
            _ => Some(format!(
                "the import is at revision {snapshot}, and may lack later ones, because etcd no longer \
                 responds. Compare that revision with etcd's before you migrate"
            )),
        }
    }
}

fn read_records(records: &mut impl Read, input: &mut Input) -> Result<Origin, CommandError> {
    let mut users = Users::default();
    let mut buffer = Vec::<u8>::new();

    loop {
        match Copied::read(records, &mut buffer).map_err(read_failed)? {
            Copied::Key {
                key,
                value,
                created,
                lease,
            } => input.add(key, value, LeaseId(lease), Some(created))?,
            Copied::Lease { id, time_ms } => input.add_lease(LeaseId(id), time_ms)?,
            Copied::Users {
                directory,
                is_enforced,
            } => {
                users = Users {
                    directory: directory.to_vec(),
                    is_enforced,
                }
            }
            Copied::Later { .. } => return Err(read_failed(io::ErrorKind::UnexpectedEof.into())),
            Copied::End { revision } => {
                return Ok(Origin {
                    revision: Some(revision),
                    users,
                    has_leases: true,
                    ..Origin::default()
                });
            }
        }
    }
}
