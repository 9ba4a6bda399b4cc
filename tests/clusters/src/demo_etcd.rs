//! `cargo xtask demo --etcd`: shows an etcd client through two failovers.

use ostrakon_harness::cargo::{build_with_front, target_folder};
use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::fronts::{Fault, Fronts, Role};

use super::demo::{Options, TIMES};
use super::demo_client::Client;

/// Each fault, its title, and the values that the client puts before and during it.
const ACTS: [(Fault, &str, [&str; 2]); 2] = [
    (Fault::Kill, "is killed (SIGKILL)", ["Athens", "Delphi"]),
    (Fault::Freeze, "freezes (SIGSTOP)", ["Sparta", "Olympia"]),
];

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut fronts = Fronts::on(Cluster::unformatted(
        &build_with_front(false)?,
        &target_folder(),
        "demo",
    )?);
    options.begin(&mut fronts.cluster);
    let outcome = play(&mut fronts, &mut Client::new());
    options.end(&fronts.cluster);
    fronts.explain(outcome)
}

fn play(fronts: &mut Fronts, client: &mut Client) -> Result<()> {
    println!("\n1. Two hosts run `ostrakon etcd` on one image file");
    fronts.cluster.tool().format_store("64M")?;
    for _ in 0..2 {
        let host = fronts.add(Role::Both, &TIMES)?;
        client.say(&format!("host{host} serves etcd clients at {}", fronts.url(host)));
    }
    for (number, (fault, title, [before, during])) in (2..).zip(ACTS) {
        println!("\n{number}. The leader {title}, while a client uses the other host");
        let leader = fronts.leader()?;
        let other = 1 - leader;
        let mut watch = client.watch(other, fronts.addr(other))?;
        client.put(&fronts.cluster, before, &mut watch)?;
        client.say(&format!("host{leader}, the leader, {title}"));
        fronts.strike(leader, fault)?;
        client.put(&fronts.cluster, during, &mut watch)?;
        let successor = fronts.leader()?;
        ensure(successor == other, || {
            format!("the device names host{successor} as leader, expected host{other}")
        })?;
        fronts.revive(leader)?;
        client.say(&format!("host{leader} is back, and serves clients again"));
    }
    client.sum_up();
    Ok(())
}
