//! Import input from a running etcd or a snapshot. Only `ostrakon-etcd` knows their formats, so it runs
//! as a child process and sends the contents over a pipe.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::process::Stdio;

use super::input::Input;
use super::reader::Origin;
use super::spool::LeaseAttachment;
use crate::cli::Exit;
use crate::cli::etcd::gateway::Copied;
use crate::cli::etcd::{cannot_start, gateway_program};
use crate::cli::kv::session::CommandError;
use crate::cli::kv::users::Users;
use crate::kv::LeaseId;
use crate::stderr_log::log_error;

fn failed(why: impl ToString) -> CommandError {
    CommandError::Because(Exit::Failed, why.to_string())
}

/// The child's standard input.
pub(super) enum ChildInput {
    /// No input: the command line names a running etcd.
    None,
    File(File),
    /// The bytes that were read already, and the rest.
    Stream(Vec<u8>, File),
}

pub(super) fn read(child_input: ChildInput, input: &mut Input) -> Result<Origin, CommandError> {
    let stdin = match child_input {
        ChildInput::None => Stdio::null(),
        ChildInput::File(file) => file.into(),
        ChildInput::Stream(head, rest) => {
            let (reader, mut writer) = io::pipe().map_err(failed)?;
            // If the copy fails, the child reports a truncated snapshot.
            let pass_on = move || io::copy(&mut head.as_slice().chain(rest), &mut writer);
            std::thread::Builder::new().spawn(pass_on).map_err(failed)?;
            reader.into()
        }
    };
    let started = gateway_program()
        .map_err(failed)?
        .stdin(stdin)
        .stdout(Stdio::piped())
        .spawn();
    let mut child = started.map_err(|error| failed(cannot_start(&error)))?;
    let mut records = BufReader::with_capacity(Copied::BUFFER_BYTES, child.stdout.take().expect("a pipe"));
    let read = read_records(&mut records, input);
    // If the input was rejected early, kill the child before it reports a broken pipe.
    let _ = child.kill();
    let _ = child.wait();
    read
}

fn read_records(records: &mut impl Read, input: &mut Input) -> Result<Origin, CommandError> {
    let mut users = Users::default();
    let mut buffer = Vec::<u8>::new();
    let broken = |error: io::Error| match error.kind() {
        io::ErrorKind::UnexpectedEof => {
            failed("the input could not be read completely, so nothing was imported")
        }
        _ => failed(error),
    };
    loop {
        match Copied::read(records, &mut buffer).map_err(broken)? {
            Copied::Key {
                key,
                value,
                created,
                lease,
            } => {
                let lease = LeaseId(lease);
                let attachment = (lease != LeaseId::NONE).then_some(LeaseAttachment { created, lease });
                input.add(key, value, lease, attachment)?;
            }
            Copied::Lease { id, time_ms } => _ = input.leases.insert(LeaseId(id), time_ms),
            Copied::Users {
                directory,
                is_enforced,
            } => {
                users = Users {
                    directory: directory.to_vec(),
                    is_enforced,
                }
            }
            Copied::End { revision, newest } => {
                if newest > revision {
                    log_error(format_args!(
                        "clients are still writing to etcd: the import is at revision {revision}, and lacks \
                         {} later revisions. Before you migrate, stop these clients, and import again into \
                         a new volume",
                        newest - revision
                    ));
                }
                return Ok(Origin {
                    revision: Some(newest),
                    users,
                    has_leases: true,
                    ..Origin::default()
                });
            }
        }
    }
}
