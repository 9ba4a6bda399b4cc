//! Metrics of a mount for Prometheus, in a text file. A collector reads the file, for example
//! `node_exporter` with `--collector.textfile.directory`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{File, Permissions, TryLockError};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ostrakon_core::{Ballot, Event, Rid, VolumeId, store};
use ostrakon_host::{Fill, HostEvent, Notice};
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_supervisor::RunnerEvent;
use ostrakon_supervisor::service::Service;
use rustix::fs::{Mode, OFlags};

use super::describe::kind_and_message;
use super::service_gauges::ServiceGauges;
use super::voter_gauges::VoterGauges;

/// How often the file is rewritten even without a change, so that a stale file reveals a dead process.
const REFRESH: Duration = Duration::from_secs(15);

/// How long shutdown waits for the final write.
const LAST_WRITE: Duration = Duration::from_secs(1);

/// Counts events. A separate thread writes the file, because a file system that hangs must not stop
/// a leader.
pub(crate) struct Metrics {
    /// The latest text, which the writer thread picks up when `changed` wakes it. It may skip versions.
    newest: Arc<Mutex<String>>,
    changed: Option<SyncSender<()>>,
    done: Receiver<()>,
    /// The labels that all series of a mount share. Empty until the volume is open.
    labels: String,
    /// This node's id. `None` until the volume is open.
    rid: Option<Rid>,
    events: BTreeMap<&'static str, u64>,
    errors: BTreeMap<&'static str, u64>,
    /// The number of failed, of successful and of skipped fencing attempts.
    fences: [u64; 3],
    /// The file's name, escaped for a label. It joins `ostrakon_stopped` to the collector's own metrics.
    file_name: String,
    /// The process ends because it was told to.
    is_stopped: bool,
    connected: bool,
    leads: bool,
    /// The ballot under which this node has begun to serve, until its stop is on the disk.
    ballot: Option<Ballot>,
    /// Whether the service's program is running.
    program: bool,
    term: u64,
    clients: u64,
    is_store_damaged: bool,
    /// The leader retries the block, which may become readable.
    is_store_stuck: bool,
    service: Option<ServiceGauges>,
    voter: Option<VoterGauges>,
    /// The name of the service, escaped for a label. It has its own metric, because a new label would break
    /// all existing time series.
    name: Option<String>,
}

impl Metrics {
    /// Whether a running node writes this file.
    pub(crate) fn is_in_use(path: &Path) -> bool {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        rustix::fs::open(path, flags, Mode::empty())
            .is_ok_and(|file| matches!(File::from(file).try_lock(), Err(TryLockError::WouldBlock)))
    }

    /// Writes that this node awaits its volume, and starts the thread that replaces the file at each change
    /// and at the end. `name` is the service's.
    pub(crate) fn start(path: &Path, name: Option<&str>) -> std::io::Result<Self> {
        let (changed, changes) = mpsc::sync_channel(1);
        let (finished, done) = mpsc::channel();
        let metrics = Self {
            newest: Arc::default(),
            changed: Some(changed),
            done,
            labels: String::new(),
            rid: None,
            events: BTreeMap::new(),
            errors: BTreeMap::new(),
            fences: [0; 3],
            file_name: escape(&path.file_name().unwrap_or_default().to_string_lossy()),
            is_stopped: false,
            connected: false,
            leads: false,
            ballot: None,
            program: false,
            term: 0,
            clients: 0,
            is_store_damaged: false,
            is_store_stuck: false,
            service: None,
            voter: None,
            name: name.map(escape),
        };

        metrics.publish();

        // The open file holds the lock that `is_in_use` tests, so keep it until its successor is in place.
        let mut _locked_file = match write(path, &metrics.text()) {
            Ok(file) => file,
            Err(error) => {
                // Dropping the metrics would otherwise wait for the thread's last write.
                drop(finished);
                return Err(error);
            }
        };

        let newest = Arc::clone(&metrics.newest);
        let path = path.to_owned();
        std::thread::Builder::new()
            .name("ostrakon-metrics".to_owned())
            .spawn(move || {
                let mut ends = false;
                while !ends {
                    ends = changes.recv_timeout(REFRESH) == Err(RecvTimeoutError::Disconnected);
                    let state = newest.lock().unwrap_or_else(PoisonError::into_inner).clone();
                    match write(&path, &state) {
                        Ok(file) => _locked_file = file,
                        Err(error) => log_error(format_args!("{}: {error}", path.display())),
                    }
                }
                // The receiver is gone if this took too long.
                let _ = finished.send(());
            })?;
        Ok(metrics)
    }

    /// Adds the gauges of a service.
    pub(super) fn watch(&mut self, service: &Service) {
        self.service = Some(ServiceGauges::new(service.is_only_a_program()));
    }

