//! Opens and examines the devices of a voter with a copy.

use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use ostrakon_core::store::SeatNumber;
use ostrakon_mirror::blocks::{Identity, other};

use super::{Cause, Failure, Findings, Options, Topic, head, hold_port_of};
use crate::clock;
use crate::disk::{Access, DeviceFile};
use crate::offline::Volume;
use crate::offline::mirror::Content;
use crate::placement::roster::{Caller, Roster};

/// A voter that can read its copy waits this long for the witness.
const WITNESS_TIME: Duration = Duration::from_secs(1);

/// For messages, because most voters do not give this option.
pub(crate) const COPY_ADDR: &str = "--copy-addr (by default the port above --server-addr)";

const CONNECT_TIME: Duration = Duration::from_millis(300);

/// How long `check` gives a host that has just started.
const SETTLING_TIME: ostrakon_core::Duration = ostrakon_core::Duration::from_secs(3);

fn open(path: &Path, limit: Duration) -> Result<Volume, String> {
    head::within(path.to_owned(), limit, |path| {
        Ok(Volume::on(DeviceFile::open(path, Access::Read)?)?)
    })
}

/// The witness, or else the copy. Either has the volume's key.
pub(super) fn open_either(options: &Options, copy: &Path) -> Result<Volume, Failure> {
    let (witness, limit) = (&options.device, clock::std_duration(options.io_timeout));
    let own = open(copy, limit)
        .ok()
        .filter(|volume| volume.copy_label().is_some());
    match (open(witness, if own.is_some() { WITNESS_TIME } else { limit }), own) {
        (Ok(volume), _) if volume.is_witness() => Ok(volume),
        (Ok(volume), _) if volume.copy_label().is_some() => Err(Cause::Options.because(format_args!(
            "{} is a copy; expected the witness. Name the witness first, and give the copy to --copy",
            witness.display()
        ))),
        (Ok(_), _) => Err(Cause::Options.because(format_args!(
            "--copy is for a volume with two copies, but {} is an ordinary volume. Leave out --copy, or run `ostrakon \
             mirror convert`",
            witness.display()
        ))),
        (Err(_), Some(own)) => Ok(own),
        (Err(why), None) => Err(Cause::NoVolume.because(format_args!(
            "this host has no copy yet, and the witness cannot be read: {}. `ostrakon mirror create` makes a new store, \
             and `ostrakon mirror witness` on the other host a new witness",
            why.split(". ").next().unwrap_or_default()
        ))),
    }
}

/// Refuses a voter whose options are for another kind of volume. Returns whether the volume has copies.
pub(super) fn examine(options: &Options, volume: &Volume, findings: &mut Findings) -> bool {
    let Some((identity, _)) = volume.mirror() else {
        return false;
    };
    match (&options.copy, options.seat) {
        (Some(copy), Some(seat)) => {
            let cards = volume.cards();
            let (own, newest) = (
                cards[seat.index() as usize],
                cards.iter().flatten().map(|card| card.newest).max(),
            );
            let is_needed = own
                .and_then(|card| card.own)
                .is_some_and(|rank| rank.is_alone && Some(rank) == newest);
            examine_copy(options, copy, (identity, seat), is_needed, findings);
            examine_witness(options, volume, seat, findings);
        }
        _ => findings.about(Topic::Volume).refuse(
            Cause::Options,
            format!(
                "{} belongs to a volume with two copies, and each voter there keeps one",
                options.device.display()
            ),
            "Name the witness, and give --copy FILE and --seat. Leave out --server-addr for a plain client",
        ),
    }
    true
}

/// `is_needed` if the witness says that this seat has the only current copy.
fn examine_copy(
    options: &Options,
    copy: &Path,
    (identity, seat): (Identity, SeatNumber),
    is_needed: bool,
    findings: &mut Findings,
) {
    let (mut about, path) = (findings.about(Topic::Copy), copy.display());
    let look =
        move |path: &Path| Ok(Content::of(path, Some(identity.volume)).map_err(|error| error.to_string())?);
    let folder = std::path::absolute(copy)
        .ok()
        .and_then(|copy| copy.parent().map(Path::to_owned))
        .unwrap_or_default();
    match head::within(copy.to_owned(), clock::std_duration(options.io_timeout), look) {
        // The voter goes on trying, and its front serves meanwhile.
        Err(why) => about.no_fail_over(
            format!("{path} cannot be read: {why}"),
            "Repair or replace its disk",
        ),
        Ok(Content::Missing)
            if !folder.is_dir() || folder.starts_with("/dev") && !folder.starts_with("/dev/shm") =>
        {
            about.refuse(
                Cause::Host,
                format!("--copy {path}: there is no such device, and no folder for such a file"),
                "Make the folder, or mount its disk",
            )
        }
        Ok(content @ (Content::Missing | Content::Blank)) if is_needed => about.refuse(
            Cause::Unusable,
            format!("seat {seat} has the only current copy, but {path} is {}", content.words()),
            "Correct --copy, or mount its disk. If that copy is lost for good, see `ostrakon mirror promote --help`",
        ),
        Ok(content) => match (content.refusal(copy, identity, seat), content) {
            (Some(why), _) => about.refuse_error(Cause::Unusable, why, ""),
            (None, Content::Copy(..)) => about.good(format!("{path} is the copy of seat {seat}")),
            (None, _) => about.good(format!("{path} is {}, and a sweep will fill it", content.words())),
        },
    }
}

