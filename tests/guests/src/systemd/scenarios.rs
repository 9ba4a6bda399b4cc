//! The outages, and what must hold during and after each.

use std::thread::sleep;
use std::time::{Duration, Instant};

use ostrakon_harness::failure::{Result, ensure};

use super::Lab;
use super::cluster::{COMMAND_LIMIT, Cluster, FAILOVER_LIMIT, RECOVERY_LIMIT, STOP_LIMIT};
use super::manual::{Manual, replace};
use super::owners;
use super::setups::{self, LUNS};
use crate::lab::{Node, Outcome, within};

const UNIT: &str = "ostrakon-etcd@etcd";
const STATUS: &str = "ostrakon status etcd";
const CHECK: &str = "ostrakon check etcd";

/// Outlasts the default timeouts: 90 s for a mount, and 120 s for an iSCSI login or a blocked session.
const LONG_OUTAGE: Duration = Duration::from_secs(150);
/// Outlasts `io-timeout`, so that the voters have noticed the outage.
const DETECTION_TIME: Duration = Duration::from_secs(15);

/// The longest come first, so that parallel jobs end together.
#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub(super) enum Scenario {
    /// After a site power cut, the NAS with the witness boots late
    LateNas,
    /// The same for an iSCSI target with the witness
    LateWitness,
    /// The same for an iSCSI target with the shared disk
    LateDisk,
    /// The iSCSI witness hangs: commands and a restart stay quick, and it is picked up again
    HungWitness,
    /// The shared disk hangs: status and check name it quickly, a restart logs why it waits, and the store returns
    HungDisk,
    /// The replicas resync without the witness, the leader dies, and the witness returns
    ReturnedWitness,
    /// A program under ostrakon-run@ survives a drill, a power cut of each host, and a shutdown
    Service,
    /// Each host of a replicated store loses power while it leads
    PowerCut,
    /// The leader stops its voter before it unmounts the witness, and boots without an ordering cycle
    Shutdown,
    /// Commands explain a squashed root, a witness of nobody, a mount that is not retried, and a stale share
    NfsAdvice,
    /// A leader is killed while its write is queued on NFS, and its restart waits for that write
    KilledOnNfs,
    /// `check` finds the queueing and the reservation key that multipathd has in effect
    Multipath,
    /// `check` finds the volumes that LVM activates at boot, and the unlisted disks of a group
    Lvm,
    /// `check` finds what starts a unit, the sleep modes, and systemd's watchdog
    Systemd,
}

impl Scenario {
    pub(super) fn run(self, lab: Lab, manual: &Manual) -> Result<()> {
        match self {
            Self::LateNas => late_witness(&mut setups::nfs_witness(lab, manual)?),
            Self::LateWitness => late_witness(&mut setups::iscsi_witness(lab, manual)?),
            Self::LateDisk => late_disk(&mut setups::shared_disk(lab, manual)?),
            Self::HungWitness => hung_witness(&mut setups::iscsi_witness(lab, manual)?),
            Self::HungDisk => hung_disk(&mut setups::shared_disk(lab, manual)?),
            Self::ReturnedWitness => returned_witness(&mut setups::nfs_witness(lab, manual)?),
            Self::Service => service(&mut setups::service(lab, manual)?),
            Self::PowerCut => cut_each_host(&mut setups::nfs_witness(lab, manual)?),
            Self::Shutdown => shutdown(&mut setups::nfs_witness(lab, manual)?),
            Self::NfsAdvice => nfs_advice(lab, manual),
            Self::KilledOnNfs => killed_on_nfs(lab, manual),
            Self::Multipath => owners::multipath(lab, manual),
            Self::Lvm => owners::lvm(lab, manual),
            Self::Systemd => owners::systemd(lab, manual),
        }
    }
}

