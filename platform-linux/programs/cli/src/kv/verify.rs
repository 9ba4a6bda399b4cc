//! `ostrakon kv verify` and `kv repair`, which access the device directly instead of asking a leader.
//! `offline::store` scans for corrupt blocks and plans the repair. `verify` prints what that repair would
//! lose, without writing it.

use std::path::PathBuf;

use ostrakon_daemon::setup::late_write_time;
use ostrakon_host::kv::UNFINISHED_IMPORT;
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::untrusted::printable_json;
use ostrakon_mirror::rules::Standing;
use ostrakon_offline::Volume;
use ostrakon_offline::archive::set_bytes;
use ostrakon_offline::change::ChangeError;
use ostrakon_offline::exclusive::write_durably;
use ostrakon_offline::mirror::ERASE_REPLICA;
use ostrakon_offline::store::online::{self, Verified};
use ostrakon_offline::store::rewrite::{self, Repaired, Reported, Unreadable, Voters};
use ostrakon_offline::store::{Draft, Flaw, FlawKind, Loss, Source, StoreError, Survey};
use ostrakon_sys::root::Root;
use serde_json::json;

use super::progress;
use super::session::CommandError;
use crate::mount_args::milliseconds;
use crate::seat::Stopped;
use crate::show::print_text;
use crate::{Exit, advice, hung_devices};

// The arguments of the commands that need no leader.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Block device or image file
    device: PathBuf,
    /// Print JSON, one object per line
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args, Debug)]
pub(crate) struct RepairArgs {
    #[command(flatten)]
    args: Args,
    #[command(flatten)]
    stopped: Stopped,
    /// The voters' maximum write latency. After a leader crash on a --no-fence volume, the command waits this
    /// long
    /// [default: 4000, or what the storage needs]
    #[arg(long, value_name = "MS", value_parser = milliseconds(50))]
    io_timeout_ms: Option<u64>,
    /// Also discard the data of blocks that have read errors, although they may be intact
    #[arg(long)]
    accept_loss: bool,
}

impl Args {
    fn print(&self, object: &serde_json::Value, text: &str) -> Reported {
        let exit = print_text(&if self.json {
            printable_json(&object.to_string())
        } else {
            text.to_owned()
        });
        if exit == Exit::Done {
            Ok(())
        } else {
            Err(StoreError::Unreported)
        }
    }

    fn report(&self, flaws: &[Flaw], losses: &[Loss]) -> Reported {
        for Flaw {
            block, kind: part, ..
        } in flaws
        {
            let mut object = json!({ "type": "damaged", "block": block.0, "loses_data": part.loses_data(), "message": part.to_string() });
            if let Some((from, below)) = part.keys() {
                set_bytes(&mut object, "from", from);
                if let Some(below) = below {
                    set_bytes(&mut object, "below", below);
                }
            }
            self.print(&object, &format!("damaged  block {block}: {part}"))?;
        }

        for loss in losses {
            let mut object = json!({ "type": "lost", "message": loss.to_string() });
            if let Loss::Value(key) = loss {
                set_bytes(&mut object, "key", key);
            } else if let Loss::LongKeys(prefix) = loss {
                set_bytes(&mut object, "prefix", prefix);
            }
            self.print(&object, &format!("lost     {loss}"))?;
        }
        Ok(())
    }
}

/// Prints corrupt blocks and losses as `kv repair` does.
pub(crate) fn print_damage(flaws: &[Flaw], losses: &[Loss]) -> Reported {
    Args {
        device: PathBuf::new(),
        json: false,
    }
    .report(flaws, losses)
}

/// What to do about a corrupt replica.
fn replica_advice(volume: &Volume) -> String {
    // The peer of a standalone replica lacks its latest writes.
    let is_standalone = volume
        .replica_label()
        .is_some_and(|label| label.head.standing == Standing::Alone);
    let resync = if is_standalone {
        String::new()
    } else {
        format!(
            " If the other host's replica is intact and in sync, a resync is faster: on this host, stop the voter, \
             run {ERASE_REPLICA}, and restart the voter. This discards this host's replica, so the other host has \
             the only copy until the resync ends."
        )
    };
    format!(
        "Keep both hosts running: the scrub repairs the blocks within a day.{resync} If they stay corrupt, stop the \
         other host's voter and then this host's, and run `ostrakon mirror promote --accept-loss` on this host. That \
         discards any unrecoverable data listed above"
    )
}

/// What a replay of the log shows.
#[derive(Default)]
struct Replayed {
    /// Whether a leader would run out of pages during the replay.
    lacks_pages: bool,
    has_unfinished_import: bool,
}

/// Prints what a repair would lose.
fn try_repair(args: &Args, source: &mut Source<'_>, survey: &Survey) -> Result<Replayed, StoreError> {
    let replayed = Draft::build(source, survey).and_then(|draft| {
        args.report(&[], &draft.losses)?;
        Ok(Replayed {
            lacks_pages: draft.lacked_pages,
            has_unfinished_import: draft.has_unfinished_import(source)?,
        })
    });

    match replayed {
        // A leader wrote a checkpoint meanwhile, which proves that it could replay the log.
        Err(StoreError::Change(ChangeError::Changed)) => Ok(Replayed::default()),
        replayed => replayed,
    }
}

