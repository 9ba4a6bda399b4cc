//! The messages for core's faults, which are logged as the `error` event.
//! Each fault also has a stable kind, used in JSON and as the label of `ostrakon_errors_total`.

use ostrakon_core::Fault;
use ostrakon_core::format::hello::Offer;
use ostrakon_core::format::wire::Status;
use ostrakon_host::Part;
use ostrakon_offline::super_error_text;

use super::store;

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
            format!("block {at} of the quorum region is corrupt"),
        ),
        Fault::AbsurdTerm(at) => (
            "absurd_term",
            format!("block {at} has an invalid term; the block is ignored"),
        ),
        Fault::LogFull => (
            "log_full",
            "the election log is full: no leader can be elected until the former leaders in it are fenced. \
             Voters that can fence do that automatically. With leases only, see `ostrakon clear-log \
             --help`"
                .to_owned(),
        ),
        Fault::LogAlmostFull => (
            "log_almost_full",
            "the election log is almost full, so this node will not become a candidate. If no leader is \
             elected, see `ostrakon clear-log --help`"
                .to_owned(),
        ),
        Fault::TooManyVoters { active } => (
            "too_many_voters",
            format!("{active} voters are already active; this node will not vote"),
        ),
        Fault::TableDamaged(at) => (
            "table_damaged",
            format!(
                "both copies of block {at} of the client table are corrupt; the leader rewrites them and \
                 readmits their clients"
            ),
        ),
        Fault::TableTooLarge { volume, memory } => (
            "table_too_large",
            format!("the volume allows {volume} clients, but this node has memory for only {memory}"),
        ),
        Fault::CannotListen(addr) => ("cannot_listen", format!("cannot listen at {addr}")),
        Fault::Refused(Status::Full) => (
            "refused",
            "the leader rejected this node, because the client table is full. It retries until another node leaves \
             or is evicted. `format --clients-max` sets the limit"
                .to_owned(),
        ),
        Fault::Refused(status) => ("refused", format!("the leader rejected this node: {status:?}")),
        Fault::ServerSpeaks(offer) => (
            "server_speaks",
            format!(
                "the leader supports {offer}, but this node supports {}: both hosts need the same release",
                Offer::OURS
            ),
        ),
        Fault::PeerSpeaks(offer) => (
            "peer_speaks",
            format!(
                "rejected a client that supports {offer}; this leader supports {}",
                Offer::OURS
            ),
        ),
        Fault::Impostor(rid) => (
            "impostor",
            format!(
                "rejected a peer that has the volume's key and claimed to be node {rid}. Identify that \
                 peer's host. If it has only a clone of the device, it loses access when another leader is \
                 elected"
            ),
        ),
        Fault::Unproven(addr) => (
            "unproven",
            format!(
                "the peer at {addr} did not authenticate with the volume's key: it is hung, is not ostrakon, \
                 or serves another volume, or this host's disk is an outdated clone"
            ),
        ),
        Fault::LeaseRanOut => (
            "lease_ran_out",
            "the lease expired because the device could not be read in time; requests wait until the device \
             is readable"
                .to_owned(),
        ),
        Fault::ClockWentBack => (
            "clock_went_back",
            "this host's clock went backwards; the node restarts under a new rid".to_owned(),
        ),
        Fault::RidInUse => (
            "rid_in_use",
            "another host, perhaps a clone of this machine, is writing with this node's ID (rid); this node \
             is stopping"
                .to_owned(),
        ),
        Fault::SeatTaken => ("seat_taken", store::SEAT_TAKEN.to_owned()),
        Fault::DiskTrouble(trouble) => ("disk_trouble", format!("shared disk problem: {trouble:?}")),
        Fault::DiskNotShared { .. } => ("disk_not_shared", Part::copied_disk().to_string()),
        other => ("other", format!("{other:?}")),
    }
}
