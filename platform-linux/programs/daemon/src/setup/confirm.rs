//! The safety assumptions that no host can verify by itself.
//! `ostrakon check` lists them at the end, for the operator to confirm.

use super::Options;
use super::advice::has_iscsi;

/// The assumptions that apply to these options.
pub fn left_to_operator(options: &Options) -> Vec<&'static str> {
    let is_voter = options.is_voter();
    let has_user = options
        .service
        .as_ref()
        .is_some_and(|service| service.user.is_some());
    let statements = [
        (
            true,
            "Only cluster hosts can read the device or a copy of it, and reach the voters' port \
             (docs/security.md).",
        ),
        (
            is_voter,
            "The storage completes or aborts each write within io-timeout, and keeps its write cache \
             disabled after a restart (docs/storage.md).",
        ),
        (
            is_voter && options.is_on_image(),
            "The image file's filesystem and underlying storage preserve acknowledged writes across a power \
             failure, and make them visible to all hosts immediately (docs/storage.md#shared-disks).",
        ),
        (
            is_voter,
            "All hosts use the same disk, not clones of it. This can be checked only while another host is \
             the leader.",
        ),
        (
            is_voter && has_iscsi(options),
            "The iSCSI target drops an unresponsive connection within io-timeout (docs/storage.md).",
        ),
        (
            is_voter,
            "No host is ever resumed from a memory snapshot, and the volume is never restored from a disk \
             backup.",
        ),
        (
            options.seat.is_some(),
            "No clone of this machine runs with the same address.",
        ),
        (
            !options.agents().is_empty(),
            "Fencing has been tested on each host: `ostrakon drill NAME --fence HOST`.",
        ),
        (
            options.is_scsi(),
            "Each host has its own initiator, the LUNs hold nothing else, and nobody removes keys or ACLs while a voter runs (docs/reservations.md).",
        ),
        (
            options.volatile_disks() == ostrakon_fence::Volatile::Accepted,
            "All hosts are powered off whenever the storage starts, including after a crash.",
        ),
        (
            options.watchdog.is_some(),
            "The watchdog has reset this host once in a test, and no other program opens it (docs/lease-and-watchdog.md).",
        ),
        (
            options.is_lease_alone(),
            "No leader is frozen or paused for longer than the lease.",
        ),
        (
            options.has_workload(),
            "The service writes only to the configured shared disks, stopping it ends all its processes, \
             and only ostrakon starts it (docs/clean-stop.md).",
        ),
        (
            has_user && !options.data_disks().is_empty(),
            "The service's user has the same UID on every host.",
        ),
    ];

    statements
        .into_iter()
        .filter_map(|(applies, text)| applies.then_some(text))
        .collect()
}
