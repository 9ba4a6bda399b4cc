//! Preflight checks for a `--no-fence` volume, which has two leader slots, called *seats*.
//! The voter's options must match the kind of volume, and its seat must be free or its own.

use ostrakon_core::HostId;
use ostrakon_core::store::{SeatHolder, SeatNumber};
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::untrusted::shell_line;
use ostrakon_offline::Volume;
use ostrakon_offline::seats::{SeatOwner, Seats};
use ostrakon_sys::problem::Problem;

use super::{Cause, Findings, Options, Topic};

/// Whether this voter runs without fencing: it has a seat, or it only votes on a `--no-fence` volume.
pub(super) fn runs_without_fence(options: &Options) -> bool {
    let has_seats = |(volume, _): (Volume, _)| volume.state().geometry.has_seats();
    let may_only_vote = options.is_voter() && options.fences.is_empty();
    options.seat.is_some()
        || (may_only_vote
            && options
                .open(Access::Read, || true)
                .ok()
                .flatten()
                .is_some_and(has_seats))
}

/// Refuses a voter whose options are for the other kind of volume, and a seat of another host.
pub(super) fn examine(options: &Options, volume: &Volume, findings: &mut Findings) {
    let mut about = findings.about(Topic::Volume);
    let device = options.device.display();
    match (volume.state().geometry.has_seats(), options.lacks_fence) {
        (true, false) => {
            return about.refuse(
                Cause::Options,
                format!(
                    "{device} was formatted with --no-fence. A former leader may keep running on such a \
                     volume, which is safe only for the store, so its voters cannot use --fence or run a \
                     program, service or hook"
                ),
                "Use --seat 1 or --seat 2 instead of --fence. A service needs a volume of its own",
            );
        }
        (false, true) => {
            return about.on("seat").refuse(
                Cause::Options,
                format!("--seat needs a volume formatted with --no-fence, but {device} requires fencing"),
                "Use --fence instead of --seat, or move the keys to a new volume: see docs/backup.md",
            );
        }
        _ => {}
    }

    let Some((seat, holder)) = options.seat() else {
        const ONLY_VOTES: &str = "this voter has no seat, so it can vote but cannot become leader";
        match Seats::owners(volume) {
            Ok(None) => {}
            Ok(Some(owners)) if !owners.contains(&SeatOwner::Nobody) => about.good(ONLY_VOTES),
            Ok(Some([SeatOwner::Host(_), _])) => about.warn(
                ONLY_VOTES,
                "Use --seat 1 if this host claimed it. Otherwise use --seat 2, unless another host needs it",
            ),
            Ok(Some([_, SeatOwner::Host(_)])) => about.warn(
                ONLY_VOTES,
                "Use --seat 2 if this host claimed it. Otherwise use --seat 1, unless another host needs it",
            ),
            _ => about.warn(
                ONLY_VOTES,
                "Use --seat 1 or --seat 2, unless two other hosts will use them",
            ),
        }
        return;
    };

    let owners = Seats::owners(volume);
    let recorded = owners
        .as_ref()
        .ok()
        .and_then(|owners| (*owners)?[seat.index() as usize].name_of(holder));
    match owners.map(|tenants| refusal(options, seat, holder, tenants?)) {
        Ok(None) if recorded.is_some_and(|recorded| recorded != holder) => about.warn(
            format!(
                "seat {seat} was claimed without a machine ID, so any machine with the address {} can use it",
                holder.addr
            ),
            format!(
                "To bind the seat to this machine, stop this voter and run `{}`",
                seat_command(options, seat, holder)
            ),
        ),
        Ok(None) => about.good(format!("seat {seat} belongs to this host, or is free")),
        Ok(Some((why, remedy))) => about.refuse(Cause::Unusable, why, remedy),
        Err(error) => about.refuse_error(
            Cause::NoVolume,
            Problem::from(&error).after(format_args!("the seats of {device} cannot be read: ")),
            "Run `ostrakon kv verify`",
        ),
    }
}

fn seat_command(options: &Options, seat: SeatNumber, holder: SeatHolder) -> String {
    let device = options.device.to_string_lossy();
    let number = seat.to_string();
    let addr = holder.addr.to_string();
    shell_line(&[
        "ostrakon",
        "seat",
        &device,
        &number,
        "--server-addr",
        &addr,
        "--old-host-is-off",
        "--io-timeout-ms",
        &ostrakon_linux_shim::clock::std_duration(options.io_timeout)
            .as_millis()
            .to_string(),
    ])
}

/// Why a host may not use a seat, and what to do.
fn refusal(
    options: &Options,
    seat: SeatNumber,
    holder: SeatHolder,
    owners: [SeatOwner; 2],
) -> Option<(String, String)> {
    let own = SeatOwner::Host(holder);
    let index = seat.index() as usize;
    let other = SeatNumber::ALL[1 - index];
    let hand_over = format!(
        "power off the old host, and run `{}` here",
        seat_command(options, seat, holder)
    );

    // The pair is the owner of the requested seat, and that of the other one. The order matters: a host
    // that already has the other seat must not take a free one too.
    match (owners[index], owners[1 - index]) {
        (owner, _) if owner.name_of(holder).is_some() => None,
        (_, owner) if owner.name_of(holder).is_some() => Some((
            format!("--seat {seat}: this host already has seat {other}"),
            format!("Use --seat {other}"),
        )),
        (SeatOwner::Nobody, _) => None,
        (SeatOwner::Host(recorded), _) if recorded.addr == holder.addr && holder.host == HostId(0) => Some((
            format!(
                "--seat {seat}: this seat belongs to machine {}, but there is no ID in /etc/machine-id",
                recorded.host
            ),
            format!(
                "In a container, mount the host's /etc/machine-id. To replace a host instead, {hand_over}"
            ),
        )),
        (owner, SeatOwner::Nobody) => Some((
            format!("--seat {seat}: this seat belongs to {owner}, but this host is {own}"),
            format!("Use --seat {other}, which is free. To replace a host instead, {hand_over}"),
        )),
        (owner, _) => Some((
            format!("--seat {seat}: this seat belongs to {owner}, but this host is {own}"),
            format!(
                "For a voter that never leads, omit --seat. To replace a host or its address, {hand_over}"
            ),
        )),
    }
}
