//! `ostrakon seat`: reassigns a seat to this host. A *seat* is one of the two leader slots of a
//! `--no-fence` volume, and only its holder may write its blocks.
//!
//! Also defines `--voters-are-stopped`, which offline commands require on such a volume.

use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use ostrakon_core::store::{SeatHolder, SeatNumber};
use ostrakon_daemon::setup::{hold_port, late_write_time};
use ostrakon_linux_shim::disk::{Access, Hold};
use ostrakon_linux_shim::machine;
use ostrakon_offline::exclusive::write_durably;
use ostrakon_offline::seats::{SeatOwner, Seats};
use ostrakon_offline::store::rewrite::Voters;
use ostrakon_offline::store::{Source, StoreError};
use ostrakon_offline::{Table, Volume};
use ostrakon_sys::root::Root;
use ostrakon_sys::runtime::{LastMount, RuntimeDir};

use super::Exit;
use super::exit::store_refusal;
use super::mount_args::{milliseconds, parse_server_addr};
use super::show::print_line;

/// Timeout of the connection that tests whether the leader is alive.
const CONNECT_TIME: Duration = Duration::from_secs(1);

/// Replace one of the two hosts of a --no-fence volume.
///
/// Run this on the replacement host, or when a host's --server-addr changes. The other seat keeps
/// serving. If the command is interrupted, run it again.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Block device or image file
    device: PathBuf,
    /// The seat: 1 or 2
    #[arg(value_parser = parse_seat)]
    seat: SeatNumber,
    /// The address that this host's voter will use. With a configuration, this and --io-timeout-ms are read
    /// from it
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_server_addr)]
    server_addr: SocketAddr,
    /// Confirm that the seat's old voter has exited or its host is off. Pausing it is not enough
    #[arg(long)]
    old_host_is_off: bool,
    /// The old host's maximum write latency. The command waits this long
    /// [default: 4000, or what the storage needs]
    #[arg(long, value_name = "MS", value_parser = milliseconds(50))]
    io_timeout_ms: Option<u64>,
}

pub(super) fn parse_seat(text: &str) -> Result<SeatNumber, &'static str> {
    let seat = SeatNumber::ALL.into_iter().find(|seat| seat.to_string() == text);
    seat.ok_or("expected 1 or 2")
}

pub(super) fn run(args: &Args) -> Result<Exit, Exit> {
    let device = args.device.display();
    let seat = args.seat;
    let failed = |error: StoreError| store_refusal(&args.device, error);
    let mut volume = Volume::open(&args.device, Access::ReadWrite).map_err(|error| failed(error.into()))?;
    if volume.mirror().is_some() {
        return Err(Exit::Usage.because(format_args!(
            "{device} belongs to a replicated volume, where the seat follows the replica. Start the new host with \
             --seat {seat} and --copy"
        )));
    }
    let Some(owners) = Seats::owners(&volume).map_err(failed)? else {
        return Err(Exit::Usage.because(format_args!(
            "{device} has no seats, because it was formatted without --no-fence"
        )));
    };

    let holder = SeatHolder::new(machine::host_id(), args.server_addr);
    let old = owners[seat.index() as usize];
    let new = SeatOwner::Host(holder);
    // An interrupted run may have torn one of its last blocks. The assignment must then be repeated, even if
    // the seat already names this host.
    let is_unfinished = args.old_host_is_off && has_invalid_block(&volume, seat).map_err(failed)?;
    if old == new && !is_unfinished {
        return Ok(print_line(&format!(
            "{device}: seat {seat} belongs to this host already"
        )));
    } else if owners[1 - seat.index() as usize].name_of(holder).is_some() {
        return Err(
            Exit::Refused.because("this host already has the other seat. Each seat needs a host of its own")
        );
    } else if !args.old_host_is_off {
        return Err(Exit::Refused.because(who_must_be_off(&volume, seat, old).map_err(failed)?));
    }

    // Exclude this host's offline tools, and any local voter that uses the seat or the address.
    if !volume.device().hold(Hold::Shared).is_ok_and(|is_held| is_held) {
        return Err(
            Exit::Refused.because("another command is modifying the volume. Wait until it has finished")
        );
    }
    let lock = RuntimeDir::default_dir().lock_seat(volume.state().volume, seat);
    let lock = lock.map_err(|error| Exit::Failed.because(format_args!("cannot lock the seat: {error}")))?;
    let lock = lock
        .filter(|lock| lock.last_mount() != LastMount::Hangs)
        .ok_or_else(|| {
            Exit::Refused.because(format_args!(
                "a process on this host is using seat {seat}. Stop it first"
            ))
        })?;
    let _port = hold_port(args.server_addr).map_err(|why| Exit::from(why.cause).because(why.why))?;

    // Let the old host's in-flight writes land before reading the seat again.
    std::thread::sleep(late_write_time(
        &Root::default(),
        &args.device,
        args.io_timeout_ms,
    ));
    volume.reread().map_err(|error| failed(error.into()))?;
    let source = Source::open(&volume).map_err(failed)?;
    let seats = Seats::read(&source).map_err(failed)?;
    let writers = seats.writers(seat).map_err(failed)?;
    if let Some(old) = writers.iter().find(|old| is_alive(&volume, old.addr)) {
        return Err(Exit::Refused.because(format_args!(
            "the voter at {} is still the leader or a cluster member. Power off its host. If it is already \
             off, try again in 10 s",
            old.addr
        )));
    }

    seats
        .hand_over(seat, holder, &mut write_durably)
        .map_err(failed)?;
    // Record locally that no write for this seat is in flight, so that the next voter need not wait.
    lock.end_quietly(seats.sign(seat, holder, &mut write_durably).map_err(failed)?.0);
    Ok(print_line(&format!("{device}: seat {seat} belongs to {new} now")))
}

