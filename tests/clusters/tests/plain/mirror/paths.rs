//! A hung witness, swapped disks, locks, and planned moves.

use std::fs;
use std::process::{Command, Stdio};

use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::Result;
use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::processes::is_installed;
use ostrakon_harness::skipped;

use super::{bare, expect_output, has_town, paired};

/// A command under strace, which logs to the file `trace`.
fn traced(hosts: &Mirrored, options: &[&str], line: &str) -> Option<Command> {
    if !is_installed("strace") {
        skipped::note("system calls", "strace is missing");
        return None;
    }
    let mut command = within(
        &[&["strace", "-o", "trace"], options].concat(),
        &hosts.command(0, line),
    );
    command.current_dir(hosts.cluster.dir()).stdout(Stdio::piped());
    Some(command)
}

/// So the witness may start to hang at any moment of a command.
#[test]
fn main_thread_of_a_command_never_touches_the_witness() -> Result<()> {
    let (hosts, _) = paired()?;
    let witness = hosts.path(0, Device::Witness);
    fs::write(hosts.cluster.dir().join("backup"), "").unwrap();
    for line in [
        "status WITNESS",
        "check WITNESS",
        "check WITNESS VOTER",
        "kv get WITNESS town",
        "kv export WITNESS --output backup",
        "move WITNESS",
    ] {
        let Some(mut command) = traced(
            &hosts,
            &["-e", "signal=none", "-P", witness.to_str().unwrap()],
            line,
        ) else {
            return Ok(());
        };
        command.output().unwrap();
        let trace = fs::read_to_string(hosts.cluster.dir().join("trace")).unwrap();
        assert!(trace.starts_with("+++ exited"), "{line}: {trace}");
    }
    Ok(())
}

#[test]
fn diagnostic_commands_time_out_and_report_hung_volume() -> Result<()> {
    let hosts = bare()?;
    hosts.run(0, "format WITNESS --quorum-count 1 --store --no-fence --size 16M")?;
    let volume = hosts.path(0, Device::Witness).display().to_string();
    let delay = ["-f", "-P", &volume, "-e", "inject=pread64:delay_enter=15s"];
    let children = ["status", "check", "dump", "kv verify"].map(|verb| {
        let mut command = traced(&hosts, &delay, &format!("{verb} WITNESS"))?;
        Some((verb, command.stderr(Stdio::piped()).spawn().unwrap()))
    });
    for (verb, child) in children.into_iter().flatten() {
        let output = child.wait_with_output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.code() == Some(1)
                && printed.contains(&volume)
                && printed.contains("The device hangs"),
            "{verb}: {printed}"
        );
    }
    Ok(())
}

#[test]
fn replica_that_cannot_be_locked_is_rejected() -> Result<()> {
    let hosts = bare()?;
    hosts.run(0, "mirror create WITNESS --copy COPY --size 16M")?;
    for line in [
        "check WITNESS VOTER",
        "mirror undo WITNESS --copy COPY --voters-are-stopped",
    ] {
        let Some(mut command) = traced(
            &hosts,
            &["-f", "-e", "trace=flock", "-e", "inject=flock:error=ENOLCK"],
            line,
        ) else {
            return Ok(());
        };

        // On a busy machine, a traced `check` can take the witness for hung, and end before it tries the lock.
        let mut printed = String::new();
        let is_rejected = (0..20).any(|_| {
            let output = command.output().unwrap();
            printed = String::from_utf8_lossy(&output.stderr).into_owned();
            assert!(!output.status.success(), "{line}: {printed}");
            printed.contains("cannot be locked")
        });
        assert!(is_rejected, "{line}: {printed}");
    }
    Ok(())
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn move_waits_for_resync_and_survives_new_leader_loss() -> Result<()> {
        let mut hosts = bare()?;
        hosts.run(0, "mirror create WITNESS --copy COPY --size 128M")?;
        hosts.boot(0)?;
        hosts.run(0, "kv put WITNESS town Athens")?;
        expect_output(&hosts, 0, 3, "move WITNESS", "no other host")?;
        let status = hosts.status(0)?;
        let stay = format!("move WITNESS {}", status["server_addr"].as_str().unwrap());
        expect_output(&hosts, 0, 1, &stay, "already the leader, but")?;
        hosts.start(1)?;
        hosts.wait_for(0, Mark::START, "copies", |copies| {
            copies["swept_percent"].is_u64() || copies["count"] == 2
        })?;
        expect_output(&hosts, 0, 0, "move WITNESS", "replicas in sync")?;
        hosts.kill(1)?;
        has_town(&hosts, 0, "Athens")
    }

    #[test]
    #[ignore = "slow"]
    fn swapped_disks_serve_with_swapped_seats_whichever_host_starts_first() -> Result<()> {
        for first in 0..2 {
            let (mut hosts, _) = paired()?;
            (0..2).try_for_each(|host| hosts.kill(host))?;
            let [one, two] = [0, 1].map(|host| hosts.path(host, Device::Copy));
            let spare = one.with_extension("spare");
            for (from, to) in [(&one, &spare), (&two, &one), (&spare, &two)] {
                fs::rename(from, to).unwrap();
            }
            expect_output(
                &hosts,
                0,
                3,
                "mount WITNESS VOTER",
                "use --seat 2 here and --seat 1 on the other",
            )?;
            hosts.seats.reverse();
            hosts.start(first)?;
            hosts.wait_for(first, Mark::START, "copies", |_| true)?;
            // Both cards now name the running host, which still excludes a second voter from its seat.
            let duplicate = format!(
                "check WITNESS --copy new --seat {} --server-addr {}",
                hosts.seats[first],
                hosts.cluster.free_addr()?
            );
            expect_output(&hosts, 1 - first, 3, &duplicate, "already has this seat")?;
            hosts.boot(1 - first)?;
            hosts.wait_until_in_sync()?;
            has_town(&hosts, first, "Athens")?;
        }
        Ok(())
    }
}
