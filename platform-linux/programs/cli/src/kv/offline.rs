//! The `--offline` option of `kv get`, `usage`, `export` and `import`. These commands then send their usual
//! requests to a store that runs in this process, and uses the device directly.

use ostrakon_daemon::setup::late_write_time;
use ostrakon_host::kv::{Connection, PartialKeys, Request};
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_offline::exclusive::write_durably;
use ostrakon_offline::store::rewrite::Voters;
use ostrakon_offline::store::served;
use ostrakon_sys::root::Root;

use super::print::{Style, Summary};
use super::session::{CommandError, Target, Volume, partial_keys_for, require_served};
use crate::mount_args::milliseconds;
use crate::{Exit, advice};

// The option of the commands that only read.
#[derive(clap::Args, Debug)]
pub(crate) struct Reading {
    /// Read the device instead of asking a leader, for example on a pulled card. Nothing is written
    #[arg(long)]
    offline: bool,
}

impl Reading {
    /// Runs `work` with a connection to the store. Also returns why the data may be out of date, if it may.
    pub(super) fn with_store<T: Send>(
        &self,
        volume: &Volume,
        partial_keys: PartialKeys,
        work: impl FnOnce(&Connection) -> Result<T, CommandError> + Send,
    ) -> Result<(T, Option<&'static str>), CommandError> {
        if !self.offline {
            let session = volume.join_as(partial_keys)?;
            return Ok((work(&session)?, None));
        }

        volume.layout()?.map(require_served).transpose()?;
        let volume = volume.open()?;
        if let Some(why) = volume.inconsistency() {
            return Err(CommandError::Because(Exit::Failed, why.to_string()));
        }
        let doubt = volume.currency(advice::witness().as_deref()).doubt();

        let result = served::read(&volume, |leader| {
            Connection::with_local(leader, partial_keys, work)
        })?;
        Ok((result, doubt))
    }

    /// Like [`Target::execute`].
    pub(super) fn execute(
        &self,
        target: &Target,
        request: &Request<'_>,
        style: Style,
    ) -> Result<Summary, CommandError> {
        target.volume.check(request)?;
        let (summary, doubt) = self.with_store(&target.volume, partial_keys_for(request), |store| {
            target.print_response(store, request, style)
        })?;

        if let Some(doubt) = doubt {
            log_error(format_args!("{doubt}, so the output may lack recent changes"));
        }
        Ok(summary)
    }
}

// The options of `kv import`.
#[derive(clap::Args, Debug)]
pub(crate) struct Writing {
    /// Write to the device instead of asking a leader. All nodes must be stopped
    #[arg(long)]
    pub(super) offline: bool,
    /// Confirm that all voters have exited. Needed after an unclean stop, and for a --no-fence volume
    #[arg(long, requires = "offline")]
    voters_are_stopped: bool,
    /// The voters' maximum write latency. After an unclean stop, --offline waits this long
    /// [default: 4000, or what the storage needs]
    #[arg(long, value_name = "MS", value_parser = milliseconds(50))]
    io_timeout_ms: Option<u64>,
}

impl Writing {
    /// Runs `work` with a connection to the store. Its changes are durable when this succeeds.
    pub(super) fn with_store<T: Send>(
        &self,
        volume: &Volume,
        work: impl FnOnce(&Connection) -> Result<T, CommandError> + Send,
    ) -> Result<T, CommandError> {
        if !self.offline {
            let session = volume.join_as(PartialKeys::Accepted)?;
            return work(&session);
        }

        let voters = if self.voters_are_stopped {
            Voters::StoppedOrCrashed(late_write_time(
                &Root::default(),
                volume.device(),
                self.io_timeout_ms,
            ))
        } else {
            Voters::Unknown
        };
        served::change(volume.device(), voters, &mut write_durably, |leader| {
            Connection::with_local(leader, PartialKeys::Accepted, work)
        })
    }
}
