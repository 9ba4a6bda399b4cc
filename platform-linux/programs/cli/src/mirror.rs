//! `ostrakon mirror`: creates, converts and recovers a replicated volume, which has a replica (`--copy`)
//! on each of two hosts and a tie-breaker disk, the witness.
//!
//! `offline::mirror` does the work. This file checks preconditions and prints the next steps.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ostrakon_daemon::setup::recovery::leaderless_advice;
use ostrakon_daemon::setup::{Hazard, require_private_owner};
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_linux_shim::untrusted::{printable, printable_lines, shell_word};
use ostrakon_offline::exclusive::write_durably;
use ostrakon_offline::format::Leaders;
use ostrakon_offline::mirror::{
    self, CreateOptions, ERASE_REPLICA, Location, MirrorError, Outcome, Promotion, Undone,
};
use ostrakon_offline::witness;
use ostrakon_placement::roster::sends_challenge;

use super::Exit;
use super::exit::of_store_error;
use super::format::{self, StoreArgs, describe};
use super::kv::print_damage;
use super::show::print_text;
use super::size::parse_size;

const EXPERIMENTAL: &str = "replicated mode is experimental, so keep backups";

/// Replicate the store across two hosts, with a witness (experimental).
///
/// The store then survives the loss of a host, of its disk, or of the witness. This mode is experimental,
/// so keep backups. Details: docs/two-copies.md.
#[derive(clap::Subcommand, Debug)]
pub(super) enum Command {
    /// Create a new store with its first replica and its witness. Run this once, on one host.
    ///
    /// If the command is interrupted, run it again with --force, and omit --size if the file exists by then.
    Create {
        #[command(flatten)]
        paths: Paths,
        /// Create the replica as a new file of this size, such as 2G. Omit it for a block device
        #[arg(long, value_name = "S", value_parser = parse_size)]
        size: Option<u64>,
        /// Overwrite the witness and the replica, even if they contain data
        #[arg(long)]
        force: bool,
        /// Continue despite this known hazard: see docs/hazards.md. Only nobody-owner applies here
        #[arg(long, value_name = "NAME", value_delimiter = ',', hide_possible_values = true)]
        accept_hazard: Vec<Hazard>,
        #[command(flatten)]
        limits: StoreArgs,
    },
    /// Convert a `format --no-fence` volume to a replicated one. Stop all its nodes first.
    ///
    /// If WITNESS is that volume, its store moves to the replica, and is zeroed on WITNESS. If the replica is
    /// that volume, it stays in place. If the command is interrupted, run it again.
    Convert {
        #[command(flatten)]
        paths: Paths,
        #[command(flatten)]
        stopped: Stopped,
        /// Overwrite the new witness device, even if it contains data
        #[arg(long)]
        force: bool,
    },
    /// Convert the replica back to an ordinary volume. Stop the other host first, and then this one.
    ///
    /// The command refuses a corrupt replica, whose data the other one may still have. Once the ordinary volume is
    /// durable, it overwrites the whole other device with zeros. If the command is interrupted, run it again.
    Undo {
        #[command(flatten)]
        paths: Paths,
        #[command(flatten)]
        stopped: Stopped,
        /// Move the volume to the witness device, and zero the replica
        #[arg(long)]
        onto_witness: bool,
    },
    /// Create a new witness while the store stays online. Run this once, on one host.
    ///
    /// If the command is interrupted, run it again.
    Witness {
        #[command(flatten)]
        paths: Paths,
        /// Overwrite the witness, even if it contains data
        #[arg(long)]
        force: bool,
    },
    /// Promote this host's replica, after split brain or the loss of the up-to-date one. Stop both voters
    /// first.
    ///
    /// Writes that only the other replica has are permanently lost. The revision jumps by at least a billion,
    /// so that no fencing token is issued twice, and all watches restart. The command first monitors the
    /// witness for a few seconds, and fails if the other voter is running. If the other replica returns, it
    /// is exported and then overwritten. But if it has served since, or the witness had no record of it, the
    /// hosts report split brain instead.
    ///
    /// Corrupt data is listed and discarded, and the exit code is then 10.
    ///
    /// The command also lets a standalone replica start once without the witness and the other host.
    ///
    /// If the command is interrupted, run it again.
    Promote {
        #[command(flatten)]
        paths: Paths,
        /// Confirm that acknowledged writes may be lost, and that the other replica's host is powered off
        #[arg(long)]
        accept_loss: bool,
    },
}

#[derive(clap::Args, Debug)]
pub(super) struct Paths {
    /// A shared block device or NFS file of at least 4 MiB. A new witness file need not exist
    witness: PathBuf,
    /// The file or block device for this host's replica. Not needed with a configuration
    #[arg(long, value_name = "FILE")]
    copy: PathBuf,
}

#[derive(clap::Args, Debug)]
pub(super) struct Stopped {
    /// Confirm that the voters of both hosts have stopped. Pausing them is not enough
    #[arg(long)]
    voters_are_stopped: bool,
}

