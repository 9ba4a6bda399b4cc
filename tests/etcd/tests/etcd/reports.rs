//! Bugs reported against etcd or other etcd-compatible servers. Each test cites its report.

use std::io::Read;

use ostrakon_etcd_tests::client::{Client, Error, NOT_FOUND, OUT_OF_RANGE, UNAVAILABLE};
use ostrakon_etcd_tests::compare::Mix;
use ostrakon_etcd_tests::history::{self, Plan};
use ostrakon_etcd_tests::messages::{EventKind, Grant, KeepAlive, Put, Range, Revoke, Watch};
use ostrakon_etcd_tests::requests::{get, get_all, put, put_together, update, watch, watch_all};
use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::gateways::{Fault, Gateways, Role, is_healthy};
use ostrakon_harness::http;
use ostrakon_harness::processes::output;
use ostrakon_harness::scratch;
use ostrakon_harness::wait::retry;

use crate::{binary, compare_with_etcd};

const HOUR: Grant = Grant { ttl: 3600, id: 0 };

/// Runs a test on a new volume. A failure has the last output of the hosts.
pub(crate) fn on(roles: &[Role], test: impl FnOnce(&mut Gateways) -> Result<()>) -> Result<()> {
    let mut gateways = Gateways::start(binary(), &scratch::dir(), "64M", roles)?;
    let outcome = test(&mut gateways);
    gateways.with_logs(outcome)
}

/// <https://github.com/k3s-io/k3s/issues/5969>. `cargo xtask etcd kubernetes` does this with kubectl.
#[test]
fn either_host_can_crash_without_client_errors_on_surviving_host() -> Result<()> {
    on(&[Role::Both, Role::Both], |gateways| {
        let mut modified = 0;
        for targets_leader in [true, false] {
            let leader = gateways.leader()?;
            let victim = if targets_leader { leader } else { 1 - leader };
            let client = Client::connect(gateways.addr(1 - victim))?;
            let (mut watcher, _) = client.watch(watch("pod", 0))?;
            for step in 0..4 {
                if step == 1 {
                    gateways.inject(victim, Fault::Kill)?;
                }
                let updated = client.call(&update("pod", modified, "running"))?;
                assert!(updated.succeeded, "{updated:?}");
                modified = updated.header.revision;
                let events = watcher.events()?;
                let listed = client.call(&get_all())?.kvs;
                assert_eq!(
                    events.into_iter().map(|event| event.kv).collect::<Vec<_>>(),
                    listed
                );
                assert_eq!(listed[0].mod_revision, modified);
            }
            gateways.restart_after_fault(victim)?;
        }
        Ok(())
    })
}

/// <https://github.com/openshift/enhancements/pull/1675>
#[test]
fn single_host_has_all_acknowledged_writes_after_both_crash() -> Result<()> {
    on(&[Role::Both, Role::Both], |gateways| {
        let clients = [
            Client::connect(gateways.addr(0))?,
            Client::connect(gateways.addr(1))?,
        ];
        let mut written = Vec::new();
        for number in 0..40 {
            let request = put(&format!("key{number:02}"), &number.to_string());
            let revision = clients[number % 2].call(&request)?.header.revision;
            written.push((request.key, request.value, revision));
        }
        // The follower dies first, so that it has never led.
        let leader = gateways.leader()?;
        for host in [1 - leader, leader] {
            gateways.inject(host, Fault::Kill)?;
        }
        gateways.wait_down(leader)?;
        gateways.restart_after_fault(1 - leader)?;
        let client = Client::connect(gateways.addr(1 - leader))?;
        let found = client.call(&get_all())?.kvs.into_iter();
        assert_eq!(
            found
                .map(|kv| (kv.key, kv.value, kv.mod_revision))
                .collect::<Vec<_>>(),
            written
        );
        assert_eq!(client.call(&put("next", ""))?.header.revision, written[39].2 + 1);
        Ok(())
    })
}

/// <https://github.com/k3s-io/kine/pull/568>
#[test]
fn idle_watch_reports_progress() -> Result<()> {
    on(&[], |gateways| {
        let host = gateways.add(Role::Both, &["--watch-progress-notify-interval", "1s"])?;
        let client = Client::connect(gateways.addr(host))?;
        for is_periodic in [true, false] {
            let (mut watcher, created) = client.watch(Watch {
                progress_notify: is_periodic,
                ..watch("quiet", 0)
            })?;
            let mut reported = created.header.revision;
            let written = client.call(&put("other", ""))?;
            assert!(reported > 0, "{created:?}");
            retry("a report of progress", || {
                if !is_periodic {
                    watcher.request_progress()?;
                }
                let response = watcher.response()?;
                assert!(response.events.is_empty() && !response.canceled, "{response:?}");
                assert!(
                    (reported..=written.header.revision).contains(&response.header.revision),
                    "{response:?}"
                );
                reported = response.header.revision;
                ensure(reported == written.header.revision, || format!("{response:?}"))
            })?;
        }
        Ok(())
    })
}

/// <https://github.com/xline-kv/Xline/issues/471> and <https://github.com/xline-kv/Xline/issues/410>
#[test]
fn nested_transactions_match_etcd() -> Result<()> {
    if let Some(stats) = compare_with_etcd(Mix::Nested)? {
        let has_duplicates = stats.refusals.keys().any(|text| text.contains("duplicate key"));
        assert!(stats.responses > 200 && has_duplicates, "{stats:?}");
    }
    Ok(())
}

