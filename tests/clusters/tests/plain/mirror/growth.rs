//! `ostrakon grow` while two replicas serve.

use std::fs;

use ostrakon_harness::failure::Result;
use ostrakon_harness::mirrored::{Device, Mirrored};

use super::{expect_output, has_town, paired};

fn replica_mib(hosts: &Mirrored) -> [u64; 2] {
    [0, 1].map(|host| {
        fs::metadata(hosts.path(host, Device::Copy))
            .unwrap()
            .len()
            .div_ceil(1 << 20)
    })
}

#[test]
fn growth_requires_both_replicas() -> Result<()> {
    let (mut hosts, leader) = paired()?;
    let replica = fs::File::options()
        .write(true)
        .open(hosts.path(leader, Device::Copy));
    replica.and_then(|replica| replica.set_len(32 << 20)).unwrap();
    let before = replica_mib(&hosts);
    expect_output(&hosts, leader, 3, "grow WITNESS", "Enlarge or rescan it on")?;
    expect_output(&hosts, leader, 3, "grow COPY", "Specify the witness")?;
    hosts.stop(1 - leader)?;
    has_town(&hosts, leader, "Athens")?;
    expect_output(
        &hosts,
        leader,
        3,
        "grow WITNESS --size 48M",
        "needs both replicas in sync",
    )?;
    assert_eq!(replica_mib(&hosts), before);
    Ok(())
}

#[test]
fn replicas_grow_without_their_witness() -> Result<()> {
    let (hosts, leader) = paired()?;
    hosts.delete(leader, Device::Witness)?;
    expect_output(&hosts, leader, 0, "grow WITNESS --size 32M", "store with room")?;
    assert_eq!(replica_mib(&hosts), [32; 2]);
    has_town(&hosts, leader, "Athens")
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn growth_applies_to_both_replicas_and_their_replacement() -> Result<()> {
        let (mut hosts, leader) = paired()?;
        let config = format!("device = {:?}\n", hosts.path(0, Device::Witness));
        fs::write(hosts.cluster.dir().join("db.toml"), config).unwrap();
        expect_output(
            &hosts,
            1 - leader,
            0,
            "grow WITNESS --size 32M",
            "store with room",
        )?;
        expect_output(
            &hosts,
            0,
            0,
            "grow ./db.toml --size 56M --store-request-max 1200K",
            "up to 1228800 bytes",
        )?;
        assert_eq!(replica_mib(&hosts), [56; 2]);
        expect_output(&hosts, 0, 0, "status WITNESS --json", "1228800")?;
        hosts.run(0, "kv put WITNESS town Delphi")?;
        let leader = hosts.wait_until_in_sync()?;
        hosts.kill(leader)?;
        has_town(&hosts, 1 - leader, "Delphi")?;
        hosts.delete(leader, Device::Copy)?;
        hosts.start(leader)?;
        hosts.wait_until_in_sync()?;
        assert_eq!(replica_mib(&hosts), [56; 2]);
        hosts.kill(1 - leader)?;
        has_town(&hosts, leader, "Delphi")?;
        expect_output(&hosts, leader, 0, "kv verify COPY", "the store is whole")
    }
}
