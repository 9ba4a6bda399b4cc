//! Clusters of released programs, upgraded as an operator would do it.

use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ostrakon_harness::cargo::{build_with_gateway, cargo, target_dir};
use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::gateways::wait_healthy;
use ostrakon_harness::http;
use ostrakon_harness::processes::{output, succeed};
use ostrakon_harness::released::{
    self, FIRST_LAYOUT, VERSION_0_1_0, VERSION_0_3_0, VERSION_0_4_0, VERSION_0_5_0, VERSION_0_6_0,
    VERSION_0_7_0, VERSION_0_8_0, VERSION_0_9_0,
};
use ostrakon_harness::wait::retry;
use ostrakon_released::Trial;

pub(crate) fn check() -> Result<()> {
    let new = build_with_gateway(false)?;
    for commit in [
        VERSION_0_9_0,
        VERSION_0_8_0,
        VERSION_0_7_0,
        VERSION_0_6_0,
        VERSION_0_5_0,
        VERSION_0_4_0,
        VERSION_0_3_0,
        VERSION_0_1_0,
    ] {
        let old = build_commit(commit)?;
        store_host_by_host(
            &old,
            &new,
            [VERSION_0_9_0, VERSION_0_8_0, VERSION_0_7_0, VERSION_0_6_0].contains(&commit),
        )?;
        service_on_both(&old, &new)?;
        if [
            VERSION_0_9_0,
            VERSION_0_8_0,
            VERSION_0_7_0,
            VERSION_0_6_0,
            VERSION_0_5_0,
        ]
        .contains(&commit)
        {
            replicas_on_both(&old, &new)?;
        } else {
            refuses_two_copies(&old)?;
        }
        if commit != VERSION_0_1_0 {
            seats_with_gateways(&old, &new)?;
        }
        println!("hosts of {commit} interoperate with the current build");
    }
    first_layout(&build_commit(FIRST_LAYOUT)?, &new)
}

/// Returns the program `ostrakon` of a commit. A commit never changes, so it is built only once.
fn build_commit(commit: &str) -> Result<PathBuf> {
    let dir = target_dir().join("released");
    let built = dir.join("build");
    let kept = dir.join(format!("{commit}-programs"));
    if !kept.exists() {
        let mut build = cargo("install --debug --locked --path platform-linux --target-dir");
        build.arg(built).arg("--root").arg(kept.with_extension("new"));
        succeed(build.current_dir(released::sources(commit)?))?;
        fs::rename(kept.with_extension("new"), &kept).during("keeping the programs")?;
    }
    Ok(kept.join("bin/ostrakon"))
}

/// A release before 0.5.0 neither uses nor changes a replica or a witness.
fn refuses_two_copies(old: &Path) -> Result<()> {
    for name in ["0.5.0/witness.img", "0.5.0/copy1.img"] {
        let trial = Trial::of_stored(old, name)?;
        for line in [
            "status IMAGE",
            "mount IMAGE",
            "upgrade IMAGE",
            "format IMAGE --quorum-count 1",
        ] {
            let is_unchanged = || fs::read(trial.cluster.image()).ok() == released::stored(name).ok();
            ensure(trial.run(line).is_err() && is_unchanged(), || {
                format!("{line} accepts {name}")
            })?;
        }
    }
    Ok(())
}

