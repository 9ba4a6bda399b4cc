//! Tests of the arguments of `ostrakon mount`.

use clap::Parser;
use ostrakon_core::bounds::DEAD_AFTER_MIN;
use ostrakon_daemon::setup::Setup;
use ostrakon_linux_shim::entropy::rid;

use super::*;

#[derive(Parser)]
struct Bench {
    #[command(flatten)]
    args: Args,
}

fn plan(line: &str) -> Result<Options, String> {
    let words = ["mount", "/dev/x"].into_iter().chain(line.split_whitespace());
    let args = Bench::try_parse_from(words)
        .map_err(|error| error.to_string())?
        .args;
    let (setup, findings) = Setup::examine(args.options());
    findings.accept().map_err(|refusal| refusal.why)?;
    Ok(setup.options)
}

fn refusal(line: &str) -> String {
    plan(line).expect_err("a refusal")
}

#[test]
fn volatile_disks_are_accepted_only_on_request() {
    for (fence, volatile) in [("scsi", Volatile::Refused), ("scsi:volatile", Volatile::Accepted)] {
        let args = Bench::parse_from(["mount", "/dev/x", "--fence", fence])
            .args
            .options();
        assert_eq!((args.is_scsi(), args.volatile_disks()), (true, volatile));
    }
}

#[test]
fn voter_without_a_fence_is_rejected_with_an_explanation() {
    let error = refusal("--server-addr 10.0.0.1:7");
    for word in ["agent:PROGRAM", "--fence lease", "plain client", "--help"] {
        assert!(error.contains(word), "{word}: {error}");
    }
}

#[test]
fn rejects_invalid_mount_options() {
    for (line, word) in [
        ("--fence lease", "only to voters"),
        ("--fence-param x", "only to voters"),
        ("--server-addr 0.0.0.0:7 --fence lease", "other hosts reach"),
        ("--server-addr [::]:7 --fence lease", "other hosts reach"),
        ("--server-addr 10.0.0.1:0 --fence lease", "other hosts reach"),
        (
            "--server-addr 10.0.0.1:7 --fence agent:/nonexistent/x",
            "no such program",
        ),
        ("--server-addr 10.0.0.1:7 --fence agent:", "names no program"),
        (
            "--server-addr 10.0.0.1:7 --fence none",
            "expected agent:PROGRAM, script:PROGRAM, scsi, scsi:volatile or lease",
        ),
        (
            "--server-addr 10.0.0.1:7 --fence script:/nonexistent/x",
            "no such program",
        ),
        (
            "--server-addr 10.0.0.1:7 --fence agent:true,ip",
            "expected key=value",
        ),
        (
            "--server-addr 10.0.0.1:7 --fence agent:true --fence-map /nonexistent",
            "--fence-map /nonexistent",
        ),
        (
            "--server-addr 10.0.0.1:7 --fence lease --fence-map /etc/hostname",
            "--fence-map",
        ),
        (
            "--server-addr 10.0.0.1:7 --fence lease --on-elected true",
            "starts could outlive the lease",
        ),
        (
            "--server-addr 10.0.0.1:7 --fence agent:true --on-elected true",
            "would keep running",
        ),
        ("--server-addr host:7 --fence lease", "expected an IP address"),
        ("--server-addr 10.0.0.1:7 --fence lease --lease-ms 0", "not in"),
        (
            "--server-addr 10.0.0.1:7 --fence agent:true --watchdog /dev/watchdog0",
            "only with lease",
        ),
        ("--watchdog /dev/watchdog0", "only with lease"),
        (
            "--server-addr 10.0.0.1:7 --fence agent:true --disk /dev/null",
            "no such block device",
        ),
        ("--fence scsi", "only to voters"),
        (
            "--server-addr 10.0.0.1:7 --fence scsi:volatile --fence lease",
            "cannot be combined",
        ),
        (
            "--server-addr 10.0.0.1:7 --fence scsi --fence-param a",
            "uses none",
        ),
        (
            "--server-addr 10.0.0.1:7 --fence scsi --disk none --on-deposed true",
            "could outlive",
        ),
        (
            "--server-addr 10.0.0.1:7 --fence scsi --fence lease",
            "cannot be combined",
        ),
        (
            "--server-addr 10.0.0.1:7 --fence scsi --on-elected true",
            "does not stop processes",
        ),
        (
            "--server-addr 10.0.0.1:7 --fence lease --fence-param xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx",
            "at most 40",
        ),
    ] {
        let error = refusal(line);
        assert!(error.contains(word), "{line}: {error}");
    }
}

#[test]
fn plain_client_needs_no_voter_options() {
    let plan = plan("--io-timeout-ms 700").unwrap();
    assert!(plan.config(rid()).voter.is_none() && plan.agents().is_empty());
    assert_eq!(plan.config(rid()).write_time_max, Duration::from_millis(700));
}

/// A client that never leaves must not keep a host until its service manager kills it: the next
/// server would fence that host.
#[test]
fn unmount_always_has_a_timeout() {
    for (line, ms) in [("", 25_000), ("--unmount-timeout-ms 7", 7)] {
        let most = plan(line).unwrap().config(rid()).unmount_time_max;
        assert_eq!(most, Some(Duration::from_millis(ms)), "{line}");
    }
}

#[test]
fn fence_timeout_covers_local_dead_process_wait() {
    let line = "--server-addr 10.0.0.1:7 --fence agent:true --fence-timeout-ms 1000 --io-timeout-ms 40000";
    let plan = plan(line).unwrap();
    assert_eq!(plan.fence_time(), Duration::from_secs(1));
    let waits = plan.config(rid()).voter.unwrap().fence_time_max;
    assert!(waits > Duration::from_secs(40) + DEAD_AFTER_MIN, "{waits:?}");
}

#[test]
fn agents_and_lease_may_be_given_together() {
    let addr = "--server-addr [fe80::1]:7";
    let lease = plan(&format!("{addr} --fence lease --lease-ms 900"))
        .unwrap()
        .config(rid())
        .voter
        .unwrap();
    assert_eq!(lease.lease, Some(Duration::from_millis(900)));
    assert!(!lease.can_fence);
    let agent = plan(&format!("{addr} --fence agent:true"))
        .unwrap()
        .config(rid())
        .voter
        .unwrap();
    assert_eq!((agent.lease, agent.can_fence), (None, true));
    let both = plan(&format!(
        "{addr} --fence agent:true --fence lease --fence agent:sh"
    ))
    .unwrap();
    assert_eq!(both.agents().len(), 2);
    let voter = both.config(rid()).voter.unwrap();
    assert!(voter.can_fence && voter.lease.is_some());
}
