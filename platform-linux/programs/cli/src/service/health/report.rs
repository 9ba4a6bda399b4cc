//! The text output of `ostrakon status`: the verdict, a table of hosts, and recommended actions.
//! [`ClusterView`] decides which hosts could take over; this file presents the result.
//!
//! A host can have two reports: `voter` describes its disk, network and replica, and `report` its service.
//! A [`Blocker`] is the reason why it could not take over.

use std::fmt;

use ostrakon_daemon::setup::GatewayClients;
use ostrakon_host::{Copies, CopyStanding, Part};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::untrusted::{printable, shell_word};
use ostrakon_offline::store::StoreError;
use ostrakon_placement::{Activity, Blocker, ClusterView, HostView, Obstacle};

use super::summary::PendingFailover;
use super::{Health, LeaderStatus};
use crate::advice::complete_for;
use crate::front::format_date;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// Serving, with a successor and without any known fault.
    Healthy,
    /// Serving, but something needs attention.
    Degraded,
    Down,
    /// A leader may be serving, but its health could not be checked.
    Unknown,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Down => "down",
            Self::Unknown => "unknown",
        })
    }
}

const HEADINGS: [&str; 5] = ["HOST", "ADDRESS", "ROLE", "REPLICA", "STATE"];
const NO_VALUE: &str = "-";

/// After a failure, a service without a check must stay up this long to count as recovered.
const RECOVERED_MS: u64 = 10_000;

