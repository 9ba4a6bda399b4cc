//! `ostrakon drill`: tests and times a switchover to each standby and back, on a live cluster.
//! `fence` implements `--fence`. `trial_key` checks that a write survives each move, and `observe` that the
//! new leader keeps serving.

mod fence;
mod observe;
mod trial_key;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Instant;

use ostrakon_core::Duration;
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_placement::roster::{ARRIVAL_TIME, Switchover, UncleanStop};
use ostrakon_placement::{Activity, ClusterView};

use self::observe::{OBSERVE_TIME, require_client_access};
use self::trial_key::TrialKey;
use super::cluster::Cluster;
use super::replicas::await_in_sync;
use crate::{Exit, show};

/// How long a host may need to report to a new leader.
const RETURN_TIME: Duration = Duration::from_secs(10);

/// Test and time a switchover of a service or the leadership.
///
/// The service moves to each eligible host and back, and each move interrupts it. The exit code is 0
/// only if it stayed up for 5 s on every host that is connected to the leader or listed in preferred-nodes.
/// Only its health check can show that it also serves clients.
///
/// Without a service, as for `ostrakon etcd`, each host leads in turn. With a store, each leader writes a key
/// under /ostrakon/drill/, which is read back through the next leader and deleted at the end.
///
/// With --fence, the drill tests the fence agent instead: it moves the service off HOST, powers HOST
/// off, and verifies that the right host went down. If plugs are swapped, another machine loses
/// power. Run it once per host, from a different host.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// A configuration name in /etc/ostrakon, a configuration file, or a device
    service: PathBuf,
    /// Test fencing by powering off HOST, after confirmation. Requires a service file
    #[arg(long, value_name = "HOST")]
    fence: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, requires = "fence")]
    yes: bool,
    /// Wait at most this long for each move
    #[arg(long, value_name = "MS", default_value_t = 200_000, value_parser = crate::mount_args::milliseconds(1_000))]
    wait_ms: u64,
}

struct Drill {
    cluster: Cluster,
    timeout: Duration,
    is_replicated: bool,
}

pub(crate) fn run(args: &Args) -> Result<(), Exit> {
    // Prompt before the signal handlers are installed, so that Ctrl-C aborts the prompt.
    let target = args
        .fence
        .as_deref()
        .map(|host| fence::Target::confirmed(&args.service, host, args.yes));
    let target = target.transpose()?;

    let cluster = Cluster::of(&args.service)?;
    let drill = Drill {
        is_replicated: cluster.open_for_control()?.mirror().is_some(),
        timeout: Duration::from_millis(args.wait_ms),
        cluster,
    };

    let health = drill
        .cluster
        .health_through(&drill.cluster.client().with_long_timeout())?;
    drill.cluster.fail_if_interrupted()?;
    show::print_text(&(health.text() + "\n"));
    if !health.works() {
        return Err(Exit::Down.because("the cluster is not serving. Restore it before you run a drill"));
    }

    match (target, health.view().snapshot) {
        (Some(target), Some(snapshot)) => target.fence(&drill, snapshot, &health.view()),
        (Some(_), None) => Err(Exit::Usage.because("--fence needs a service, and this cluster runs none")),
        (None, _) => drill.move_to_each_standby(health.has_store),
    }
}

fn print_progress(text: String) {
    show::print_line(&printable(text));
}

fn seconds(from: Instant, to: Instant) -> String {
    format!("{:.2} s", (to - from).as_secs_f64())
}

