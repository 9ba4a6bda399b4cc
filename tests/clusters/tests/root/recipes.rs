//! The service files of `platform-linux/examples` keep every acknowledged write through a kill, a
//! freeze, a cut cable and a planned move.
//!
//! Both hosts share one kernel, which writes out a killed host's cache. `cargo xtask scsi` has
//! hosts that lose their power.

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::failure::Result;
use ostrakon_harness::site::recipes::{ETCD, PG, Recipe, SAMBA, Writer};
use ostrakon_harness::site::{NODES, Site};
use ostrakon_harness::skipped;

/// A fault of the service's host, and the repair that brings this host back.
type Fault = (fn(&Site, usize) -> Result<()>, fn(&mut Site, usize) -> Result<()>);

const FAULTS: [Fault; 4] = [
    (|site, host| site.lan.kill(host), Site::start),
    (Site::freeze, Site::start),
    (
        |site, host| site.lan.disconnect(host),
        |site, host| site.lan.reconnect(host),
    ),
    (
        |site, host| site.admin(host, "move", &[NODES[1 - host]]).map(drop),
        |_, _| Ok(()),
    ),
];

fn loses_nothing(recipe: &Recipe) -> Result<()> {
    let mut site = match recipe.site(binary_under_test(), &std::env::temp_dir()) {
        Ok(site) => site,
        Err(why) => {
            skipped::note(&format!("the recipe {}", recipe.name), &why.to_string());
            return Ok(());
        }
    };
    recipe.start(&mut site)?;
    let mut writer = Writer::default();
    for (fault, repair) in FAULTS {
        let host = site.settled()?;
        writer.through(&site, recipe.write, || {
            fault(&site, host)?;
            site.await_service(1 - host).map(drop)
        })?;
        let stored = recipe.numbers(&site)?;
        let lost: Vec<_> = writer.acknowledged.difference(&stored).collect();
        assert!(lost.is_empty(), "{}", site.failed(&format!("lost: {lost:?}")));
        repair(&mut site, host)?;
    }
    site.check_filesystem()
}

#[test]
#[ignore = "needs root"]
fn postgresql_fails_over_without_data_loss() {
    loses_nothing(&PG).unwrap();
}

#[test]
#[ignore = "needs root"]
fn etcd_fails_over_without_data_loss() {
    loses_nothing(&ETCD).unwrap();
}

#[test]
#[ignore = "needs root"]
fn samba_fails_over_without_data_loss() {
    loses_nothing(&SAMBA).unwrap();
}