/// Adds the field that a salvaged export also has.
fn note_import(verdict: &mut serde_json::Value, has_unfinished_import: bool) {
    if has_unfinished_import {
        verdict["unfinished_import"] = true.into();
    }
}

pub(super) fn verify(args: &Args) -> Result<Exit, CommandError> {
    if let Err(exit) = hung_devices::refuse(&args.device, hung_devices::DIAGNOSIS_TIMEOUT) {
        return Ok(exit);
    }
    let volume = Volume::open(&args.device, Access::Read).map_err(StoreError::from)?;
    if let Some(why) = volume.inconsistency() {
        return Ok(Exit::Failed.because(why));
    }

    let mut source = Source::open(&volume)?;
    let mut skipped = "";
    // A leader may write during the scan. The repair can be simulated only on a consistent survey.
    let (pages, flaws, replayed) = match online::verify(&source, &mut progress::of("pages checked"))? {
        Verified::Consistent(survey) => {
            args.report(&survey.flaws, &[])?;
            let replayed = try_repair(args, &mut source, &survey)?;
            (survey.pages(), survey.flaws, replayed)
        }
        Verified::Changing { pages, flaws } => {
            args.report(&flaws, &[])?;
            skipped = ", excluding pages written during the scan";
            (pages, flaws, Replayed::default())
        }
    };

    let damaged = flaws.len();
    // On a replicated volume, an intact replica may still lack acknowledged writes. `doubt` says why.
    let doubt = volume.currency(advice::witness().as_deref()).doubt();
    let (exit, verdict) = match damaged {
        0 if replayed.lacks_pages => (
            Exit::Failed,
            format!(
                "no block is corrupt, but a leader cannot free enough pages to replay the write-ahead log. \
                 Stop all nodes, and run {}`ostrakon kv repair`, which loses no keys",
                if volume.mirror().is_some() {
                    "`ostrakon mirror undo`, and then "
                } else {
                    ""
                }
            ),
        ),
        0 if replayed.has_unfinished_import => (
            Exit::Done,
            format!("no block is corrupt, but {UNFINISHED_IMPORT}"),
        ),
        0 => match &doubt {
            Some(doubt) => (
                Exit::Done,
                format!("the store is whole, but {doubt}, so it may lack recent changes"),
            ),
            None => (Exit::Done, "the store is whole".to_owned()),
        },
        _ if volume.mirror().is_some() => (
            Exit::Failed,
            format!("corrupt blocks: {damaged}. {}", replica_advice(&volume)),
        ),
        _ if flaws
            .iter()
            .all(|flaw| matches!(flaw.kind, FlawKind::Header | FlawKind::LogCopy)) =>
        {
            (
                Exit::Failed,
                format!(
                    "corrupt redundant blocks: {damaged}. No data is lost, so `ostrakon kv repair` \
                    can wait until you next stop all nodes"
                ),
            )
        }
        _ => (
            Exit::Failed,
            format!(
                "corrupt blocks: {damaged}. Stop all nodes, and run `ostrakon kv repair` on one \
                host. The repair permanently discards any unrecoverable data listed above"
            ),
        ),
    };

    let mut object =
        json!({ "type": "verified", "pages": pages, "damaged": damaged, "is_current": doubt.is_none() });
    note_import(&mut object, replayed.has_unfinished_import);
    let _ = args.print(
        &object,
        &advice::complete(&format!("pages checked: {pages}{skipped}; {verdict}")),
    );
    Ok(exit)
}

pub(super) fn repair(
    RepairArgs {
        args,
        stopped,
        io_timeout_ms,
        accept_loss,
    }: &RepairArgs,
) -> Result<Exit, CommandError> {
    let mut has_lost = false;
    let report = |flaws: &[Flaw], losses: &[Loss]| {
        has_lost = !losses.is_empty();
        args.report(flaws, losses)
    };
    let Repaired {
        was_damaged,
        has_unfinished_import,
    } = rewrite::repair(
        &args.device,
        // A repair often follows a crash, so allow for writes of the stopped voters that are still in flight.
        match stopped.voters() {
            Voters::Stopped => {
                Voters::StoppedOrCrashed(late_write_time(&Root::default(), &args.device, *io_timeout_ms))
            }
            unconfirmed => unconfirmed,
        },
        if *accept_loss {
            Unreadable::Discard
        } else {
            Unreadable::Refuse
        },
        &mut progress::of("pages checked"),
        report,
        &mut write_durably,
    )?;

    let (exit, verdict) = match (was_damaged, has_lost) {
        (false, _) if has_unfinished_import => (Exit::Done, "no block needs a repair"),
        (false, _) => (Exit::Done, "the store is whole, and needs no repair"),
        (true, false) => (Exit::Done, "the store was repaired, and no data was lost"),
        (true, true) => (
            Exit::Salvaged,
            "the store was repaired, but the data listed above is lost",
        ),
    };
    let message = if has_unfinished_import {
        advice::complete(&format!("{verdict}. However, {UNFINISHED_IMPORT}"))
    } else {
        verdict.to_owned()
    };

    let mut object = json!({ "type": "repaired", "was_damaged": was_damaged, "has_lost": has_lost });
    note_import(&mut object, has_unfinished_import);
    let _ = args.print(&object, &message);
    Ok(exit)
}