fn late_witness(cluster: &mut Cluster) -> Result<()> {
    let booted_at = boot_without_storage(cluster)?;
    cluster.wait_until_serving("a boot without the witness")?;
    boot_storage_late(cluster, booted_at)
}

fn late_disk(cluster: &mut Cluster) -> Result<()> {
    let booted_at = boot_without_storage(cluster)?;
    boot_storage_late(cluster, booted_at)
}

fn boot_without_storage(cluster: &mut Cluster) -> Result<Instant> {
    cluster.lab.cut_power(&Node::ALL)?;
    cluster.lab.boot(&Node::HOSTS)?;
    Ok(Instant::now())
}

fn boot_storage_late(cluster: &mut Cluster, hosts_booted_at: Instant) -> Result<()> {
    sleep(LONG_OUTAGE.saturating_sub(hosts_booted_at.elapsed()));
    cluster.lab.boot(&[Node::Nas])?;
    cluster.wait_until_healthy("the storage's boot")?;
    let survivor = cluster.fail_over()?;
    // Storage that appeared after the voter must also outlive it.
    cluster.shut_down(survivor)
}

fn hung_witness(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader()?;
    Node::Nas.disconnect()?;
    let lost_at = Instant::now();
    sleep(DETECTION_TIME);
    for (host, command, limit) in [
        (leader, "ostrakon kv put etcd town Delphi", COMMAND_LIMIT),
        (leader.peer(), &format!("systemctl restart {UNIT}"), STOP_LIMIT),
    ] {
        let started_at = Instant::now();
        cluster.lab.run_ok(host, command)?;
        cluster.check_duration(&format!("`{command}`"), started_at.elapsed(), limit)?;
    }
    diagnose_hung_lun(cluster, leader)?;
    cluster.wait_until_serving("the restart")?;
    sleep(LONG_OUTAGE.saturating_sub(lost_at.elapsed()));
    Node::Nas.connect()?;
    cluster.wait_until_healthy("the witness's return")?;
    cluster.fail_over().map(drop)
}

fn hung_disk(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader()?;
    Node::Nas.disconnect()?;
    let lost_at = Instant::now();
    restart_with_hung_write(&mut cluster.lab, leader)?;
    diagnose_hung_lun(cluster, leader.peer())?;
    sleep(LONG_OUTAGE.saturating_sub(lost_at.elapsed()));
    Node::Nas.connect()?;
    cluster.wait_until_healthy("the disk's return")
}

/// The old voter's write could still land, so the restart must wait for it, and log why.
fn restart_with_hung_write(lab: &mut Lab, leader: Node) -> Result<()> {
    sleep(DETECTION_TIME);
    lab.run_ok(leader, &format!("systemctl --no-block restart {UNIT}"))?;
    within(FAILOVER_LIMIT, "the reason for the slow restart", || {
        ensure(lab.journal(leader)?.contains("cannot exit until"), || {
            format!("{leader} has logged none")
        })
    })?;
    expect_output(
        lab,
        leader,
        &format!("sleep 5; systemctl is-active {UNIT}"),
        "deactivating",
    )?;
    lab.report("the leader's restart waits for its hung write, and the log says so");
    Ok(())
}

fn diagnose_hung_lun(cluster: &mut Cluster, host: Node) -> Result<()> {
    for command in [&format!("{STATUS} --require-successor"), CHECK] {
        let Outcome { code, text, took } = cluster.lab.run(host, command)?;
        cluster.check_duration(&format!("`{command}`"), took, COMMAND_LIMIT)?;
        let blames_another_cause = text
            .lines()
            .any(|line| line.starts_with("refusal") && !line.contains(LUNS[0]));
        ensure(
            code != 0 && text.contains(LUNS[0]) && !blames_another_cause,
            || {
                format!(
                    "expected `{command}` to fail and blame only the hung LUN, found exit code {code}:\n{text}"
                )
            },
        )?;
    }
    Ok(())
}