impl Health<'_> {
    pub(crate) fn verdict(&self) -> Verdict {
        let view = self.view();
        // In these cases a leader may be serving, but has not told this command how well.
        let is_unknown = match &self.leader {
            LeaderStatus::Unreachable(_) | LeaderStatus::CutOff(_) | LeaderStatus::TableFull(_) => true,
            LeaderStatus::Answers(_, reply) => {
                (reply.lacks_admin && self.file.name().is_none()) || view.lacks_leader_report()
            }
            _ => false,
        };

        if is_unknown {
            Verdict::Unknown
        } else if !self.works() || (view.has_service() && !view.service_works() && !self.has_store) {
            Verdict::Down
        } else if view.leader().is_none() {
            Verdict::Unknown
        } else if view.successors().is_empty() || !self.advice().is_empty() {
            Verdict::Degraded
        } else {
            Verdict::Healthy
        }
    }

    pub(crate) fn text(&self) -> String {
        let summary = if self.is_about_service() {
            format!("Service: {}", self.service_summary())
        } else {
            format!("Cluster: {}", self.leader_summary())
        };
        let mut sections = vec![format!("{}: {}\n{summary}", printable(self.name), self.verdict())];
        sections[0].extend(self.application_summary().map(|line| format!("\n{line}")));

        let table = self.table();
        let advice = self.advice();
        if !table.is_empty() {
            sections.push(table.join("\n"));
            sections.push(self.versions());
        }
        sections.extend(self.accepted_hazards());
        sections.extend(self.exports());
        if !advice.is_empty() {
            sections.push(format!("What to do:\n- {}", advice.join("\n- ")));
        }
        sections.join("\n\n")
    }

    /// Each host's release and certificate expiry, and the store's format.
    fn versions(&self) -> String {
        let view: ClusterView<'_> = self.view();
        let releases: Vec<String> = (view.hosts.iter())
            .map(|&host| {
                format!(
                    "{} {}",
                    view.name_of(host),
                    host.release().unwrap_or("unreported")
                )
            })
            .collect();
        let mut text = printable(format!("Releases: {}", releases.join(", ")));
        text.extend(self.store_format.map(|format| format!("; store format {format}")));

        let expiries: Vec<String> = (view.hosts.iter())
            .filter_map(|&host| {
                let expires: i64 = host.voter?.access.as_ref()?.tls.as_ref()?.expires;
                Some(printable(format!(
                    "{} {}",
                    view.name_of(host),
                    format_date(expires)
                )))
            })
            .collect();
        if !expiries.is_empty() {
            text += &format!("\nCertificates valid until: {}", expiries.join(", "));
        }

        for what in view.unchecked_admission().into_iter().chain(view.unchecked()) {
            text += &format!("\nNot checked: {what}");
        }
        text
    }

    /// One line for each host that has accepted hazards. They do not affect the verdict.
    fn accepted_hazards(&self) -> Option<String> {
        let view = self.view();
        let mut lines = Vec::new();
        for &host in &view.hosts {
            let names = host.accepted_hazards().join(", ");
            if !names.is_empty() {
                lines.push(printable(format!(
                    "Accepted hazards on {}: {names}",
                    view.name_of(host)
                )));
            }
        }
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    /// The files with writes that a promotion gave up. They do not affect the verdict.
    fn exports(&self) -> Vec<String> {
        let view = self.view();
        let mut lines = Vec::new();
        for &host in &view.hosts {
            let copies = host.voter.and_then(|voter| voter.copies.as_ref());
            let texts = copies.into_iter().flat_map(Copies::describe_exports);
            lines.extend(texts.map(|text| printable(format!("{}: {text}", view.name_of(host)))));
        }
        lines
    }

    /// The JSON field `details`: one line per host, then the findings.
    pub(crate) fn details(&self) -> Vec<String> {
        self.table().into_iter().skip(1).chain(self.findings()).collect()
    }

    /// The findings, or where to look if nobody leads and the cause is unknown.
    pub(super) fn advice(&self) -> Vec<String> {
        match (self.findings(), &self.leader) {
            (findings, LeaderStatus::None | LeaderStatus::Unresponsive(_)) if findings.is_empty() => {
                vec![format!(
                    "the quorum is {}. Check that enough voters are running, each with a working disk and \
                     network. On each host, run `ostrakon status` and \
                     `journalctl -u 'ostrakon*' -p warning`",
                    self.volume.state().quorum_count
                )]
            }
            (findings, _) => findings,
        }
    }

    /// The name and address of each expected host that is not connected to the leader. Only one of the
    /// two is known.
    fn missing_hosts(&self, view: &ClusterView<'_>) -> Vec<[String; 2]> {
        let is_missing = |node: &&str| {
            view.snapshot.is_some()
                && view.leader().is_some()
                && view.hosts.iter().all(|host| host.node() != *node)
        };
        let names = self.file.values("preferred-nodes").filter(is_missing);
        let mut hosts: Vec<_> = names.map(|node| [node.into(), NO_VALUE.into()]).collect();
        // Otherwise the same hosts would be listed twice.
        if hosts.len() < self.absent.len() {
            hosts.extend(self.absent.iter().map(|addr| [NO_VALUE.into(), addr.to_string()]));
        }
        hosts
    }

    fn table(&self) -> Vec<String> {
        let view = self.view();
        if view.hosts.is_empty() {
            return Vec::new();
        }

        let mut rows = vec![HEADINGS.map(str::to_owned)];
        rows.extend(view.hosts.iter().map(|&host| row(&view, host)));
        for [node, addr] in self.missing_hosts(&view) {
            rows.push([&*node, &addr, NO_VALUE, NO_VALUE, "not connected"].map(printable));
        }

        let has_replicas = view.replicas().is_some();
        rows.iter().map(|row| aligned(row, &rows, has_replicas)).collect()
    }

    /// Everything that needs the operator's attention, with its remedy.
    fn findings(&self) -> Vec<String> {
        let view = self.view();
        // Findings about single hosts come first, then those about the cluster.
        let mut advice = Vec::<String>::new();
        for &host in &view.hosts {
            let lines = self.host_advice(&view, host).into_iter();
            advice.extend(lines.map(|line| format!("{}: {line}", view.name_of(host))));
        }

        if self.works()
            && view.has_service()
            && !view.service_works()
            && view.leader().is_some()
            && !view.is_leader_stopping()
        {
            advice.push(
                "the leader responds, but the service is not healthy. See the log of each host".to_owned(),
            );
        }
        advice.extend(self.quarantine_advice());
        advice.extend(self.import.advice());
        if self.store_format == Some(1) {
            advice.push(StoreError::NeedsUpgrade.to_string());
        }

        let missing = self.missing_hosts(&view);
        advice.extend(missing.iter().flatten().filter(|cell| *cell != NO_VALUE).map(|host| {
            format!("{host}: not connected to the leader. Check its power, network and disk, and that ostrakon runs there")
        }));
        advice.extend(self.unreturned_hosts(&view));
        advice.extend(self.other_leaders.iter().map(|addr| {
            format!(
                "{addr} also claims to be the leader. If this persists, the hosts have different \
                disks: see docs/runbooks/lost-disk.md#a-copied-disk"
            )
        }));

        if view.leader().is_some() && view.standbys().next().is_none() && missing.is_empty() {
            advice
                .push("there is no standby. Start ostrakon on another host, or check its network".to_owned());
        }
        // A quorum of 1 fails only if no follower can vote, which the findings above explain.
        let is_implied = |blocker: &Blocker<'_>| matches!(blocker, Blocker::NoQuorum { quorum: 1, .. });
        advice.extend(
            view.cluster_blocker()
                .filter(|blocker| !is_implied(blocker))
                .map(|blocker| blocker.to_string()),
        );
        advice.extend(view.replicas().and_then(|replicas| replicas.resync_risk.clone()));

        advice.extend(view.only_gateway().map(|host| {
            format!(
                "only the voter of {} has an etcd gateway, so its clients have no endpoint if that host \
                 fails. On another host, run the voter with `etcd` instead of `mount` (the unit \
                 ostrakon-etcd@)",
                view.name_of(host)
            )
        }));
        advice.extend(view.refusing_gateways().map(|host| {
            format!(
                "{}: while authentication is off, the gateway refuses the clients of other hosts. {}",
                view.name_of(host),
                GatewayClients::NETWORK_REMEDY
            )
        }));

        for (key, hosts) in view.disagreements() {
            let values: Vec<_> = hosts
                .iter()
                .map(|(node, value)| format!("{node} has {value}"))
                .collect();
            advice.push(format!(
                "the hosts need the same {key}, but {}. Set the same value on all hosts, and restart each \
                 voter that you changed",
                values.join(", ")
            ));
        }

        // This command's own check of the disk adds nothing if a voter has reported the copy.
        let is_clone = self.reply().is_some_and(|reply| reply.shares_disk == Some(false));
        let is_reported = view
            .hosts
            .iter()
            .any(|host| host.voter.is_some_and(|voter| voter.has_copied_disk));
        if is_clone && !is_reported {
            advice.push(Part::copied_disk().to_string());
        }

        advice.extend(self.pending_failover().map(failover_advice));
        advice
            .iter()
            .map(printable)
            .chain(self.device_advice.clone())
            .map(|line| complete_for(self.name, &line))
            .collect()
    }

    /// One finding for each host that was fenced and is still missing.
    fn unreturned_hosts(&self, view: &ClusterView<'_>) -> Vec<String> {
        let mut lines = Vec::new();
        for &host in &view.hosts {
            let name = view.name_of(host);
            let removal = if view.has_service() {
                "run `ostrakon cleanup NAME`"
            } else {
                "this finding ends after a day"
            };
            for &addr in host.voter.into_iter().flat_map(|voter| &voter.fenced_hosts) {
                if view.hosts.iter().all(|other| other.addr() != Some(addr)) {
                    lines.push(format!(
                        "the host at {addr} has not returned since {name} fenced it. Power it on, or restart \
                         ostrakon there. If it is permanently gone, {removal}"
                    ));
                }
            }
        }
        lines
    }

    /// The findings about one host. Several fields of its reports can name the same cause, so later steps
    /// skip what `lines` already has.
    fn host_advice(&self, view: &ClusterView<'_>, host: HostView<'_>) -> Vec<String> {
        let mut lines: Vec<_> = host.faults().map(|(_, why)| why.to_owned()).collect();
        if let Some(stopping) = host.stopping() {
            lines.push(stopping.to_owned());
            add_risks(&mut lines, host, false);
            return lines;
        }

        let only_votes = matches!(
            view.host_blocker(host),
            Some(Blocker::NoSeat | Blocker::NoService)
        );
        if only_votes && host.is_checking() {
            lines.push(Blocker::Checking.to_string());
        }
        // A voter that only votes can still be elected. If it has fence agents (a `plug`), and is unfit
        // although a planned switchover would work, then its fence is what would fail.
        if only_votes
            && let Some(voter) = host.voter
            && voter.plug.is_some()
            && !voter.cannot_lead
            && let Some(why) = &voter.unfit
        {
            lines.push(format!(
                "if this voter is elected, its fence may fail, which delays the failover: {why}"
            ));
        }

        // A voter that only votes has a role, not a fault. A lost link is named only if no fault explains it.
        // The leader need not take over, so of its blockers only ineligibility matters.
        let blocker = view.host_blocker(host).filter(|blocker| match blocker {
            Blocker::NoSeat | Blocker::NoService => false,
            Blocker::Ineligible(Obstacle::NoLink(_)) => lines.is_empty(),
            Blocker::Ineligible(_) => true,
            _ => !host.leads,
        });
        // `unfit` is the voter's own explanation of why it should not lead.
        let unfit = host.voter.and_then(|voter| voter.unfit.as_deref());
        let has_unfit =
            matches!(blocker, Some(Blocker::Faulty(why) | Blocker::NeedsConsent(why)) if Some(why) == unfit);
        lines.extend(
            blocker
                .map(|blocker| match blocker {
                    Blocker::Ineligible(Obstacle::Standby) => format!(
                        "on standby. To make it eligible again, run `ostrakon standby NAME --off --node {}`",
                        shell_word(host.node())
                    ),
                    _ if is_replaced(view, host) => {
                        "another host has taken over its seat. Stop this voter".to_owned()
                    }
                    _ => blocker.to_string(),
                })
                .filter(|why| !lines.contains(why)),
        );

        // A leader also reports a filesystem that it has refused, and the filter above may have dropped that.
        let refusing = host.voter.filter(|voter| voter.has_refused_filesystem);
        let refusal = refusing.and_then(|voter| voter.unfit.clone());
        lines.extend(refusal.filter(|why| !lines.contains(why)));
        lines.extend(host.voter.and_then(|voter| voter.write_failure.clone()));
        if host.leads && lines.is_empty() {
            lines.extend(self.store_fault().map(str::to_owned));
        }

        let stop_obstacle = host.voter.and_then(|voter| voter.stop_obstacle.as_ref());
        lines.extend(
            stop_obstacle.map(|why| {
                format!("a stop would end in a fence, so `move` and `standby` are refused: {why}")
            }),
        );
        add_risks(&mut lines, host, has_unfit);

        // The release is no blocker of a leader, or of a voter that only votes.
        let too_old = host.unsupported_release().map(|release| release.to_string());
        lines.extend(too_old.filter(|why| !lines.contains(why)));

        // The remaining findings concern the service.
        let Some(report) = host.report else { return lines };
        let namesakes = view
            .hosts
            .iter()
            .filter(|other| other.report.is_some() && other.node() == report.node);
        let has_other_file = report
            .file_hash
            .zip(self.file.hash)
            .is_some_and(|(theirs, ours)| theirs != ours)
            && self.file.has_service() == Some(true);

        let warnings = [
            (
                host.voter.is_none(),
                "it has not reported the state of its disk and network. If this persists, see its log, and \
                 check that it and the leader run a supported release",
            ),
            (
                namesakes.count() > 1,
                "its name is not unique. Set the key `node`",
            ),
            (
                report.is_unfenceable,
                "its self-test found that it cannot be fenced. See its log, or run `ostrakon check NAME` there",
            ),
            (
                has_other_file,
                "it started with a service file that differs from this host's current one. Sync the files, \
                 and restart ostrakon there",
            ),
            (
                matches!(report.activity, Activity::Failing(_)),
                "the service fails its health check. See its log",
            ),
            (
                report.failures > 0
                    && report.activity == Activity::Running
                    && clock::unix_ms().abs_diff(report.since_ms) < RECOVERED_MS,
                "the service has just restarted after a failure, and no health check has confirmed that it \
                 works. See its log",
            ),
            (
                report.failures > 0 && !host.leads && report.obstacle.is_none() && refusing.is_none(),
                "the service has failed there, and may fail again after a failover. Fix the cause, and run \
                 `ostrakon cleanup NAME`",
            ),
        ];
        lines.extend(
            warnings
                .into_iter()
                .filter(|(applies, _)| *applies)
                .map(|(_, text)| text.to_owned()),
        );
        lines
    }
}