fn has_invalid_block(volume: &Volume, seat: SeatNumber) -> Result<bool, StoreError> {
    let blocks = Seats::read(&Source::open(volume)?)?.blocks(seat)?;
    Ok(blocks.iter().any(|(_, block)| block.is_none()))
}

/// The error message for a missing `--old-host-is-off`.
fn who_must_be_off(volume: &Volume, seat: SeatNumber, old: SeatOwner) -> Result<String, StoreError> {
    const RISK: &str = "writes again, the store may lose data";
    let writers = Seats::read(&Source::open(volume)?)?.writers(seat)?;
    let writers: Vec<_> = writers
        .into_iter()
        .map(|host| SeatOwner::Host(host).to_string())
        .collect();
    Ok(match old {
        SeatOwner::Nobody => format!("seat {seat} is free. The first voter with --seat {seat} takes it"),
        SeatOwner::Host(_) => format!(
            "seat {seat} belongs to {old}. If that host {RISK}. Power it off, and then repeat this command \
             with --old-host-is-off"
        ),
        SeatOwner::Unsettled => format!(
            "an assignment of seat {seat} is incomplete. If one of the hosts involved {RISK}. Stop ostrakon \
             on every host that was configured with this seat, and then repeat this command with \
             --old-host-is-off. Hosts recorded on the device: {}",
            writers.join("; ")
        ),
    })
}

/// Whether the client table lists this voter and the leader is reachable. A live leader evicts a voter
/// that is off.
fn is_alive(volume: &Volume, voter: SocketAddr) -> bool {
    let state = volume.state();
    let table = Table::read(volume);
    let mut records = table.records(state.unmount_barrier);
    records.any(|record| record.addr == Some(voter) && !record.evicted)
        && state
            .server_addr
            .is_some_and(|server| TcpStream::connect_timeout(&server, CONNECT_TIME).is_ok())
}

// The option shared by the commands that change a volume offline.
#[derive(clap::Args, Debug)]
pub(super) struct Stopped {
    /// Confirm that all voters have exited. Only needed for a --no-fence volume, or for a store of format 1
    /// after a crash
    #[arg(long)]
    voters_are_stopped: bool,
}

impl Stopped {
    pub(super) const fn voters(&self) -> Voters {
        if self.voters_are_stopped {
            Voters::Stopped
        } else {
            Voters::Unknown
        }
    }
}