fn returned_witness(cluster: &mut Cluster) -> Result<()> {
    let standby = cluster.leader()?.peer();
    Node::Nas.disconnect()?;
    sleep(DETECTION_TIME);
    cluster
        .lab
        .run_ok(standby, &format!("systemctl restart {UNIT}"))?;
    cluster.wait_until_serving("the standby's restart")?;
    within(RECOVERY_LIMIT, "the resync", || {
        expect_output(&mut cluster.lab, standby, STATUS, "replicas in sync")
    })?;
    let leader = cluster.leader()?;
    cluster.lab.cut_power(&[leader])?;
    Node::Nas.connect()?;
    // This blocks until the NFS client has reconnected.
    cluster.lab.run_ok(leader.peer(), "touch /mnt/nas/reconnected")?;
    cluster.wait_until_serving("the witness's return")?;
    cluster.lab.boot(&[leader])?;
    cluster.wait_until_healthy("the old leader's boot")
}

fn cut_each_host(cluster: &mut Cluster) -> Result<()> {
    // There is no failback, so the second victim leads too.
    let first = cluster.leader()?;
    for host in [first, first.peer()] {
        cluster.lab.cut_power(&[host])?;
        cluster.wait_until_serving(&format!("the power cut of {host}"))?;
        cluster.lab.boot(&[host])?;
        cluster.wait_until_healthy(&format!("the boot of {host}"))?;
    }
    Ok(())
}

fn service(cluster: &mut Cluster) -> Result<()> {
    cluster.lab.run_ok(Node::A, "ostrakon drill app")?;
    cluster.wait_until_healthy("the drill")?;
    cut_each_host(cluster)?;
    cluster.shut_down_leader().map(drop)
}

fn shutdown(cluster: &mut Cluster) -> Result<()> {
    // Stands for a share that the cluster itself serves: after the voter, and before remote-fs.target.
    let own_share = format!("none /mnt/own tmpfs _netdev,x-systemd.after={UNIT}.service 0 0");
    for host in Node::HOSTS {
        cluster.lab.append(host, "/etc/fstab", &own_share)?;
    }
    let host = cluster.shut_down_leader()?;
    cluster.lab.boot(&[host])?;
    cluster.wait_until_healthy("the boot")?;
    cluster.check_journal_lacks(host, "ordering cycle")?;
    cluster.lab.run_ok(host, "mountpoint /mnt/own")?;

    // A quick voter can beat an unordered unmount. Delay its stop, as a running resync does.
    let leader = cluster.leader()?;
    let drop_ins = format!("/run/systemd/system/{UNIT}.service.d");
    cluster.lab.run_ok(leader, &format!("mkdir -p {drop_ins}"))?;
    cluster.lab.append(
        leader,
        &format!("{drop_ins}/delay.conf"),
        "[Service]\nExecStop=sleep 5",
    )?;
    cluster.lab.run_ok(leader, "systemctl daemon-reload")?;
    cluster.shut_down_leader().map(drop)
}