/// One line of the table, in which each column is as wide as its longest cell in `rows`.
fn aligned(row: &[String; 5], rows: &[[String; 5]], has_replicas: bool) -> String {
    let columns = (0..HEADINGS.len()).filter(|&at| HEADINGS[at] != "REPLICA" || has_replicas);
    let width = |at: usize| rows.iter().map(|row| row[at].chars().count()).fold(0, Ord::max);
    let cells = columns.map(|at| row[at].clone() + &" ".repeat(width(at) + 2 - row[at].chars().count()));
    cells.into_iter().collect::<String>().trim_end().to_owned()
}

/// Adds the host's risks. `has_unfit` says that a line tells why the host is unfit, which may be one of them.
fn add_risks(lines: &mut Vec<String>, host: HostView<'_>, has_unfit: bool) {
    let repeated = host
        .voter
        .and_then(|voter| voter.unfit_risk)
        .filter(|_| has_unfit);
    for (index, risk) in host.risks().iter().enumerate() {
        if Some(index) != repeated && !lines.contains(risk) {
            lines.push(risk.clone());
        }
    }
}

fn failover_advice(failover: PendingFailover) -> String {
    match failover {
        PendingFailover::FenceFails(victim, _) => format!(
            "repair the cause of the fence failure above; this host keeps retrying. Or power off the host at \
             {}, and confirm that with the command above",
            victim.addr
        ),
        PendingFailover::BootWait(leader, _) => format!(
            "power on the host at {}. If it is on, check the network, and run `ostrakon check NAME` there",
            leader.addr
        ),
        PendingFailover::Elected(candidate) => format!(
            "the host at {} was elected, and must fence its predecessors before it serves. First it may wait \
             for up to one fence-timeout, until an earlier candidate's fence has ended. If this persists, see \
             that host's log. If its voter has ended, start enough voters for a new election",
            candidate.addr
        ),
    }
}