/// <https://github.com/kubernetes/kubernetes/issues/110210>
#[test]
fn deletion_of_1000_leased_keys_is_one_watch_response() -> Result<()> {
    on(&[Role::Both], |gateways| {
        let client = Client::connect(gateways.addr(0))?;
        let lease = client.call(&HOUR)?.id;
        let keys: Vec<_> = (0..1000).map(|number| format!("event{number:04}")).collect();
        for some in keys.chunks(100) {
            client.call(&put_together(some.iter().map(|key| Put {
                lease,
                ..put(key, "happened")
            })))?;
        }
        let (live, _) = client.watch(watch_all(0))?;
        let revision = client.call(&Revoke { id: lease })?.header.revision;
        let (late, _) = client.watch(watch_all(revision))?;
        for mut watcher in [live, late] {
            let events = watcher.events()?;
            assert_eq!(events.len(), keys.len());
            for (event, key) in events.iter().zip(&keys) {
                assert_eq!(
                    (event.kind(), event.kv.mod_revision),
                    (EventKind::Delete, revision)
                );
                assert_eq!(event.kv.key, key);
                assert!(
                    event.prev_kv.as_ref().is_some_and(|kv| kv.value == "happened"),
                    "{event:?}"
                );
            }
        }
        Ok(())
    })
}

/// <https://github.com/etcd-io/etcd/issues/16028>
#[test]
fn restored_store_refuses_old_watches_and_old_leases() -> Result<()> {
    let kv = |gateways: &Gateways, verb: &str| {
        let mut command = gateways.cluster.tool().command(&["kv", verb]);
        command.arg(gateways.cluster.image());
        command
    };
    on(&[Role::Both], |old| {
        let client = Client::connect(old.addr(0))?;
        client.call(&put("town", "Delphi"))?;
        let file = old.cluster.dir().join("export");
        std::fs::write(&file, output(&mut kv(old, "export"))? + "\n").during("saving the export")?;
        // The clients of the old store know a lease and a revision that the export lacks.
        let lease = client.call(&HOUR)?.id;
        let known = client.call(&put("town", "Athens"))?.header.revision;

        on(&[Role::Both], |new| {
            output(kv(new, "import").arg(&file))?;
            let client = Client::connect(new.addr(0))?;
            let found = client.call(&get("town"))?;
            assert!(
                found.header.revision > known && found.kvs[0].value == "Delphi",
                "{found:?}"
            );

            let end = client.watch(watch("town", known + 1))?.0.response()?;
            assert!(
                end.canceled && end.compact_revision > known && end.events.is_empty(),
                "{end:?}"
            );
            let read = client.call(&Range {
                revision: known,
                ..get("town")
            });
            assert!(matches!(read, Err(Error::Status(OUT_OF_RANGE, _))), "{read:?}");

            assert_ne!(client.call(&HOUR)?.id, lease);
            assert_eq!(client.call(&KeepAlive { id: lease })?.ttl, 0);
            let not_found = Error::Status(NOT_FOUND, "etcdserver: requested lease not found".to_owned());
            assert_eq!(
                client.call(&Put {
                    lease,
                    ..put("lock", "")
                }),
                Err(not_found)
            );
            Ok(())
        })
    })
}

/// A short `--no-leader-timeout` is also the deadline of each call.
mod timed {
    use super::*;

    /// <https://github.com/patroni/patroni/issues/2180>. Patroni trusts its cache while its watch is open.
    #[test]
    #[ignore = "needs an idle machine"]
    fn watches_end_when_all_voters_have_stopped() -> Result<()> {
        const NO_LEADER: &str = "etcdserver: no leader";
        on(&[Role::Voter], |gateways| {
            let gateway = gateways.add(Role::Gateway, &["--no-leader-timeout", "2s"])?;
            let addr = gateways.addr(gateway);
            let (mut needy, _) = Client::connect(addr)?.needing_leader().watch(watch("key", 0))?;
            let (mut patient, _) = Client::connect(addr)?.watch(watch("key", 0))?;
            let mut json = http::send(
                addr,
                "POST /v3/watch",
                r#"{"create_request":{"key":"a2V5"}}"#,
                TEST_TIMEOUT,
            )?;
            let mut text = Vec::new();
            while !text.ends_with(b"\"created\"") {
                let mut byte = [0];
                json.read_exact(&mut byte).during(text.escape_ascii())?;
                text.extend(byte);
            }

            gateways.inject(0, Fault::Kill)?;
            assert_eq!(
                needy.response(),
                Err(Error::Status(UNAVAILABLE, NO_LEADER.to_owned()))
            );
            let mut rest = String::new();
            json.read_to_string(&mut rest)
                .during("waiting for the end of the JSON watch")?;
            assert!(rest.contains(NO_LEADER), "{rest}");
            assert!(!is_healthy(addr)?);

            // A stream without `hasleader` waits, as in etcd.
            gateways.restart_after_fault(0)?;
            let revision = Client::connect(addr)?.call(&put("key", ""))?.header.revision;
            assert_eq!(patient.events()?[0].kv.mod_revision, revision);
            Ok(())
        })
    }
}

mod slow {
    use super::*;

    /// <https://github.com/xline-kv/Xline/issues/677>
    #[test]
    #[ignore = "slow"]
    fn watches_from_old_revisions_lose_no_event_during_writes_and_failovers() -> Result<()> {
        let plan = Plan {
            seed: 2,
            faults: history::Faults::Fenced(vec![Fault::Kill; 3]),
            workers: 1,
            late_watchers: 3,
        };
        let stats = history::run(binary(), &scratch::dir(), &plan)?;
        assert!(stats.watches > 12 && stats.events > 100, "{stats}");
        Ok(())
    }
}
