//! `ostrakon drill`.

mod fence;

use std::path::PathBuf;
use std::time::Instant;

use ostrakon_core::platform::time::Duration;

use super::cluster::Cluster;
use super::commands::{ARRIVAL_TIME, choose, move_service};
use super::{status, voters};
use crate::cli::{Exit, show};
use crate::placement::{Activity, Edition};
use crate::untrusted::printable;

/// How long a host may need to report to a new leader.
const RETURN_TIME: Duration = Duration::from_secs(10);

/// Test and time a switchover of a service or the leadership.
///
/// The service moves to each eligible host and back, and each move interrupts it. The exit code is 0
/// only if it worked on every host.
///
/// Without a service, as for `ostrakon etcd`, each host leads in turn. Each leader writes a key under
/// /ostrakon/drill/, which is read back through the next leader and deleted at the end.
///
/// With --fence, the drill tests the fence agent instead: it moves the service off HOST, powers HOST
/// off, and verifies that the right host went silent. If plugs are swapped, another machine loses
/// power. Run it once per host, from a different host.
#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Args {
    /// The name of the service or unit in /etc/ostrakon, its file, or its device
    service: PathBuf,
    /// Really fence this host, after confirmation. Requires a service file
    #[arg(long, value_name = "HOST")]
    fence: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, requires = "fence")]
    yes: bool,
    /// Wait at most this long for each move
    #[arg(long, value_name = "MS", default_value_t = 120_000, value_parser = crate::cli::mount_args::milliseconds(1_000))]
    wait_ms: u64,
}

struct Drill {
    cluster: Cluster,
    patience: Duration,
}

pub(in crate::cli) fn run(args: &Args) -> Result<(), Exit> {
    // The question comes before the handlers of signals, so that Ctrl-C ends it.
    let target = args
        .fence
        .as_deref()
        .map(|host| fence::Target::confirmed(&args.service, host, args.yes));
    let target = target.transpose()?;
    let drill = Drill {
        cluster: Cluster::of(&args.service)?,
        patience: Duration::from_millis(args.wait_ms),
    };
    if !drill.cluster.has_service {
        return voters::drill::tour(&drill.cluster, drill.patience);
    }
    let edition = drill.begin()?;
    match target {
        Some(target) => target.fence(&drill, &edition),
        None => drill.tour(&edition),
    }
}

pub(super) fn say(text: String) {
    show::print_line(&printable(text));
}

pub(super) fn seconds(from: Instant, to: Instant) -> String {
    format!("{:.2} s", (to - from).as_secs_f64())
}

impl Drill {
    /// Prints the status. Refuses a service that does not work.
    fn begin(&self) -> Result<Edition, Exit> {
        let Some(edition) = self.cluster.await_edition(ARRIVAL_TIME, |_| false)? else {
            let why = status::without_server(&self.cluster)?;
            return Err(Exit::Down.because(format_args!("no server answers. The service is {why}")));
        };
        show::print_line(&status::text(
            &self.cluster,
            &status::summary(&edition),
            Some(&edition),
        ));
        if !status::works(&edition.bulletin) {
            return Err(Exit::Down.because("the service does not work. Repair it before a drill"));
        }
        Ok(edition)
    }

    fn tour(&self, edition: &Edition) -> Result<(), Exit> {
        let bulletin = &edition.bulletin;
        choose(edition, None).map_err(|why| Exit::Refused.because(why))?;
        let home = bulletin.leading().map_or("", |host| &host.node);
        choose(edition, Some(home)).map_err(|why| Exit::Refused.because(why))?;
        let heard = bulletin.hosts.values().map(|host| &*host.node);
        let nodes =
            std::collections::BTreeSet::from_iter(heard.chain(self.cluster.file.values("preferred-nodes")));
        let mut failed = Vec::new();
        for node in nodes.into_iter().filter(|node| *node != home).chain([home]) {
            let moved = match choose(edition, Some(node)) {
                Ok(_) => self.move_to(node)?,
                Err(why) => Err(why),
            };
            if let Err(why) = moved {
                say(format!("move to {node}: failed: {why}"));
                failed.push(node);
            }
        }
        if !failed.is_empty() {
            let why = format!(
                "the service did not move to {}. See `ostrakon status`",
                failed.join(", ")
            );
            return Err(Exit::Failed.because(printable(why)));
        }
        say(format!(
            "The service has worked on every host, and is back on {home}"
        ));
        Ok(())
    }

    /// Moves the service, and prints the times. The outer error ends the drill.
    fn move_to(&self, node: &str) -> Result<Result<(), String>, Exit> {
        self.cluster
            .await_edition(RETURN_TIME, |edition| choose(edition, Some(node)).is_ok())?;
        let (mut order, mut begun, mut led, mut ended) = (None, None, None, Instant::now());
        let result = self.cluster.visit(self.patience, |edition| {
            let bulletin = &edition.bulletin;
            ended = Instant::now();
            begun.get_or_insert(ended);
            if bulletin
                .leading()
                .is_some_and(|host| host.node == node && host.activity != Activity::Stopping)
            {
                led.get_or_insert(ended);
                // A host that leads already must have a working service too.
                order.get_or_insert((bulletin.leader, bulletin.leader));
            }
            move_service(edition, Some(node), &mut order)
        })?;
        self.go_on()?;
        let (begun, led) = (begun.unwrap_or(ended), led.unwrap_or(ended));
        Ok(match result {
            Some(Ok(())) => {
                let (all, stop, start) = (seconds(begun, ended), seconds(begun, led), seconds(led, ended));
                say(format!(
                    "move to {node}: {all} (stop and election {stop}, start {start})"
                ));
                Ok(())
            }
            Some(Err((_, why))) => Err(why),
            None => Err("the service was not ready there within --wait-ms".to_owned()),
        })
    }

    fn go_on(&self) -> Result<(), Exit> {
        match self.cluster.was_interrupted() {
            true => Err(Exit::Failed.because("interrupted. `ostrakon status` shows where the service is")),
            false => Ok(()),
        }
    }
}