fn nfs_advice(mut lab: Lab, manual: &Manual) -> Result<()> {
    let witness = manual.replicated.device;
    setups::share_by_nfs(&mut lab, manual)?;
    lab.run_ok(Node::Nas, "mkdir /srv/nas/root-only")?;
    let create = setups::create_script(&manual.replicated, "/mnt/nas/root-only/witness");
    expect_output(&mut lab, Node::A, &create, "root_squash")?;
    let default_export =
        "install -d -o nobody -g nogroup /srv/squashed; exportfs -o rw,sync '*:/srv/squashed'";
    lab.run_ok(Node::Nas, default_export)?;
    let mount = format!(
        "mkdir /mnt/squashed; mount {}:/srv/squashed /mnt/squashed",
        Node::Nas.ip()
    );
    lab.run_ok(Node::A, &mount)?;
    let create = setups::create_script(&manual.replicated, "/mnt/squashed/witness");
    expect_output(&mut lab, Node::A, &create, "hazard nobody-owner")?;
    lab.run_ok(Node::A, "umount /mnt/squashed")?;

    let mut cluster = setups::start_store(lab, &manual.replicated, witness)?;
    let lab = &mut cluster.lab;
    let findings = lab.run_ok(Node::A, CHECK)?;
    ensure(!findings.contains("is not retried"), || {
        format!("check objects to the manual's mount:\n{findings}")
    })?;
    lab.run_ok(Node::A, "mv /etc/fstab /etc/fstab.saved")?;
    lab.append(Node::A, "/etc/fstab", &replace(&manual.fstab, "bg,", "")?)?;
    expect_output(lab, Node::A, CHECK, "is not retried")?;
    lab.run_ok(Node::A, "mv /etc/fstab.saved /etc/fstab")?;

    // A new directory has a new file handle, as after a rebuild of the NAS.
    lab.run_ok(
        Node::Nas,
        &format!(
            "exportfs -ua; rm -r /srv/nas; {}; exportfs -a",
            manual.create_share
        ),
    )?;
    within(FAILOVER_LIMIT, "advice on the stale share", || {
        expect_output(lab, Node::A, CHECK, "remount")
    })?;
    for host in Node::HOSTS {
        lab.run_ok(host, "umount -l /mnt/nas; mount /mnt/nas")?;
    }
    lab.run_ok(Node::A, "ostrakon mirror witness etcd")?;
    cluster.wait_until_healthy("the remount")
}

/// A frozen filesystem on the NAS holds writes back, and still answers reads.
fn killed_on_nfs(mut lab: Lab, manual: &Manual) -> Result<()> {
    const IMAGE: &str = "/mnt/nas/store.img";
    let start = |unit: &str| {
        let addr = Node::A.ip();
        format!(
            "systemd-run --unit={unit} ostrakon mount {IMAGE} --seat 1 --server-addr {addr}:340 --io-timeout-ms 10000"
        )
    };
    setups::share_by_nfs(&mut lab, manual)?;
    lab.run_ok(
        Node::A,
        &format!("ostrakon format {IMAGE} --size 16M --quorum-count 1 --store --no-fence"),
    )?;
    lab.run_ok(Node::A, &start("first"))?;
    within(FAILOVER_LIMIT, "a put", || {
        lab.run_ok(Node::A, &format!("ostrakon kv put {IMAGE} town Athens"))
    })?;

    lab.run_ok(
        Node::Nas,
        "systemd-run sh -c 'sleep 1; fsfreeze -f /; sleep 45; fsfreeze -u /'; sleep 2",
    )?;
    lab.run(
        Node::A,
        &format!("timeout 3 ostrakon kv put {IMAGE} river Ilisos"),
    )?;
    lab.run_ok(Node::A, "systemctl kill --signal=KILL first")?;
    within(COMMAND_LIMIT, "the exit of the killed leader", || {
        expect_output(&mut lab, Node::A, "systemctl is-active first", "failed")
    })?;
    lab.report("the killed leader has exited, although its write is queued");

    lab.run_ok(Node::A, &start("second"))?;
    within(COMMAND_LIMIT, "the wait for that write", || {
        expect_output(
            &mut lab,
            Node::A,
            "journalctl -u second",
            "waiting for a hung disk request",
        )
    })?;
    within(RECOVERY_LIMIT, "the store's return", || {
        expect_output(
            &mut lab,
            Node::A,
            &format!("ostrakon kv get {IMAGE} town"),
            "Athens",
        )
    })?;
    lab.report("its restart has waited for that write, and serves");
    Ok(())
}

fn expect_output(lab: &mut Lab, host: Node, command: &str, expected: &str) -> Result<()> {
    let text = lab.run(host, command)?.text;
    ensure(text.contains(expected), || {
        format!("expected `{expected}` from `{command}`, found:\n{text}")
    })
}