    /// Adds the gauges of a voter.
    pub(super) fn watch_voter(&mut self) {
        self.voter.get_or_insert_default();
    }

    /// Updates the store's space usage. `None` if the store does not serve here.
    pub(super) fn set_fill(&mut self, fill: Option<Fill>) {
        self.voter.get_or_insert_default().fill = fill;
        self.publish();
    }

    pub(super) fn set_outage(&mut self, is_down: bool) {
        self.voter.get_or_insert_default().has_outage = is_down;
        self.publish();
    }

    /// Marks the last state as that of a planned stop, so that the file does not count as stale.
    pub(super) const fn mark_stopped(&mut self) {
        self.is_stopped = true;
    }

    /// Switches the labels to a new mount (session) of this node. The counters keep their values.
    pub(crate) fn begin(&mut self, rid: Rid, volume: VolumeId) {
        self.labels = format!("rid=\"{rid}\",volume=\"{volume}\"");
        self.rid = Some(rid);
        self.connected = false;
        self.leads = false;
        self.program = false;
    }

    pub(crate) fn set_store_damage(&mut self, is_damaged: bool) {
        self.is_store_damaged = is_damaged;
        self.publish();
    }

    /// Counts an event under `name`, updates the gauges, and wakes the writer thread.
    pub(crate) fn count(&mut self, event: &HostEvent, name: &'static str) {
        *self.events.entry(name).or_default() += 1;

        match event {
            HostEvent::Mount(event) => match event {
                Event::Connected { server, .. } => {
                    self.connected = true;
                    self.leads |= self.ballot == Some(*server);
                    self.term = server.term.0;
                    // Only the leader learns of a repair, so from now on the report is that leader's.
                    if Some(server.rid) != self.rid {
                        self.is_store_damaged = false;
                        self.is_store_stuck = false;
                    }
                }
                Event::Disconnected { server } => {
                    self.connected = false;
                    // A leader whose disk hangs closes its server, but cannot record that it has stopped.
                    self.leads &= self.ballot != Some(*server);
                }
                Event::Unmounted(_) => self.connected = false,
                Event::Elected(ballot) => self.term = ballot.term.0,
                Event::Serving { ballot, .. } => {
                    self.leads = true;
                    self.ballot = Some(*ballot);
                    self.term = ballot.term.0;
                }
                Event::Recovered { clients } => self.clients = (*clients).into(),
                Event::StoppedServing { .. } => {
                    self.leads = false;
                    self.ballot = None;
                }
                Event::Fault(fault) => *self.errors.entry(kind_and_message(fault).0).or_default() += 1,
                _ => {}
            },
            HostEvent::Notice(notice) => match notice {
                Notice::Program(RunnerEvent::Started(..)) => self.program = true,
                Notice::Program(RunnerEvent::Gone(_)) => self.program = false,
                Notice::Store(store::Notice::Damaged(_) | store::Notice::NoLabel, _) => {
                    self.is_store_damaged = true;
                }
                Notice::Store(store::Notice::Stuck { .. }, _) => self.is_store_stuck = true,
                Notice::Store(store::Notice::Recovered { .. }, _) => self.is_store_stuck = false,
                Notice::Fence(report) if report.was_skipped => self.fences[2] += 1,
                // Index 0 counts failures, and index 1 successes, which are the reports that name a method.
                Notice::Fence(report) => self.fences[usize::from(report.how.is_some())] += 1,
                _ => {}
            },
        }

        if let Some(service) = &mut self.service {
            service.update(event);
        }
        if let Some(voter) = &mut self.voter {
            voter.update(event);
        }

        self.publish();
    }

    fn publish(&self) {
        *self.newest.lock().unwrap_or_else(PoisonError::into_inner) = self.text();
        // If a wakeup is already pending, the thread will pick up this text too.
        let _ = self.changed.as_ref().map(|changed| changed.try_send(()));
    }

    /// The only gauge that can say that nothing serves before the volume's ID is known. So it has no
    /// `volume`, and the alert rules tell services apart by their names.
    fn awaits_volume(&self) -> String {
        const NAME: &str = "ostrakon_awaits_volume";
        let service = self.name.as_ref().map(|name| format!(",service=\"{name}\""));
        format!(
            "# HELP {NAME} Whether ostrakon has not opened its volume yet, or has failed to start.\n\
             # TYPE {NAME} gauge\n{NAME}{{file_name=\"{}\"{}}} {}\n",
            self.file_name,
            service.unwrap_or_default(),
            u8::from(self.labels.is_empty())
        )
    }

