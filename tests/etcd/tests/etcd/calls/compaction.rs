//! `--auto-compaction-*`. The gateway's own tests cover the schedule.

use std::time::{Duration, Instant};

use ostrakon_etcd_tests::client::{Client, Error, OUT_OF_RANGE};
use ostrakon_etcd_tests::messages::Range;
use ostrakon_etcd_tests::requests::{get, put};
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::gateways::{Fault, Role};
use ostrakon_harness::wait::retry;

use super::gateway::{Gateway, store};
use crate::reports::on;

#[test]
fn auto_compaction_honors_retention_across_failover() -> Result<()> {
    const RETENTION: Duration = Duration::from_millis(500);
    on(&[], |gateways| {
        for _ in 0..2 {
            gateways.add(Role::Both, &["--auto-compaction-retention=500ms"])?;
        }
        let leader = gateways.leader()?;
        let client = Client::connect(gateways.addr(1 - leader))?;
        let expect_compaction = || -> Result<()> {
            let revision = client.call(&put("key", "old"))?.header.revision;
            let replaced_after = Instant::now();
            client.call(&put("key", "new"))?;
            retry("a compaction", || {
                let read = client.call(&Range {
                    revision,
                    ..get("key")
                });
                ensure(matches!(read, Err(Error::Status(OUT_OF_RANGE, _))), || {
                    format!("{read:?}")
                })
            })?;
            assert!(replaced_after.elapsed() >= RETENTION);
            assert_eq!(client.call(&get("key"))?.kvs[0].value, "new");
            Ok(())
        };
        expect_compaction()?;
        gateways.inject(leader, Fault::Kill)?;
        expect_compaction()
    })
}

#[test]
fn logs_retention_setting() {
    let fixture = store("8M");
    let variables = [
        ("ETCD_AUTO_COMPACTION_MODE", "revision"),
        ("ETCD_AUTO_COMPACTION_RETENTION", "1000"),
    ];
    Gateway::with_variables(&fixture, &[], &variables).wait_for_log("keeps 1000 revisions of history");
}