fn examine_witness(options: &Options, volume: &Volume, seat: SeatNumber, findings: &mut Findings) {
    let (mut about, path) = (findings.about(Topic::Witness), options.device.display());
    if !volume.is_witness() {
        return about.no_fail_over(
            format!("the witness {path} cannot be read, so the store needs both hosts"),
            "Bring it back, or run `ostrakon mirror witness`",
        );
    }
    let cards = volume.cards();
    let rival = cards[seat.index() as usize]
        .map(|card| card.addr)
        .filter(|&addr| Some(addr) != options.copy_addr());
    match rival.filter(|addr| TcpStream::connect_timeout(addr, CONNECT_TIME).is_ok()) {
        Some(addr) => about.refuse(
            Cause::Unusable,
            format!("--seat {seat}: the host at {addr} has this seat, and runs"),
            format!("Give --seat {}, or end the voter of that host", other(seat)),
        ),
        None => about.good(format!("{path} is a witness")),
    }
}

/// What only `check` looks at: the port, where the devices lie, and what the running hosts say.
pub(super) fn examine_more(options: &Options, volume: &Volume, runs_here: bool, findings: &mut Findings) {
    if let (Some(copy), Some(addr)) = (&options.copy, options.copy_addr()) {
        examine_places(options, volume, (copy, addr), runs_here, findings);
    }
    let has_settled = |roster: &Roster| roster.leading().is_some_and(|leader| leader.copies.is_some());
    let seen = Caller::of(&options.device).look_until(SETTLING_TIME, has_settled);
    match seen.ok().flatten().and_then(|seen| seen.roster) {
        Some(roster) => of_roster(&roster, options.server_addr, findings),
        None => findings.about(Topic::Copy).warn(
            "no leader answers, so this host cannot tell whether there are two copies",
            "Start both voters, and check again",
        ),
    }
}

fn examine_places(
    options: &Options,
    volume: &Volume,
    (copy, addr): (&Path, SocketAddr),
    runs_here: bool,
    findings: &mut Findings,
) {
    match hold_port_of(COPY_ADDR, addr) {
        Err(failure) if failure.cause != Cause::Unusable || !runs_here => {
            findings.about(Topic::Port).refuse_error(
                failure.cause,
                failure.why,
                "Compare it with `ip address`",
            );
        }
        _ => findings.about(Topic::Port).good(format!(
            "the other copy can reach this one at {addr}, unless a firewall is between"
        )),
    }
    let filesystem = |path: &Path| {
        path.metadata()
            .ok()
            .filter(std::fs::Metadata::is_file)
            .map(|found| found.dev())
    };
    if volume.is_witness() && filesystem(copy).is_some_and(|own| Some(own) == filesystem(&options.device)) {
        findings.about(Topic::Witness).warn(
            "the copy and the witness are in one filesystem, so one fault takes both",
            "Unless this is a trial, put the witness on a third machine",
        );
    }
}

fn of_roster(roster: &Roster, own: Option<SocketAddr>, findings: &mut Findings) {
    let mut about = findings.about(Topic::Copy);
    match roster.leading().and_then(|leader| leader.copies.as_ref()) {
        Some(copies) if copies.count == 2 => about.good(copies),
        Some(copies) => about.no_fail_over(copies, "Check again when `ostrakon status` shows two copies"),
        None => about.warn(
            "the leader does not say yet whether there are two copies",
            "Check again",
        ),
    }
    for voter in roster.voters.values() {
        let host = if Some(voter.addr) == own {
            "this host".to_owned()
        } else {
            roster.name_of(voter)
        };
        for (_, why) in voter.impaired.iter().filter(|(part, _)| part.is_of_mirror()) {
            let (text, remedy) = why.split_once(". ").unwrap_or((why, "See its log"));
            about.no_fail_over(format!("on {host}, {text}"), remedy);
        }
    }
}
