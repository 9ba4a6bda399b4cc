//! Automatic compaction, for `--auto-compaction-retention`. `schedule` has the policy.

mod schedule;

use std::sync::Arc;
use std::time::Instant;

use ostrakon_cli::front::{Retention, log};
use ostrakon_host::kv::{Control, Usage};
use schedule::{Sample, Schedule};

use crate::error::{Error, Result};
use crate::limits::Account;
use crate::log::RateLimitedLog;
use crate::store::{Lanes, Store};

/// Background task: samples the store's revision, and compacts when it is this gateway's turn.
pub(crate) async fn run(store: &Store, account: &Arc<Account>, retention: Option<Retention>) {
    static FAILURES: RateLimitedLog = RateLimitedLog::new();
    let Some(retention) = retention else {
        return std::future::pending().await;
    };
    log(format_args!("automatic compaction keeps {retention} of history"));

    let mut schedule = Schedule::new(retention);
    let began = Instant::now();
    loop {
        match step(store, account, &mut schedule, began).await {
            // A client or another gateway was faster, or `Link` has logged the cause.
            Ok(()) | Err(Error::Compacted(_) | Error::ConnectionLost) => {}
            Err(error) => FAILURES.log(format_args!(
                "automatic compaction failed, and will be retried: {}",
                error.status().message()
            )),
        }
        tokio::time::sleep(schedule.sample_interval()).await;
    }
}

async fn step(store: &Store, account: &Arc<Account>, schedule: &mut Schedule, began: Instant) -> Result<()> {
    let (revision, Usage { oldest, .. }) = store.usage(account).await?;
    // Read the clock after the response, so that a failover cannot make the sample look older.
    let sample = Sample {
        time: began.elapsed(),
        revision,
        oldest,
    };

    if let Some(target) = schedule.observe(sample) {
        let reply = store
            .control(account.into(), Lanes::Ordinary, Control::Compact(target))
            .await?;
        if reply.succeeded {
            log(format_args!("compacted the history below revision {target}"));
        }
    }
    Ok(())
}
