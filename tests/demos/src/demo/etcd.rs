//! `cargo xtask demo --etcd`: shows an etcd client through two failovers.

use ostrakon_harness::cargo::{build_with_gateway, target_dir};
use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::gateways::{Fault, Gateways, Role};

use super::client::Client;
use super::{Options, TIMES};

/// Each fault, its title, and the values that the client puts before and during it.
const STEPS: [(Fault, &str, [&str; 2]); 2] = [
    (Fault::Kill, "is killed (SIGKILL)", ["Athens", "Delphi"]),
    (Fault::Freeze, "freezes (SIGSTOP)", ["Sparta", "Olympia"]),
];

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut gateways = Gateways::on(Cluster::unformatted(
        &build_with_gateway(false)?,
        &target_dir(),
        "demo",
    )?);
    options.begin(&mut gateways.cluster);
    let outcome = play(&mut gateways, &mut Client::new());
    options.end(&gateways.cluster);
    gateways.with_logs(outcome)
}

fn play(gateways: &mut Gateways, client: &mut Client) -> Result<()> {
    println!("\n1. Two hosts run `ostrakon etcd` on one image file");
    gateways.cluster.tool().format_store("64M")?;
    for _ in 0..2 {
        let host = gateways.add(Role::Both, &TIMES)?;
        client.print(&format!(
            "host{host} serves etcd clients at {}",
            gateways.url(host)
        ));
    }
    for (number, (fault, title, [before, during])) in (2..).zip(STEPS) {
        println!("\n{number}. The leader {title}, while a client uses the other host");
        let leader = gateways.leader()?;
        let other = 1 - leader;
        let mut watch = client.watch(other, gateways.addr(other))?;
        client.put(&gateways.cluster, before, &mut watch)?;
        client.print(&format!("host{leader}, the leader, {title}"));
        gateways.inject(leader, fault)?;
        client.put(&gateways.cluster, during, &mut watch)?;
        let successor = gateways.leader()?;
        ensure(successor == other, || {
            format!("the device names host{successor} as leader, expected host{other}")
        })?;
        gateways.restart_after_fault(leader)?;
        client.print(&format!("host{leader} is back, and serves clients again"));
    }
    client.print_summary();
    Ok(())
}