    fn text(&self) -> String {
        let labels = &self.labels;
        let mut text = format!(
            "# HELP ostrakon_stopped Whether ostrakon was told to stop, and no longer updates this file.\n\
             # TYPE ostrakon_stopped gauge\nostrakon_stopped{{{labels}{}file_name=\"{}\"}} {}\n",
            if labels.is_empty() { "" } else { "," },
            self.file_name,
            u8::from(self.is_stopped)
        );
        text += &self.awaits_volume();
        if labels.is_empty() {
            return text;
        }

        if let Some(name) = &self.name {
            text +=
                "# HELP ostrakon_service_info The name of the service.\n# TYPE ostrakon_service_info gauge\n";
            line(
                &mut text,
                format_args!("ostrakon_service_info{{{labels},service=\"{name}\"}} 1"),
            );
        }

        let gauges = [
            (
                "connected",
                "Whether this node is connected to a leader.",
                u64::from(self.connected),
            ),
            ("leads", "Whether this node is the leader.", u64::from(self.leads)),
            (
                "program_runs",
                "Whether the program managed by `ostrakon run` is running on this host.",
                u64::from(self.program),
            ),
            (
                "store_damaged",
                "Whether this leader knows of a store block that is still corrupt.",
                u64::from(self.is_store_damaged || self.is_store_stuck),
            ),
            ("term", "Term of the last leader known to this node.", self.term),
            (
                "clients_at_recovery",
                "Clients registered when this node last became leader.",
                self.clients,
            ),
        ];
        let service = self.service.iter().flat_map(ServiceGauges::gauges);
        let voter = self
            .voter
            .iter()
            .flat_map(|voter| voter.gauges(self.connected, self.leads));
        for (name, help, value) in gauges.into_iter().chain(service).chain(voter) {
            line(
                &mut text,
                format_args!("# HELP ostrakon_{name} {help}\n# TYPE ostrakon_{name} gauge"),
            );
            line(&mut text, format_args!("ostrakon_{name}{{{labels}}} {value}"));
        }

        text.extend(self.voter.iter().map(|voter| voter.impairments(labels)));
        text.extend(self.voter.iter().map(|voter| voter.counters(labels)));

        line(
            &mut text,
            format_args!(
                "# HELP ostrakon_events_total Events emitted, by name.\n# TYPE ostrakon_events_total counter"
            ),
        );
        for (event, count) in &self.events {
            line(
                &mut text,
                format_args!("ostrakon_events_total{{{labels},event=\"{event}\"}} {count}"),
            );
        }

        line(
            &mut text,
            format_args!(
                "# HELP ostrakon_errors_total Errors, by kind.\n# TYPE ostrakon_errors_total counter"
            ),
        );
        for (kind, count) in &self.errors {
            line(
                &mut text,
                format_args!("ostrakon_errors_total{{{labels},kind=\"{kind}\"}} {count}"),
            );
        }

        line(
            &mut text,
            format_args!(
                "# HELP ostrakon_fences_total Fence requests completed, by result.\n# TYPE \
                 ostrakon_fences_total counter"
            ),
        );
        for (result, count) in ["failed", "done", "skipped"].iter().zip(self.fences) {
            line(
                &mut text,
                format_args!("ostrakon_fences_total{{{labels},result=\"{result}\"}} {count}"),
            );
        }

        text
    }
}

impl Drop for Metrics {
    /// Writes the last state: a mount that has ended neither leads nor is connected, and is not in
    /// maintenance, which would mute the other hosts' alerts.
    fn drop(&mut self) {
        self.connected = false;
        self.leads = false;
        self.program = false;
        if let Some(service) = &mut self.service {
            service.end();
        }

        self.publish();
        // Dropping the sender makes the thread write once more and end.
        self.changed = None;
        let _ = self.done.recv_timeout(LAST_WRITE);
    }
}

fn escape(label: &str) -> String {
    printable(label).replace('\\', r"\\").replace('"', "\\\"")
}

fn line(text: &mut String, line: std::fmt::Arguments<'_>) {
    writeln!(text, "{line}").expect("a String takes everything");
}

