//! Preflight checks for a voter of a replicated volume: its replica (`--copy`), the witness (the
//! tie-breaker disk) and the replication link. Either device may hang, so they are probed with timeouts.
//!
//! A *seat* is one of the two leader slots.

use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use ostrakon_core::store::SeatNumber;
use ostrakon_host::Part;
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::{Access, DeviceFile, Stack};
use ostrakon_mirror::blocks::other;
use ostrakon_offline::mirror::{ERASE_REPLICA, Location, assume_undo_dir};
use ostrakon_offline::witness::{self, open};
use ostrakon_offline::{StoreHead, Volume};
use ostrakon_placement::roster::{AdminClient, Roster};
use ostrakon_sys::bounded;
use ostrakon_sys::problem::Problem;

use super::dry_run::may_write;
use super::finding::TopicFindings;
use super::replica::{self, Expected};
use super::{Cause, Failure, Findings, Options, Topic, advice, disk_probe, hold_port_of};

/// A voter that can read its replica waits only this long for the witness.
const WITNESS_TIME: Duration = Duration::from_secs(1);

/// The option's name in messages. It mentions the default, because most voters do not set it.
pub(crate) const COPY_ADDR: &str = "--copy-addr (by default the --server-addr port plus 1)";

const CONNECT_TIME: Duration = Duration::from_millis(300);

/// How long `check` gives a host that has just started.
const SETTLING_TIME: ostrakon_core::Duration = ostrakon_core::Duration::from_secs(3);

impl Options {
    /// Whether the device is known to be a witness, without touching it.
    pub(super) fn has_witness(&self) -> bool {
        self.replica.is_some() || (!self.is_voter() && self.runtime().replicas_of(&self.device).is_some())
    }

    /// Calls `inspect` with the device's path. `None` if the call times out.
    ///
    /// It has a time limit only if the device is a witness, or if a device timeout is set.
    pub(crate) fn inspect_device<T: Send + 'static>(
        &self,
        inspect: impl FnOnce(&Path) -> T + Send + 'static,
    ) -> Option<T> {
        match self
            .has_witness()
            .then_some(WITNESS_TIME)
            .or(bounded::device_timeout())
        {
            Some(limit) => witness::call(&self.device, limit, inspect).ok(),
            None => Some(inspect(&self.device)),
        }
    }
}

/// Opens the witness, or failing that the replica. Both hold the volume key.
pub(super) fn open_either(options: &Options, replica: &Path) -> Result<Volume, Failure> {
    let witness = &options.device;
    let limit = clock::std_duration(options.io_timeout);
    let own = open(replica, limit)
        .ok()
        .filter(|volume| volume.replica_label().is_some());
    match (
        open(witness, if own.is_some() { WITNESS_TIME } else { limit }),
        own,
    ) {
        (Ok(volume), _) if volume.is_witness() => Ok(volume),
        (Ok(volume), _) if volume.replica_label().is_some() => Err(Cause::Options.because(Problem::new(
            format!("{} is a replica; expected the witness", witness.display()),
            "Specify the witness first, and pass the replica to --copy",
        ))),
        (Ok(_), _) => Err(Cause::Options.because(Problem::new(
            format!(
                "--copy is for a replicated volume, but {} is an ordinary volume",
                witness.display()
            ),
            "Omit --copy, or stop all nodes and run `ostrakon mirror convert`",
        ))),
        (Err(_), Some(own)) => Ok(own),
        (Err(why), None) => Err(Cause::NoVolume.because(Problem::new(
            format!(
                "this host has no readable replica, and the witness cannot be read: {}",
                Problem::from(&why).text
            ),
            "Check that both filesystems are mounted. If both are lost, `ostrakon status` on the other host \
             shows how to recover. For a new store, see `ostrakon mirror create --help`",
        ))),
    }
}

/// Checks the replica and the witness, and that the options name them. `false` if the volume is not
/// replicated.
pub(super) fn examine(options: &Options, volume: &Volume, findings: &mut Findings) -> bool {
    let Some((identity, _)) = volume.mirror() else {
        return false;
    };

    match (&options.replica, options.seat) {
        (Some(replica), Some(seat)) => {
            if let Some(directory) = &options.undo_dir {
                assume_undo_dir(directory);
            }
            let status_records = volume.status_records();
            let own = status_records[seat.index() as usize];
            let newest = status_records
                .iter()
                .flatten()
                .map(|status_record| status_record.newest)
                .max();
            // Each host publishes its replica's state in a status record on the witness. A rank orders the
            // replicas by how current they are. This one is the only current one if it has served alone,
            // with the highest rank that either host has seen.
            let is_only_current = own
                .and_then(|status_record| status_record.own)
                .is_some_and(|rank| rank.is_alone && Some(rank) == newest)
                && !volume.shows_split_brain();

            let geometry = volume.state().geometry;
            let layout = StoreHead::quick_layout(volume);
            let blocks = geometry
                .total_blocks()
                .max(layout.map_or(0, |layout| geometry.reserved.0 + layout.blocks()));

            examine_replica(
                options,
                replica,
                Expected {
                    identity,
                    seat,
                    blocks,
                    initial_blocks: geometry.total_blocks(),
                    is_only_current,
                },
                findings,
            );
            examine_witness(options, volume, seat, findings);
            examine_witness_cache(options, findings);
        }
        _ => findings.about(Topic::Volume).refuse(
            Cause::Options,
            format!(
                "{} belongs to a replicated volume, where each voter keeps a replica",
                options.device.display()
            ),
            "Specify the witness as the device, with --copy FILE and --seat. Omit --server-addr for a plain \
             client",
        ),
    }
    true
}

