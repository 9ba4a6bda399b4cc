//! Gets of one key that share a request.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use ostrakon_etcd_tests::client::Client;
use ostrakon_etcd_tests::requests::{get, put};
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::gateways::Role;

use crate::reports::on;

const READERS: usize = 8;
const PUTS: usize = 150;

/// The puts go through another gateway, so the readers' gateway learns of them only from the leader.
#[test]
fn concurrent_gets_see_acknowledged_puts() -> Result<()> {
    on(&[Role::Both, Role::Gateway], |gateways| {
        let writer = Client::connect(gateways.addr(0))?;
        let readers_addr = gateways.addr(1);
        let acknowledged = AtomicI64::new(0);
        let is_over = AtomicBool::new(false);
        let read = || -> Result<()> {
            let client = Client::connect(readers_addr)?;
            let mut is_last = false;
            while !is_last {
                is_last = is_over.load(Ordering::SeqCst);
                let expected = acknowledged.load(Ordering::SeqCst);
                let response = client.call(&get("shared"))?;
                let found = response.kvs.first().map_or(0, |kv| kv.mod_revision);
                ensure(found >= expected && found <= response.header.revision, || {
                    format!("found {response:?} after the put of revision {expected}")
                })?;
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let readers = [(); READERS].map(|()| scope.spawn(read));
            let written = (0..PUTS).try_for_each(|_| -> Result<()> {
                acknowledged.store(
                    writer.call(&put("shared", "value"))?.header.revision,
                    Ordering::SeqCst,
                );
                Ok(())
            });
            is_over.store(true, Ordering::SeqCst);
            let mut outcomes = readers
                .into_iter()
                .map(|reader| reader.join().expect("no reader panics"));
            written.and(outcomes.try_for_each(|outcome| outcome))
        })
    })
}
