//! `cargo xtask demo --copies`: shows each host losing its disk, and coming back.

use ostrakon_harness::cargo::build_with_gateway;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::Result;
use ostrakon_harness::mirrored::{Device, Mirrored};

use super::Options;
use super::client::Client;

/// The values that the client puts before and after each loss.
const STEPS: [[&str; 2]; 2] = [["Athens", "Delphi"], ["Sparta", "Olympia"]];

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut hosts = Mirrored::new(&build_with_gateway(false)?, None)?;
    options.begin(&mut hosts.cluster);
    let outcome = play(&mut hosts, &mut Client::new());
    options.end(&hosts.cluster);
    outcome
}

fn play(hosts: &mut Mirrored, client: &mut Client) -> Result<()> {
    println!("\n1. Two hosts run `ostrakon etcd`. Each has a replica of the store, and both reach a witness");
    hosts.create("64M")?;
    print_events(hosts, client, Mark::START)?;
    for (number, [before, after]) in (2..).zip(STEPS) {
        println!("\n{number}. The leader dies and loses its disk, while a client uses the other host");
        let leader = hosts.wait_until_in_sync()?;
        let mut watch = client.watch(1 - leader, hosts.addr(1 - leader))?;
        client.put(&hosts.cluster, before, &mut watch)?;
        client.print(&format!(
            "host{leader}, the leader, is killed, and its replica is deleted"
        ));
        hosts.kill(leader)?;
        hosts.delete(leader, Device::Copy)?;
        client.put(&hosts.cluster, after, &mut watch)?;
        client.print(&format!(
            "host{leader} restarts with the same command, without a replica"
        ));
        let mark = hosts.cluster.log().mark();
        hosts.boot(leader)?;
        print_events(hosts, client, mark)?;
    }
    client.print_summary();
    Ok(())
}

/// Waits until both replicas are in sync, and prints the leader's resync report.
fn print_events(hosts: &Mirrored, client: &Client, from: Mark) -> Result<()> {
    let leader = hosts.wait_until_in_sync()?;
    let records = hosts.cluster.log().since(from);
    for record in records.iter().filter(|record| record.node == hosts.node(leader)) {
        let copies = &record.event.object;
        match (copies["swept_percent"].as_u64(), copies["count"].as_u64()) {
            (Some(percent), _) => client.print_at(
                record.seen,
                &format!("host{leader} resyncs from the other replica: {percent}%"),
            ),
            (_, Some(2)) => client.print_at(record.seen, "both replicas are in sync"),
            _ => {}
        }
    }
    Ok(())
}
