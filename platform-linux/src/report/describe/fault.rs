//! The messages for core's faults, which are logged as the `error` event.
//! Each fault also has a stable kind, used in JSON and as the label of `ostrakon_errors_total`.

use ostrakon_core::format::hello::Offer;
use ostrakon_core::platform::event::Fault;

use super::store;
use crate::host::Part;
use crate::offline::super_error_text;

/// The kind of a fault, and its message.
pub(in crate::report) fn kind_and_message(fault: &Fault) -> (&'static str, String) {
    match fault {
        Fault::Super(error) => ("super", format!("the superblock: {}", super_error_text(*error))),
        Fault::Disk { first, write, error } => {
            let operation = if *write { "writing" } else { "reading" };
            ("disk", format!("{operation} at block {first}: {error:?}"))
        }
        Fault::DamagedBlock(at) => (
            "damaged_block",
            format!("block {at} of the quorum region is damaged"),
        ),
        Fault::AbsurdTerm(at) => (
            "absurd_term",
            format!("block {at} has an impossible term; the block is ignored"),
        ),
        Fault::LogFull => (
            "log_full",
            "the election log is full: nobody can be elected before leaders in it are fenced. Voters that can fence do that by themselves. With leases only, see `ostrakon clear-log --help`".to_owned(),
        ),
        Fault::LogAlmostFull => (
            "log_almost_full",
            "the election log is almost full: this mount does not become a candidate. If nobody is elected, see `ostrakon clear-log --help`".to_owned(),
        ),
        Fault::TooManyVoters { active } => (
            "too_many_voters",
            format!("{active} voters are active already; this mount does not vote"),
        ),
        Fault::TableDamaged(at) => (
            "table_damaged",
            format!(
                "both copies of block {at} of the client table are damaged; the server writes them again, \
                 and admits their clients again"
            ),
        ),
        Fault::TableTooLarge { volume, memory } => (
            "table_too_large",
            format!(
                "the volume has places for {volume} clients, but this mount has memory for only {memory}"
            ),
        ),
        Fault::CannotListen(addr) => ("cannot_listen", format!("cannot listen at {addr}")),
        Fault::Refused(status) => ("refused", format!("the server refused this mount: {status:?}")),
        Fault::ServerSpeaks(offer) => (
            "server_speaks",
            format!(
                "the server speaks {offer}, this mount {}: both hosts need the same release",
                Offer::OURS
            ),
        ),
        Fault::PeerSpeaks(offer) => (
            "peer_speaks",
            format!(
                "a client speaks {offer}, this server {}: it was turned away",
                Offer::OURS
            ),
        ),
        Fault::Impostor(rid) => (
            "impostor",
            format!(
                "a peer that knows the volume's key claimed to be mount {rid}, and was refused. Find out which host it is. If it has \
                 only a copy of the device, it is shut out when another server is elected"
            ),
        ),
        Fault::Unproven(addr) => (
            "unproven",
            format!(
                "the program at {addr} has not proved that it knows the volume's key: it hangs, is not ostrakon, or serves another volume. \
                 Or the disk of this host is an old copy"
            ),
        ),
        Fault::LeaseRanOut => (
            "lease_ran_out",
            "the device could not be read within the lease; requests wait until it can be read"
                .to_owned(),
        ),
        Fault::ClockWentBack => (
            "clock_went_back",
            "this host's clock went backwards; the node restarts under a new rid".to_owned(),
        ),
        Fault::RidInUse => (
            "rid_in_use",
            "another host writes under this rid, perhaps a clone of this machine; this mount ends".to_owned(),
        ),
        Fault::SeatTaken => ("seat_taken", store::SEAT_TAKEN.to_owned()),
        Fault::DiskTrouble(trouble) => ("disk_trouble", format!("the shared disk is in trouble: {trouble:?}")),
        Fault::DiskNotShared { .. } => ("disk_not_shared", Part::COPIED_DISK.to_owned()),
        other => ("other", format!("{other:?}")),
    }
}