/// The address of the leader that this device names, if it still responds.
fn responding_leader(path: &Path) -> Option<SocketAddr> {
    let volume = witness::open(path, witness::TIMEOUT).ok()?;
    // Only a running leader sends the handshake's challenge. A standby or a frozen leader sends none.
    volume
        .view()
        .live_server()
        .and(volume.state().server_addr)
        .filter(|&addr| sends_challenge(addr))
}

impl Paths {
    /// Fails if the witness or the replica names a leader that still responds.
    fn refuse_leader(&self) -> Result<(), MirrorError> {
        match responding_leader(&self.witness).or_else(|| responding_leader(&self.copy)) {
            Some(addr) => Err(MirrorError::refused(format!(
                "{}: the leader at {addr} is still running. Stop both voters first",
                self.witness.display()
            ))),
            None => Ok(()),
        }
    }

    fn require_stopped(&self, stopped: &Stopped) -> Result<(), MirrorError> {
        let why = "a paused voter could overwrite the change. Stop the voters of both hosts, and add \
            --voters-are-stopped";
        self.refuse_leader()?;
        if !stopped.voters_are_stopped {
            return Err(MirrorError::refused(why.to_owned()));
        }
        Ok(())
    }

    /// An example command line that starts the voter of `seat`.
    fn start_command(&self, seat: &str) -> String {
        let [witness, copy] = [&self.witness, &self.copy].map(shell_word);
        format!("ostrakon etcd {witness} --copy {copy} --seat {seat} --server-addr IP:PORT ...")
    }

    fn warn_of_risks(&self) {
        log_error(EXPERIMENTAL);
        if let Some(medium) = Location::of(&self.copy).volatile_medium() {
            log_error(format_args!(
                "warning: the replica {} is in memory ({medium}), so a reboot erases it. Unless this is a \
                 test setup, move it to a persistent disk",
                self.copy.display()
            ));
        }
    }

    /// What a promotion has done, and what it could not check.
    fn describe(&self, done: Promotion) -> String {
        let [witness, copy] =
            [&self.witness, &self.copy].map(|path| printable(path.as_os_str().as_encoded_bytes()));
        let [old, new] = done.revisions;
        let except = if done.has_lost_data {
            " except for the corrupt data,"
        } else {
            ""
        };
        let mut lines = vec![format!(
            "{copy} is now the only up-to-date replica. It has the changes up to revision {old},{except} and \
             continues at {new}. Start its voter"
        )];

        if done.has_lost_data {
            lines.push(String::from(
        "Warning: corrupt data was discarded, as listed above or by an interrupted run of this command. The \
         other replica may still have it, so do not discard that replica. Its host exports its keys \
         before the resync: see docs/runbooks/replicas.md#abandoned-writes",
    ));
        }
        lines.extend(done.abandoned_revision.map(|revision| {
            format!(
                "The other replica will be overwritten when it reconnects, unless it serves again first. Its \
                 host first exports its keys. That replica was last seen at \
                 revision {revision}, and may have acknowledged later writes"
            )
        }));

        if !done.had_witness {
            lines.push(format!(
                "Warning: {witness} is unreadable or is not this replica's witness, so this command could \
                 not check that the other voter has stopped. Keep that host powered off until this voter has \
                 found the witness. If the witness is lost, run `ostrakon mirror witness`"
            ));
        }

        lines.push(if done.was_informed {
            String::from(
                "Note: revisions may go backwards if the witness was restored from a backup, or has \
                missed a promotion or an import",
            )
        } else {
            format!(
                "Warning: no witness shows whether the other replica has served standalone or was promoted \
                 earlier. Revisions then keep rising only if this host's clock is right, and \
                 after such a promotion they and the terms may go backwards. In both cases the hosts report \
                 split brain when they reconnect. To avoid split brain, save the other host's keys with `kv export \
                 --salvage`, and discard its replica before its voter starts: on that host, run {ERASE_REPLICA}"
            )
        });
        printable_lines(lines)
    }

    /// What `undo` has done, and what remains to do.
    fn describe_undone(&self, undone: &Undone, onto_witness: bool) -> String {
        let [witness, copy] = [&self.witness, &self.copy].map(|path| path.display());
        let (plain, other) = if onto_witness {
            (witness, copy)
        } else {
            (copy, witness)
        };

        let mut text = if undone.was_plain {
            format!("{plain} is already an ordinary volume")
        } else {
            format!("{plain} is now an ordinary volume with unassigned seats")
        };
        if undone.is_other_erased {
            text += &format!(", and {other} is erased");
        } else if !undone.was_plain {
            text += ". Delete the witness, which holds no keys";
        }

        text += if undone.was_plain {
            ". If this command has converted it, the"
        } else {
            ". The"
        };
        // An earlier `undo` and `convert` leave no trace of a promotion.
        text += &format!(
            " other host's replica is obsolete, but may have data that a promotion gave up. On that host, save \
             its keys with `ostrakon kv export REPLICA --salvage`, and discard it with {ERASE_REPLICA}. Its undo \
             file and exports hold keys too: see docs/two-copies.md#converting-a-volume"
        );

        let exports = undone.exports.iter().map(|export| {
            format!(
                "The export {} still holds keys. Delete it once you no longer need them",
                export.display()
            )
        });
        printable_lines(std::iter::once(text).chain(exports))
    }