/// The cells of one host, in the order of `HEADINGS`.
fn row(view: &ClusterView<'_>, host: HostView<'_>) -> [String; 5] {
    let (role, state) = if host.leads && host.stopping().is_some() {
        ("leader", "stopping")
    } else if host.leads {
        ("leader", if host.report.is_some() { "" } else { "leads" })
    } else {
        match view.why_not(host) {
            Some(Blocker::NoSeat | Blocker::NoService) if host.can_vote() => ("voter", "only votes"),
            Some(Blocker::NoSeat | Blocker::NoService) => ("voter", "cannot vote"),
            Some(Blocker::Stopping(_)) => ("voter", "stopping"),
            Some(Blocker::Checking | Blocker::Unreported) => ("standby", "checking"),
            Some(Blocker::NoQuorum { .. }) => ("standby", "cannot take over: no quorum"),
            Some(Blocker::Maintenance) => ("standby", "cannot take over: in maintenance"),
            Some(Blocker::Ineligible(Obstacle::Standby)) => ("standby", "cannot take over: put on standby"),
            Some(_) => ("standby", "cannot take over"),
            None => ("standby", "may take over"),
        }
    };

    let mut state: Vec<String> = if state.is_empty() {
        Vec::new()
    } else {
        vec![state.to_owned()]
    };
    if let Some(report) = host.report {
        if host.stopping().is_none() && (host.leads || report.activity != Activity::Idle) {
            state.push(report.activity.to_string());
        }
        state.extend(report.pid.map(|pid| format!("process {pid}")));
        state.extend(
            report
                .last_failure
                .iter()
                .map(|why| format!("failures: {}, latest: {why}", report.failures)),
        );
    }

    state.extend(
        host.voter
            .and_then(|voter| voter.store)
            .map(|fill| format!("store {}% full", fill.percent())),
    );
    state.extend(host.faults().map(|(part, _)| format!("{} impaired", part.name())));
    let own = host.voter.and_then(|voter| voter.copies.as_ref());
    if own.is_some_and(|own| own.is_exporting) {
        state.push(Copies::EXPORTING.to_owned());
    }

    // A standby may not know yet that its replica is out of date, so trust the leader's report.
    let replica = match (view.replicas(), own.and_then(|own| own.standing)) {
        (None, _) | (_, None) => NO_VALUE.to_owned(),
        _ if is_replaced(view, host) => "out of date".to_owned(),
        (Some(both), _) if both.count == 2 => "in sync".to_owned(),
        (Some(both), _) if both.is_split_brain => "diverged".to_owned(),
        (_, Some(CopyStanding::Alone)) => "standalone".to_owned(),
        _ if host.leads => "current".to_owned(),
        (Some(both), _) => both
            .swept_percent
            .map_or("out of date".to_owned(), |percent| format!("resync {percent}%")),
    };

    let addr = host.addr().map_or(NO_VALUE.to_owned(), |addr| addr.to_string());
    [host.node(), &addr, role, &replica, &state.join("; ")].map(printable)
}

/// Whether another standby has replaced this host as the leader's peer. The leader's report says only that
/// both replicas are in sync (a `count` of 2), so the standbys' own counts must show which one is the peer.
fn is_replaced(view: &ClusterView<'_>, host: HostView<'_>) -> bool {
    let replica_count = |host: &HostView<'_>| Some(host.voter?.copies.as_ref()?.count);
    !host.leads
        && view.replicas().is_some_and(|both| both.count == 2)
        && view
            .standbys()
            .filter_map(|standby| replica_count(&standby))
            .count()
            > 1
        && replica_count(&host).is_some_and(|count| count < 2)
}