fn examine_replica(options: &Options, path: &Path, expected: Expected, findings: &mut Findings) {
    if !expected.is_only_current
        && path
            .parent()
            .is_some_and(|directory| options.awaits_directory(directory))
    {
        return findings.about(Topic::Copy).good(format!(
            "systemd will create the directory of {}, and a resync will fill the replica",
            path.display()
        ));
    }

    let undo_dir = options.undo_dir.clone();
    let examine = move |path: &Path| Ok(replica::examine(path, undo_dir.as_deref(), expected)?);
    match disk_probe::with_timeout(path.to_owned(), clock::std_duration(options.io_timeout), examine) {
        Ok(found) => findings.append(found),
        Err(why) => findings.about(Topic::Copy).no_failover(
            format!("{} cannot be read: {why}", path.display()),
            "Repair or replace its disk",
        ),
    }
}

/// The address of another running voter with this seat.
fn seat_conflict(volume: &Volume, seat: SeatNumber, own: Option<SocketAddr>) -> Option<SocketAddr> {
    let status_records = volume.status_records();
    // These are the replication addresses that the last holders of this seat and the other one recorded.
    let [last, peer] = [seat, other(seat)]
        .map(|seat| status_records[seat.index() as usize].map(|status_record| status_record.addr));
    if last == own {
        return None;
    }

    let addr = last?;
    let stream = TcpStream::connect_timeout(&addr, CONNECT_TIME).ok()?;
    // After a disk swap, the last holder of this seat runs with the other one.
    let has_swapped = [last, own].contains(&peer) && seat_of_unlinked(stream) == Some(other(seat));
    (!has_swapped).then_some(addr)
}

/// Identifies the seat of a voter that has no replication link: seat 1 starts a handshake, and seat 2
/// closes the connection.
fn seat_of_unlinked(mut stream: TcpStream) -> Option<SeatNumber> {
    stream
        .set_read_timeout(Some(clock::std_duration(SETTLING_TIME)))
        .ok()?;
    match stream.read(&mut [0]).ok()? {
        0 => Some(SeatNumber::Two),
        _ => Some(SeatNumber::One),
    }
}

fn examine_witness(options: &Options, volume: &Volume, seat: SeatNumber, findings: &mut Findings) {
    let mut about = findings.about(Topic::Witness);
    let path = options.device.display();
    if !volume.is_witness() {
        let open_error = |path: &Path| Some(witness::explain(&DeviceFile::open(path, Access::Read).err()?));
        let impact = format!("the witness {path} cannot be read, so the store needs both hosts");
        // The outer `None` is a timeout. The inner one means that the device opens, but holds no witness.
        let why = match options.inspect_device(open_error) {
            Some(Some(error)) => error.after(format_args!("{impact}: ")),
            Some(None) => impact.into(),
            None => format!("{impact}: it does not respond").into(),
        };
        return about.no_failover_error(why, "Restore access to it");
    }

    if let Some(Err(error)) = options.inspect_device(may_write) {
        about.no_failover(
            format!("this user cannot write to the witness {path}: {error}"),
            "Check its owner and mode, and that it is mounted read-write. On NFS, root_squash maps root to the anonymous user",
        );
    }
    examine_witness_medium(options, &mut about);

    match seat_conflict(volume, seat, options.replica_addr()) {
        Some(addr) if seat_conflict(volume, other(seat), options.replica_addr()).is_some() => {
            about.on("seat").refuse(
                Cause::Unusable,
                format!("--seat {seat}: the running voter at {addr} already has this seat"),
                "The other seat is in use too. Omit --seat, --copy and --server-addr for a plain client. To \
                 replace that host instead, stop its voter",
            )
        }
        Some(addr) => about.on("seat").refuse(
            Cause::Unusable,
            format!("--seat {seat}: the running voter at {addr} already has this seat"),
            format!(
                "Use --seat {}. If the rejected voter's replica is a clone, discard the clone first: on its \
                 host, run {ERASE_REPLICA}. To replace the running voter's host instead, stop that voter",
                other(seat)
            ),
        ),
        None => about.otherwise(format!("{path} is a witness")),
    }
}

/// Unlike a replica, the witness must keep every completed write.
pub(super) fn examine_witness_cache(options: &Options, findings: &mut Findings) {
    let root = options.root.clone();
    if let Some(disk) = options.inspect_device(move |device| root.disk(device)).flatten() {
        advice::write_caches(options, &Stack::read(disk.sysfs_dir()), findings);
    }
}