    fn promote(&self, accepts_loss: bool) -> Result<(Exit, String), MirrorError> {
        self.refuse_leader()?;
        let completed = mirror::promote(
            &self.witness,
            &self.copy,
            accepts_loss,
            print_damage,
            &mut write_durably,
        )?;

        let (exit, mut message) = match completed.outcome {
            Outcome::Promoted(done) if done.has_lost_data => (Exit::Salvaged, self.describe(done)),
            Outcome::Promoted(done) => (Exit::Done, self.describe(done)),
            Outcome::Confirmed(revision) => (
                Exit::Done,
                format!(
                    "{} is already the only up-to-date replica, as far as this host can tell, and stays at \
             revision {revision}. Start its voter: its next start needs neither the witness nor the \
             other host. If the other replica was promoted and the witness has no record of that, \
             revisions can go backwards, and the hosts report split brain when they reconnect",
                    self.copy.display()
                ),
            ),
        };

        if let Some(path) = completed.kept_undo_file {
            message += &format!(
                "\nThe undo file is kept as {}. It holds keys, so delete it once you no longer need the lost data",
                printable(path.as_os_str().as_encoded_bytes())
            );
        }
        if let Some(error) = completed.witness_error {
            message += &format!(
                "\nWarning: the replica is changed, but the witness could not be updated ({error}). Keep the other \
             host powered off until this voter runs and can write to the witness"
            );
        }
        Ok((exit, message))
    }

    fn next_steps(&self) -> String {
        format!(
            "Start this host with\n  {}\nand the other one, which creates its replica automatically, with\n  {}\n\
             For the systemd unit, put these options into /etc/ostrakon/NAME.toml: see docs/two-copies.md",
            self.start_command("1"),
            self.start_command("2")
        )
    }
}

fn execute(command: &Command) -> Result<(Exit, String), MirrorError> {
    let message = match command {
        Command::Create {
            paths,
            size,
            force,
            accept_hazard,
            limits,
        } => {
            if size.is_none() && !paths.copy.exists() {
                let why = format!(
                    "{} does not exist. Add --size, such as 2G, to create it",
                    paths.copy.display()
                );
                return Err(MirrorError::refused(why));
            }
            if limits.leaders() == Leaders::Firmware {
                log_error("--store-for-firmware is ignored: only Linux hosts can lead a replicated store");
            }

            require_private_owner(&[&paths.witness, &paths.copy], accept_hazard)
                .map_err(|failure| MirrorError::refused(failure.why))?;

            let creation = CreateOptions {
                size: *size,
                store: limits.options(),
                force: *force,
            };
            let (state, layout) = mirror::create(&paths.witness, &paths.copy, creation)?;
            paths.warn_of_risks();

            format!(
                "volume {}: {}\n{}",
                state.volume,
                describe(&layout),
                paths.next_steps()
            )
        }
        Command::Convert {
            paths,
            stopped,
            force,
        } => {
            paths.require_stopped(stopped)?;
            let state = mirror::convert(&paths.witness, &paths.copy, *force)?;
            paths.warn_of_risks();

            let [witness, copy] = [&paths.witness, &paths.copy].map(|path| path.display());
            format!(
                "volume {}: {copy} is the first replica, and {witness} is the witness\n{}",
                state.volume,
                paths.next_steps()
            )
        }
        Command::Undo {
            paths,
            stopped,
            onto_witness,
        } => {
            paths.require_stopped(stopped)?;
            paths.describe_undone(
                &mirror::undo(&paths.witness, &paths.copy, *onto_witness)?,
                *onto_witness,
            )
        }
        Command::Witness { paths, force } => {
            mirror::renew_witness(&paths.witness, &paths.copy, *force)?;

            let has_leader = paths.refuse_leader().is_err();
            let advice = match witness::open(&paths.copy, witness::TIMEOUT) {
                Ok(replica) if !has_leader => leaderless_advice(&replica, None),
                _ => None,
            };
            format!(
                "{} is the new witness. It takes effect once both voters have found it and resynced. Check \
                 the progress with `ostrakon status`{}",
                paths.witness.display(),
                advice
                    .map(|advice| format!("\nNo leader responds. {advice}"))
                    .unwrap_or_default()
            )
        }
        Command::Promote { paths, accept_loss } => return paths.promote(*accept_loss),
    };
    Ok((Exit::Done, message))
}

pub(super) fn run(command: &Command) -> Exit {
    match execute(command) {
        Ok((exit, message)) => match print_text(&super::advice::complete(&message)) {
            Exit::Done => exit,
            failed => failed,
        },
        Err(error) => refusal(&error),
    }
}

/// Prints the error, and returns its exit code.
pub(super) fn refusal(error: &MirrorError) -> Exit {
    match error {
        MirrorError::Store(error) => of_store_error(error),
        MirrorError::Format(error) => format::exit_of(error),
        MirrorError::Refused(_) => Exit::Refused,
    }
    .because(error)
}