/// One replica has each release. Each resyncs the other, and then takes over with all acknowledged writes.
/// Then the pair is upgraded, and rolled back host by host.
fn replicas_on_both(old: &Path, new: &Path) -> Result<()> {
    let mut trial = Trial::new(old)?;
    trial.run("mirror create IMAGE --copy copy1 --size 16M")?;
    let voter = |seat: u8| -> Result<String> {
        let addr = trial.cluster.free_addr()?;
        let copy_addr = trial.cluster.free_addr()?;
        Ok(format!(
            "mount IMAGE --json --copy copy{seat} --seat {seat} --server-addr {addr} --copy-addr {copy_addr}"
        ))
    };
    let voters = [voter(1)?, voter(2)?];
    let programs = [old, new].map(Cell::new);
    let on_host = |trial: &mut Trial, host: usize, line: &str| {
        programs[host].get().clone_into(&mut trial.program);
        let mut command = trial.command(line);
        let own = trial.cluster.dir().join(format!("host{host}"));
        command
            .env("OSTRAKON_RUNTIME_DIR", own.join("runtime"))
            .env("OSTRAKON_STATE_DIR", own.join("state"));
        command
    };
    let boot = |trial: &mut Trial, host: usize| {
        let command = on_host(trial, host, &voters[host]);
        let node = trial.start(command)?;
        trial.wait(node, Kind::Connected).map(|_| node)
    };
    let mut nodes = [boot(&mut trial, 0)?, boot(&mut trial, 1)?];
    let restarts: [(usize, &Path); 6] = [(0, old), (1, new), (0, new), (1, old), (0, old), (1, old)];
    for (round, (lost, next)) in (1..).zip(restarts) {
        let survivor = 1 - lost;
        let mut status = on_host(&mut trial, lost, "status IMAGE --require-successor");
        retry("the resync", || output(&mut status))?;
        output(&mut on_host(
            &mut trial,
            lost,
            &format!("kv put IMAGE paired{round} value"),
        ))?;
        trial.cluster.kill(nodes[lost])?;
        output(&mut on_host(
            &mut trial,
            survivor,
            &format!("kv put IMAGE degraded{round} value"),
        ))?;
        let found = output(&mut on_host(
            &mut trial,
            survivor,
            "kv get IMAGE '' --prefix --count",
        ))?;
        ensure(found == (2 * round).to_string(), || {
            format!("found {found} keys, expected {}", 2 * round)
        })?;
        programs[lost].set(next);
        nodes[lost] = boot(&mut trial, lost)?;
    }
    Ok(())
}

/// One seat has each release. Each leads in turn, and both gateways read what both have written.
fn seats_with_gateways(old: &Path, new: &Path) -> Result<()> {
    let mut trial = Trial::new(old)?;
    trial.run("format IMAGE --size 16M --quorum-count 1 --store --no-fence")?;
    let voters = [trial.cluster.free_addr()?, trial.cluster.free_addr()?];
    let gateways = [trial.cluster.free_addr()?, trial.cluster.free_addr()?];
    let boot = |trial: &mut Trial, program: &Path, host: usize| {
        program.clone_into(&mut trial.program);
        let voter = voters[host];
        let gateway = gateways[host];
        let seat = host + 1;
        let line = format!("etcd IMAGE --json --server-addr {voter} --seat {seat}");
        let node = trial.start(trial.command(&format!("{line} --listen-client-urls http://{gateway}")))?;
        trial.wait(node, Kind::Connected)?;
        wait_healthy(gateway).map(|()| node)
    };
    let mut nodes = [boot(&mut trial, old, 0)?, boot(&mut trial, new, 1)?];
    let mut puts = 0;
    for leader in [0, 1, 0] {
        for (writer, reader) in [(0, 1), (1, 0)] {
            puts += 1;
            call(gateways[writer], "put")?;
            has_version(gateways[reader], puts)?;
        }
        let mark = trial.cluster.log().mark();
        trial.cluster.kill(nodes[leader])?;
        trial.cluster.wait_event(nodes[1 - leader], Kind::Serving, mark)?;
        has_version(gateways[1 - leader], puts)?;
        nodes[leader] = boot(&mut trial, [old, new][leader], leader)?;
    }
    trial.leave(&nodes)?;
    new.clone_into(&mut trial.program);
    trial.run("upgrade IMAGE --voters-are-stopped")?;
    boot(&mut trial, new, 0)?;
    has_version(gateways[0], puts)
}

/// A call of etcd's JSON gateway for the key `a`.
fn call(gateway: SocketAddr, verb: &str) -> Result<String> {
    let (status, body) = http::post(
        gateway,
        &format!("/v3/kv/{verb}"),
        r#"{"key":"YQ=="}"#,
        TEST_TIMEOUT,
    )?;
    ensure(status == 200, || format!("{verb} at {gateway}: {status}, {body}")).map(|()| body)
}