/// Replaces the file atomically. It counts as [in use](Metrics::is_in_use) while the result stays open.
fn write(path: &Path, text: &str) -> std::io::Result<File> {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    let new = PathBuf::from(name);

    // Always create a new file, or a planted symlink could make root write anywhere.
    match std::fs::remove_file(&new) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let mut file = File::create_new(&new)?;
    // The collector runs as another user, and the umask of a service may be strict.
    file.set_permissions(Permissions::from_mode(0o644))?;
    file.write_all(text.as_bytes())?;
    // On a filesystem without locks, a second start replaces the file until the next refresh.
    let _ = file.try_lock();
    std::fs::rename(&new, path)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use ostrakon_core::{Fault, Term};
    use ostrakon_fence::{FenceReport, How};

    use super::*;

    fn ballot(term: u64) -> Ballot {
        Ballot {
            term: Term(term),
            rid: Rid::new(7).unwrap(),
        }
    }

    fn serving(term: u64) -> HostEvent {
        HostEvent::Mount(Event::Serving {
            ballot: ballot(term),
            addr: ([127, 0, 0, 1], 7).into(),
        })
    }

    #[test]
    fn label_has_no_control_character() {
        assert_eq!(escape("a\"\n\u{1b}"), r#"a\"\\n\\u{1b}"#);
    }

    #[test]
    fn metrics_writer_does_not_follow_symlinks() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("x.prom");
        let precious = folder.path().join("precious");
        std::fs::write(&precious, "old").unwrap();
        std::os::unix::fs::symlink(&precious, folder.path().join("x.prom.new")).unwrap();
        write(&path, "new").unwrap();
        assert_eq!(std::fs::read_to_string(&precious).unwrap(), "old");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o644);
    }

    #[test]
    fn first_content_says_that_the_volume_is_awaited() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ostrakon.prom");
        let gauge = "ostrakon_awaits_volume{file_name=\"ostrakon.prom\",service=\"db\"}";

        let mut metrics = Metrics::start(&path, Some("db")).unwrap();
        let first = std::fs::read_to_string(&path).unwrap();
        assert!(first.contains(&format!("{gauge} 1\n")), "{first}");

        metrics.begin(Rid::new(7).unwrap(), VolumeId([1; 16]));
        assert!(metrics.text().contains(&format!("{gauge} 0\n")));
    }

    #[test]
    fn stopped_host_marks_its_file_and_leaves_maintenance() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ostrakon.prom");
        for is_planned in [false, true] {
            let mut metrics = Metrics::start(&path, None).unwrap();
            metrics.service = Some(ServiceGauges::new(true));
            metrics.begin(Rid::new(7).unwrap(), VolumeId([1; 16]));
            metrics.count(&HostEvent::Notice(Notice::Maintenance(true)), "maintenance");
            if is_planned {
                metrics.mark_stopped();
            }
            let newest = Arc::clone(&metrics.newest);
            drop(metrics);
            let last = newest.lock().unwrap();
            let value = |name| {
                last.lines()
                    .find(|line| line.starts_with(name))
                    .unwrap()
                    .ends_with(" 1")
            };
            assert_eq!(
                [value("ostrakon_stopped{"), value("ostrakon_maintenance{")],
                [is_planned, false]
            );
            assert!(last.contains("file_name=\"ostrakon.prom\"}"), "{last}");
        }
    }

    #[test]
    fn events_update_metrics() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ostrakon.prom");
        let mut metrics = Metrics::start(&path, Some("a\"\\\n")).unwrap();
        metrics.begin(Rid::new(7).unwrap(), VolumeId([1; 16]));
        metrics.count(&serving(4), "serving");
        metrics.count(&HostEvent::Mount(Event::Fault(Fault::LogFull)), "error");
        for (how, was_skipped) in [(Some(How::Barred), false), (None, false), (None, true)] {
            let report = FenceReport {
                victim: ballot(3),
                how,
                failures: Vec::new(),
                was_skipped,
                covers_address: false,
            };
            metrics.count(&HostEvent::Notice(Notice::Fence(report)), "fence_report");
        }
        let text = metrics.text();
        for line in [
            "ostrakon_leads{rid=\"0000000000000007\",volume=\"01010101010101010101010101010101\"} 1\n",
            "event=\"serving\"} 1\n",
            "ostrakon_term{",
            r#"service="a\"\\\\n"} 1"#,
            "kind=\"log_full\"} 1\n",
            "result=\"done\"} 1\n",
            "result=\"failed\"} 1\n",
            "result=\"skipped\"} 1\n",
        ] {
            assert!(text.contains(line), "{line}: {text}");
        }
        metrics.count(
            &HostEvent::Mount(Event::StoppedServing {
                ballot: ballot(4),
                clean: true,
            }),
            "stopped_serving",
        );
        assert!(metrics.text().contains("01010101\"} 0\n"));
        let begun = std::time::Instant::now();
        while std::fs::read_to_string(&path).unwrap() != metrics.text() {
            assert!(begun.elapsed() < ostrakon_harness::cluster::TEST_TIMEOUT);
            std::thread::sleep(Duration::from_millis(2));
        }
        metrics.count(&serving(5), "serving");
        drop(metrics);
        let last = std::fs::read_to_string(&path).unwrap();
        assert!(last.contains("event=\"serving\"} 2\n"), "{last}");
        assert!(
            last.contains(
                "ostrakon_leads{rid=\"0000000000000007\",volume=\"01010101010101010101010101010101\"} 0\n"
            ),
            "{last}"
        );
    }
}