impl Drill {
    /// Moves to each standby, and back.
    fn move_to_each_standby(&self, tests_store: bool) -> Result<(), Exit> {
        let cluster = &self.cluster;
        let refused = |why: String| Exit::Refused.because(printable(why));
        self.await_replicas().map_err(refused)?;
        let reply = cluster
            .client()
            .with_long_timeout()
            .await_target(None, ARRIVAL_TIME)
            .map_err(|why| refused(why.into()))?;

        let view = reply.view();
        let home = view.leader().map(|host| view.name_of(host)).unwrap_or_default();
        // Before the first move, check that there is a target, and that the way back is open.
        view.move_target(None)
            .and(view.move_target(Some(&home)))
            .map_err(refused)?;
        view.require_clean_stop("move").map_err(refused)?;
        // Each host hands over once during the drill, so check all of them and not only the leader.
        for &host in &view.hosts {
            view.require_undo_file(host).map_err(refused)?;
        }
        require_client_access(&view).map_err(refused)?;

        let key = if tests_store {
            let key = TrialKey::open(&cluster.device, self.timeout)?;
            // A full store is no fault of the first target.
            key.write().map_err(refused)?;
            Some(key)
        } else {
            None
        };

        let mut names: BTreeSet<_> = view.standbys().map(|host| view.name_of(host)).collect();
        names.extend(cluster.file.values("preferred-nodes").map(str::to_owned));
        let mut failed = Vec::<&str>::new();
        // Stays true only if a health check confirms the service on every host.
        let mut is_checked = true;
        for name in names.iter().filter(|name| **name != home).chain([&home]) {
            let moved = view
                .move_target(Some(name))
                .and_then(|_| self.move_to(name, key.as_ref()));
            cluster.fail_if_interrupted()?;
            is_checked &= moved == Ok(Some(Activity::Healthy));
            if let Err(why) = moved {
                print_progress(format!("move to {name}: failed: {why}"));
                failed.push(name);
            }
        }

        if !failed.is_empty() {
            let why = format!(
                "the drill has failed on {}. See `ostrakon status`",
                failed.join(", ")
            );
            return Err(Exit::Failed.because(printable(why)));
        }

        let tested = names
            .into_iter()
            .filter(|name| *name != home)
            .collect::<Vec<_>>()
            .join(", ");
        print_progress(if !cluster.has_service() {
            format!("Leadership has moved to {tested}, and {home} leads again")
        } else if !is_checked {
            format!(
                "The service has stayed up for {} s on {tested}, and is back on {home}. It has no [check], so \
                 whether it serves clients was not tested",
                OBSERVE_TIME.as_millis_ceil() / 1000
            )
        } else {
            format!("The service has worked on {tested}, and is back on {home}")
        });
        Ok(())
    }

    /// Waits until any replicas are in sync, and returns a suffix for the progress line.
    fn await_replicas(&self) -> Result<&str, String> {
        if self.is_replicated {
            await_in_sync(&self.cluster, self.timeout).map(|()| ". Both replicas are in sync again")
        } else {
            Ok("")
        }
    }

    /// Moves to one host, and prints the times. Returns the state of the service there.
    fn move_to(&self, name: &str, key: Option<&TrialKey>) -> Result<Option<Activity>, String> {
        let client = self.cluster.client().with_long_timeout();
        let value = key.map(TrialKey::write).transpose()?;
        let moved = client.switch_over(Some(name), RETURN_TIME, self.timeout, UncleanStop::Refused)?;
        if let Some((key, value)) = key.zip(value) {
            key.read_back(&value)?;
        }

        let mut times = match moved {
            None => {
                let works = |view: &ClusterView<'_>| view.service_works() || !view.has_service();
                let reply = client
                    .await_view(self.timeout, works)?
                    .filter(|reply| works(&reply.view()));
                reply.ok_or("the service was not ready there within --wait-ms")?;
                "it is already the leader".to_owned()
            }
            Some(Switchover {
                begun,
                elected,
                ready,
            }) if self.cluster.has_service() => {
                let stop = seconds(begun, elected);
                let start = seconds(elected, ready);
                format!(
                    "{} (stop and election {stop}, start {start})",
                    seconds(begun, ready)
                )
            }
            Some(moved) => seconds(moved.begun, key.map_or(moved.ready, |_| Instant::now())),
        };

        // Prove that the new leader also accepts writes.
        if let (Some(key), Some(_)) = (key, moved) {
            key.write()?;
            times += ", and the previous leader's test key was read back there";
        }

        let activity = self.observe(name)?;
        print_progress(format!("move to {name}: {times}{}", self.await_replicas()?));
        Ok(activity)
    }
}
