//! Unmodified etcd clients survive a killed and a frozen leader.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ostrakon_etcd_tests::client::Client;
use ostrakon_etcd_tests::requests::{get, put};
use ostrakon_harness::cargo::{build_etcd_client, without_protoc};
use ostrakon_harness::cluster::Options;
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::gateways::{Fault, Gateways, Role};
use ostrakon_harness::processes::output;
use ostrakon_harness::skipped;
use ostrakon_harness::wait::retry;

use crate::has;
use crate::reports::on;

/// etcdctl with space-separated arguments, and without the user's settings.
fn etcdctl(url: &str, arguments: &str) -> Command {
    let mut command = Command::new("etcdctl");
    command
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.args(["--endpoints", url, "--dial-timeout=60s", "--command-timeout=60s"]);
    command.args(arguments.split(' ')).stdin(Stdio::null());
    command
}

/// Starts a command. Returns the file of its output.
fn start(gateways: &mut Gateways, name: &str, mut command: Command) -> Result<PathBuf> {
    let file = gateways.cluster.dir().join(name);
    command.stdout(File::create(&file).during(name)?);
    gateways.cluster.start(name, Options::default(), command)?;
    Ok(file)
}

fn wait_for(file: &Path, is_expected: impl Fn(&str) -> bool) -> Result<()> {
    retry("the output of etcdctl", || {
        let text = fs::read_to_string(file).during(file.display())?;
        ensure(is_expected(&text), || format!("{} has {text:?}", file.display()))
    })
}

#[test]
fn etcdctl_works_across_failovers() -> Result<()> {
    if !has("etcdctl", "version", "etcd-client") {
        return Ok(());
    }
    on(&[Role::Both, Role::Both], |gateways| {
        for fault in [Fault::Kill, Fault::Freeze] {
            let leader = gateways.leader()?;
            let key = format!("{fault:?}");
            let url = gateways.url(1 - leader);
            let expect_output = |arguments: &str| output(&mut etcdctl(&url, arguments));
            let granted = expect_output("lease grant 600")?;
            let lease = granted.split(' ').nth(1).unwrap_or_default();
            expect_output(&format!("put {key} before --lease {lease}"))?;
            let watch = start(
                gateways,
                &format!("watch{key}"),
                etcdctl(&url, &format!("watch {key} --rev 1")),
            )?;
            let lock = start(
                gateways,
                &format!("lock{key}"),
                etcdctl(&url, &format!("lock lock{key}")),
            )?;
            wait_for(&watch, |text| text.contains("before"))?;
            wait_for(&lock, |text| text.starts_with("lock"))?;
            let list_holders = format!("get lock{key} --prefix --keys-only");
            let holder = expect_output(&list_holders)?;

            gateways.inject(leader, fault)?;
            let replaced = expect_output(&format!("put {key} during --ignore-lease --prev-kv"))?;
            assert_eq!(replaced, format!("OK\n{key}\nbefore"));
            assert_eq!(expect_output(&format!("get {key} --print-value-only"))?, "during");
            assert!(expect_output(&format!("lease keep-alive --once {lease}"))?.ends_with("TTL(600)"));
            assert!(
                holder.starts_with("lock") && expect_output(&list_holders)? == holder,
                "{holder}"
            );
            expect_output(&format!("lease revoke {lease}"))?;
            let events = format!("PUT\n{key}\nbefore\nPUT\n{key}\nduring\nDELETE\n{key}\n\n");
            wait_for(&watch, |text| text == events)?;
            gateways.restart_after_fault(leader)?;
        }
        Ok(())
    })
}

/// The build of this client, with a hundred crates, loads the machine.
mod timed {
    use super::*;

    mod slow {
        use super::*;

        /// `tests/etcd/client` is the program, and checks each response.
        #[test]
        #[ignore = "needs an idle machine"]
        fn etcd_client_crate_works_across_failovers() -> Result<()> {
            if let Some(reason) = without_protoc() {
                skipped::note("the etcd gateway", reason);
                return Ok(());
            }
            let program = build_etcd_client()?;
            on(&[Role::Voter, Role::Voter, Role::Gateway], |gateways| {
                let mut command = Command::new(&program);
                command
                    .arg(gateways.url(2))
                    .stdin(Stdio::null())
                    .stdout(Stdio::null());
                let program = gateways
                    .cluster
                    .start("etcd-client", Options::default(), command)?;
                let client = Client::connect(gateways.addr(2))?;
                let count = || -> Result<i64> {
                    Ok(client
                        .call(&get("counter"))?
                        .kvs
                        .first()
                        .map_or(0, |kv| kv.version))
                };
                let wait_for_progress = || {
                    let goal = count()? + 10;
                    retry("the counter", || {
                        ensure(count()? >= goal, || format!("it is below {goal}"))
                    })
                };
                for fault in [Fault::Kill, Fault::Freeze] {
                    wait_for_progress()?;
                    gateways.fail_over(fault)?;
                }
                wait_for_progress()?;
                client.call(&put("stop", ""))?;
                gateways.cluster.wait_clean_exit(program)
            })
        }
    }
}
