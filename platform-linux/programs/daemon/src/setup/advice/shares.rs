//! Checks the mounted network filesystems (*shares*), whose writes can delay or outlast a stop.

use ostrakon_supervisor::service::Launch;
use ostrakon_supervisor::{ReadOnlyShares, namespace};
use ostrakon_sys::{kernel, mounted};

use crate::setup::hazard::Deployment;
use crate::setup::{Findings, Hazard, Options, Topic};

/// The shares on which a write could land after a failover.
fn unsafe_shares(options: &Options) -> ReadOnlyShares {
    if options.is_lease_alone() {
        ReadOnlyShares::All
    } else {
        ReadOnlyShares::Soft
    }
}

/// The shares that the program must not write to. Only a program in its own namespaces can have another view.
pub(in crate::setup) fn read_only(options: &Options) -> ReadOnlyShares {
    let has_program = options
        .service
        .as_ref()
        .is_some_and(|service| match service.parts.launch {
            Launch::Exec => !service.command.is_empty(),
            Launch::Unit(_) => false,
            _ => !service.parts.launch.is_open_agent(),
        });

    if has_program
        && !options.accepted_hazards.contains(&Hazard::NetworkShare)
        && Deployment::of(options).refuses(Hazard::NetworkShare, options)
        && kernel::can_forbid_writes()
        && namespace::are_granted().unwrap_or(false)
    {
        unsafe_shares(options)
    } else {
        ReadOnlyShares::None
    }
}

pub(super) fn examine(options: &Options, findings: &mut Findings) {
    if !options.has_workload() {
        return;
    }

    let table = options.root.mounts();
    let mut about = findings.about(Topic::Shares);
    for share in table.iter().filter(|mount| mounted::is_writable_share(mount)) {
        let hidden = &options.hidden_directories;
        if hidden.iter().any(|directory| share.path.starts_with(directory)) {
            continue;
        }

        let path = share.path.display();
        // A service that is a unit cannot have its filesystems if ostrakon has its own mount namespace.
        let unused = if options.unit().is_some() {
            "If nothing writes to the share, mount it read-only".to_owned()
        } else {
            format!(
                "If the service does not use the share, mount it read-only, or add TemporaryFileSystem={path}:ro \
                 to ostrakon's unit"
            )
        };
        if !unsafe_shares(options).includes(share) {
            about.warn(
                format!(
                    "stopping the service waits for the share {path}, so this host is fenced if the \
                    file server is down"
                ),
                format!("{unused}. Otherwise add RequiresMountsFor={path}"),
            );
            continue;
        }

        let (danger, remedy) = if options.is_lease_alone() {
            let danger = format!("the kernel could write to the share {path} after the lease expires");
            (danger, "add --watchdog")
        } else if mounted::is_fuse_share(share) {
            let danger =
                format!("the FUSE daemon of the share {path} can write after the service has stopped");
            (danger, "use the kernel's client")
        } else {
            let danger = format!("the share {path} is soft-mounted, so writes may outlive the service");
            (danger, "mount it with `hard`")
        };
        // Hooks have the host's view, and the program can write to an automount before that becomes read-only.
        let is_automount =
            (table.iter()).any(|mount| mount.kind == "autofs" && share.path.starts_with(&mount.path));
        let has_hooks = options.on_elected.is_some() || options.on_deposed.is_some();
        if read_only(options).includes(share) && !has_hooks && !is_automount {
            about.warn(
                format!("the service sees {path} as read-only, because {danger}"),
                format!("If the service must write there, {remedy}"),
            );
        } else {
            about.hazard(
                Hazard::NetworkShare,
                danger,
                format!("{unused}. Otherwise {remedy}"),
            );
        }
    }

    about.otherwise("stopping the service does not depend on a network filesystem");
}
