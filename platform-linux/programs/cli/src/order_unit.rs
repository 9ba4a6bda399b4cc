//! `ostrakon order-unit`, which the packaged units run before each start. It makes a shutdown stop the node
//! before it unmounts the volume's filesystems, or logs out of iSCSI.
//!
//! `After=` in the unit would also make the start wait for a late witness. So a runtime target stands
//! between the unit and its storage, and is activated without regard to that order. systemd orders only
//! pending jobs, so the active target has no effect until the shutdown stops it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ostrakon_linux_shim::machine::fnv1a;
use ostrakon_offline::mirror::Location;
use ostrakon_offline::witness;
use ostrakon_sys::boot_mounts;
use ostrakon_sys::root::Root;

use super::service::unit_file::option_value;
use super::target::Configured;
use super::{Exit, daemon};

const RUNTIME_UNITS: &str = "/run/systemd/system";

/// How long to wait for a path's symbolic links. After that, the path is taken as written.
const RESOLVE_TIME: Duration = Duration::from_millis(500);

/// Make systemd stop a unit before its storage.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The unit's full name
    unit: String,
    /// The arguments of the unit's `mount`, `run` or `etcd` command
    #[arg(last = true)]
    arguments: Vec<OsString>,
}

pub(super) fn run(args: &Args) -> Exit {
    match order(&Root::default(), args) {
        Ok(()) => Exit::Done,
        Err(why) => Exit::Failed.because(format_args!(
            "at shutdown, systemd may detach the storage before it stops {}: {why}",
            args.unit
        )),
    }
}

fn order(root: &Root, Args { unit, arguments }: &Args) -> Result<(), String> {
    let subject = daemon::subject_index(arguments).map(|index| &arguments[index]);
    // The node itself reports a wrong configuration.
    let Some(Ok(configured)) = subject.map(|subject| Configured::resolve(subject.as_ref())) else {
        return Ok(());
    };

    let replica = (option_value(arguments, "--copy").map(PathBuf::from)).or_else(|| configured.replica());
    let mounts: BTreeSet<String> = (replica.iter().chain([&configured.device]))
        .flat_map(|path| mount_units(root, path))
        .collect();
    let text = format!(
        "[Unit]\nDescription=Storage of {unit}\nBefore={unit}\nAfter=remote-fs-pre.target {}\n",
        mounts.into_iter().collect::<Vec<_>>().join(" ")
    );

    // systemd loads a new unit on demand, but a changed one only after a reload. With the hash in the name,
    // each change makes a new unit.
    let target = format!("ostrakon-storage-{:016x}.target", fnv1a(text.as_bytes()));
    let file = root.path(RUNTIME_UNITS).join(&target);
    if root.text(&file) != text.trim_end() {
        let readable = std::os::unix::fs::PermissionsExt::from_mode(0o644);
        std::fs::write(&file, text)
            .and_then(|()| std::fs::set_permissions(&file, readable))
            .map_err(|error| format!("{}: {error}", file.display()))?;
    }

    // Without a replica, the node cannot start before its storage. So it waits, up to the query's timeout.
    if replica.is_none() && root.query("systemctl", &["start", &target]).is_ok() {
        return Ok(());
    }
    root.query("systemctl", &["start", "--job-mode=ignore-dependencies", &target])
        .map(drop)
}

/// The units of the filesystems above a path, including those that are not mounted yet.
fn mount_units(root: &Root, path: &Path) -> Vec<String> {
    // Resolving a path can hang on a dead network filesystem, so it gets a timeout.
    let resolved = witness::call(path, RESOLVE_TIME, |path| Location::of(path).path().to_owned())
        .unwrap_or_else(|_| path.to_owned());
    let configured = boot_mounts::all(root).into_iter().map(|mount| mount.directory);
    configured
        .chain(root.mounts().iter().map(|mount| mount.path.clone()))
        .filter(|directory| directory.parent().is_some() && !directory.starts_with("/dev"))
        .filter(|directory| path.starts_with(directory) || resolved.starts_with(directory))
        .map(|directory| boot_mounts::mount_unit(&directory))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The target's text, and the calls of a mock `systemctl`.
    fn ordered(arguments: &str) -> (String, String) {
        const HOST: &str = r#"mkdir -p etc sbin run/systemd/system
            printf '%s\n' 'n:/a /mnt/my-nas/ nfs bg' 'n:/b /mnt/my nfs bg' 'LABEL=d /.data ext4 nofail' >etc/fstab
            printf '#!/bin/sh\necho "$@" >>$0.calls\n' >sbin/systemctl; chmod +x sbin/systemctl"#;
        let directory = tempfile::tempdir().unwrap();
        let mut shell = std::process::Command::new("sh");
        assert!(
            shell
                .args(["-ec", HOST])
                .current_dir(&directory)
                .status()
                .unwrap()
                .success()
        );
        let root = Root::at(directory.path());
        let args = Args {
            unit: "ostrakon@a.service".to_owned(),
            arguments: arguments.split(' ').map(OsString::from).collect(),
        };
        order(&root, &args).unwrap();
        (
            root.text(&root.entries(RUNTIME_UNITS)[0]),
            root.text("/sbin/systemctl.calls"),
        )
    }

    #[test]
    fn voter_unit_stops_before_its_filesystems_and_starts_without_witness() {
        let (target, calls) = ordered("--seat 1 /mnt/my-nas/witness --copy /.data/replica");
        let expected =
            "Before=ostrakon@a.service\nAfter=remote-fs-pre.target \\x2edata.mount mnt-my\\x2dnas.mount";
        assert!(target.ends_with(expected), "{target}");
        assert!(
            calls.starts_with("start --job-mode=ignore-dependencies ostrakon-storage-"),
            "{calls}"
        );
        for daemon in daemon::Daemon::ALL {
            let text = daemon.unit_text();
            assert!(text.contains("ostrakon order-unit %n -- $OSTRAKON_ARGS\n"));
            assert_eq!(
                text.contains("\nAfter=network-online.target\n"),
                daemon != daemon::Daemon::Run
            );
        }
    }

    #[test]
    fn shared_disk_node_waits_for_iscsi_login() {
        let (target, calls) = ordered("/dev/disk/by-id/a -- program --copy x");
        assert!(target.ends_with("After=remote-fs-pre.target"), "{target}");
        assert!(calls.starts_with("start ostrakon-storage-"), "{calls}");
    }
}