fn has_version(gateway: SocketAddr, puts: u32) -> Result<()> {
    let body = call(gateway, "range")?;
    ensure(body.contains(&format!(r#""version":"{puts}""#)), || {
        format!("expected {puts} puts, found {body}")
    })
}

/// Each release takes over from a killed leader of the other, and serves the clients of both.
fn store_host_by_host(old: &Path, new: &Path, knows_format_4: bool) -> Result<()> {
    let mut trial = Trial::new(old)?;
    trial.run("format IMAGE --size 16M --quorum-count 1 --store")?;
    let mut leader = trial.elect(1)?.1.node;
    let client = trial.start(trial.command("mount IMAGE --json"))?;
    let mut puts = 0;
    for successor in [new, old, new] {
        successor.clone_into(&mut trial.program);
        let standby = trial.voter("mount IMAGE")?;
        trial.wait(standby, Kind::Connected)?;
        let mark = trial.cluster.log().mark();
        trial.cluster.kill(std::mem::replace(&mut leader, standby))?;
        trial.cluster.wait_settled(&[leader, client], mark)?;
        for program in [old, new] {
            program.clone_into(&mut trial.program);
            puts += 1;
            trial.run(&format!("kv put IMAGE key{puts} value"))?;
            has_keys(&trial, puts)?;
        }
    }
    trial.leave(&[client, leader])?;
    trial.run("upgrade IMAGE --store-for-linux")?;
    old.clone_into(&mut trial.program);
    if !knows_format_4 {
        refuses_newest_store(&trial)?;
    }
    new.clone_into(&mut trial.program);
    trial.elect(2)?;
    has_keys(&trial, puts)
}

/// The tools of an older release do not change a store of format 4.
fn refuses_newest_store(trial: &Trial) -> Result<()> {
    let image = || fs::read(trial.cluster.image()).during("reading the image");
    let before = image()?;
    for line in ["kv repair IMAGE", "grow IMAGE --store"] {
        ensure(trial.run(line).is_err() && image()? == before, || {
            format!("{line} accepts format 4")
        })?;
    }
    Ok(())
}

fn has_keys(trial: &Trial, expected: u32) -> Result<()> {
    let found = trial.run("kv get IMAGE key --prefix --count")?;
    ensure(found == expected.to_string(), || {
        format!("found {found} keys, expected {expected}")
    })
}

/// The commands of each release move a service to a host of each release.
fn service_on_both(old: &Path, new: &Path) -> Result<()> {
    let mut trial = Trial::new(old)?;
    trial.run("format IMAGE --size 4M --quorum-count 1")?;
    let image = trial.cluster.image().display();
    trial.write(
        "a.toml",
        format!("device = '{image}'\ndisk = ['none']\n[program]\nexec = ['sleep', '600']\n"),
    )?;
    let mut hosts = Vec::new();
    for (node, program) in [("old", old), ("new", new)] {
        program.clone_into(&mut trial.program);
        let host = trial.voter(&format!("run a.toml --node {node} --events /dev/stdout"))?;
        hosts.push(trial.wait(host, Kind::Connected)?.node);
    }
    for (program, node) in [(old, "new"), (old, "old"), (new, "new"), (new, "old")] {
        program.clone_into(&mut trial.program);
        trial.run(&format!("move a.toml {node}"))?;
        let status = trial.run("status a.toml")?;
        let has_other_file = (status.lines().filter(|line| !line.starts_with("Not checked")))
            .any(|line| line.contains("differ") || line.contains("another service file"));
        ensure(
            status.contains(&format!("on {node} for")) && !has_other_file,
            || format!("expected the service on {node}, and equal files:\n{status}"),
        )?;
    }
    trial.leave(&hosts)
}

fn first_layout(old: &Path, new: &Path) -> Result<()> {
    let mut trial = Trial::new(old)?;
    trial.run("format IMAGE --size 4M --quorum-count 2")?;
    let (voters, before) = trial.elect(2)?;
    new.clone_into(&mut trial.program);
    ensure(trial.run("upgrade IMAGE").is_err(), || {
        "a mounted volume was converted".to_owned()
    })?;
    trial.leave(&voters)?;
    trial.run("upgrade IMAGE")?;
    let before = before.event.term;
    let after = trial.elect(2)?.1.event.term;
    ensure(after > before, || {
        format!("term {after:?} follows term {before:?}")
    })?;
    old.clone_into(&mut trial.program);
    ensure(trial.status().is_err(), || {
        "the first release opens a converted volume".to_owned()
    })
}