pub(super) fn examine_witness_medium(options: &Options, about: &mut TopicFindings<'_>) {
    let path: std::path::Display<'_> = options.device.display();
    let medium = options.inspect_device(|path| {
        let medium = Location::of(path).volatile_medium()?;
        path.exists().then_some(medium)
    });
    if let Some(medium) = medium.flatten() {
        about.risk(
            format!("the witness {path} is in memory ({medium}), so a reboot erases it"),
            "Create a witness on a third machine: see docs/runbooks/replicas.md#replace-the-witness",
        );
    }
}

/// The checks that only `ostrakon check` runs: the replication port, the devices' locations, and the
/// running hosts' reports.
pub(super) fn examine_for_check(
    options: &Options,
    volume: &Volume,
    runs_here: bool,
    findings: &mut Findings,
) {
    if let (Some(replica), Some(addr)) = (&options.replica, options.replica_addr()) {
        examine_port_and_paths(options, volume, replica, addr, runs_here, findings);
    }

    let has_settled = |roster: &Roster| roster.leading().is_some_and(|leader| leader.copies.is_some());
    let seen = AdminClient::of(volume.device().path()).await_roster(SETTLING_TIME, has_settled);
    match seen.ok().flatten().and_then(|seen| seen.roster) {
        Some(roster) => {
            examine_roster(&roster, options.server_addr, findings);
            advise_new_witness(options, &roster, findings);
        }
        None => findings.about(Topic::Copy).warn(
            "no leader responds, so this host cannot tell whether the replicas are in sync",
            match ostrakon_placement::roster::answering_leader(volume) {
                Some(addr) => format!("A leader is alive at {addr}. Run `ostrakon status` on its host"),
                None => {
                    super::recovery::leaderless_advice(volume, options.replica.as_deref()).unwrap_or_default()
                }
            },
        ),
    }
}

/// A new witness helps only while a host leads. The voters advise one themselves, but after a delay.
fn advise_new_witness(options: &Options, roster: &Roster, findings: &mut Findings) {
    let is_reported = roster
        .voters
        .values()
        .any(|voter| voter.impaired.contains_key(&Part::Witness));
    if !is_reported && options.inspect_device(Path::exists) == Some(false) {
        findings.about(Topic::Witness).warn(
            format!("the witness {} does not exist", options.device.display()),
            "If both hosts have lost it, run `ostrakon mirror witness`",
        );
    }
}

fn examine_port_and_paths(
    options: &Options,
    volume: &Volume,
    replica: &Path,
    addr: SocketAddr,
    runs_here: bool,
    findings: &mut Findings,
) {
    match hold_port_of(COPY_ADDR, addr) {
        Err(failure) if failure.cause != Cause::Unusable || !runs_here => {
            findings.about(Topic::Port).refuse_error(
                failure.cause,
                failure.why,
                "Check the address against `ip address`",
            );
        }
        _ => findings
            .about(Topic::Port)
            .good(format!("this host can listen for the replication link at {addr}")),
    }

    if volume.is_witness() {
        examine_separation(options, replica, findings);
    }
}

/// The filesystem of a regular file.
fn filesystem(path: &Path) -> Option<u64> {
    Some(path.metadata().ok().filter(std::fs::Metadata::is_file)?.dev())
}

pub(super) fn examine_separation(options: &Options, replica: &Path, findings: &mut Findings) {
    if filesystem(replica).is_some_and(|own| options.inspect_device(filesystem) == Some(Some(own))) {
        let is_trial = options.server_addr.is_some_and(|addr| addr.ip().is_loopback());
        findings.about(Topic::Witness).risk_if(
            !is_trial,
            "the replica and the witness share a filesystem, which is a single point of failure",
            "Unless this is a test setup, put the witness on a third machine",
        );
    }
}

/// Reports the replicas' state from the roster, the leader's list of voters and their health.
fn examine_roster(roster: &Roster, own: Option<SocketAddr>, findings: &mut Findings) {
    super::network::examine_own_report(roster, own, findings);

    let mut about = findings.about(Topic::Copy);
    match roster.leading().and_then(|leader| leader.copies.as_ref()) {
        Some(copies) if copies.count == 2 => about.good(copies),
        Some(copies) => about.no_failover(
            copies,
            "Check again when `ostrakon status` shows both replicas in sync",
        ),
        None => about.warn(
            "the leader has not reported yet whether the replicas are in sync",
            "Check again",
        ),
    }

    if let Some(risk) = roster
        .leading()
        .and_then(|leader| leader.copies.as_ref()?.resync_risk.as_ref())
    {
        about.warn(risk, "Take a backup");
    }

    for voter in roster.voters.values() {
        let host = if Some(voter.addr) == own {
            "this host".to_owned()
        } else {
            roster.name_of(voter)
        };
        for (_, why) in voter.impaired.iter().filter(|(part, _)| part.is_of_mirror()) {
            about.no_failover(format!("on {host}, {why}"), "See that host's log");
        }
    }
}
