//! Snapshots in both directions, against etcd and its tools.

use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::process::{Output, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use ostrakon_etcd_tests::real::{Etcd, offline_tool, script};
use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::failure::Result;
use ostrakon_harness::gateways::{Gateways, Role};
use ostrakon_harness::processes::output;
use ostrakon_harness::{http, scratch};
use serde_json::{Value, json};

use crate::{binary, has};

/// Enough keys for branches, the longest keys, a value of many pages, history, deletions at the end, a lease
/// without keys, and two members of a lock whose names sort opposite to their age.
const FILL: &str = r"
    for round in 1 2 3; do { echo; seq -f $round'%0200g' 120 | sed 's/.*/put & &/'; echo; echo; } | etcdctl txn; done
    head -c 200000 /dev/zero | tr '\0' '\377' | etcdctl put long
    etcdctl put empty ''; etcdctl put town Delphi; etcdctl put town Athens
    etcdctl put back 1; etcdctl del back; etcdctl put back 2
    for last in 2 1; do etcdctl put $(printf 'k%04095d' $last) $last; done
    etcdctl lease grant 700
    for name in z a; do etcdctl put lock/$name x --lease $(etcdctl lease grant 600 | cut -d' ' -f2); done
    etcdctl del --prefix 2";

const ADD_USERS: &str = "
    etcdctl user add root:secret; etcdctl role add root; etcdctl user grant-role root root
    etcdctl role add towns; etcdctl role grant-permission towns read town
    etcdctl user add ann:word; etcdctl user grant-role ann towns; etcdctl auth enable";

fn gateway() -> Result<Option<Gateways>> {
    let has_tools = has("etcd", "--version", "etcd-server") && has("etcdctl", "version", "etcd-client");
    has_tools
        .then(|| Gateways::start(binary(), &scratch::dir(), "32M", &[Role::Both]))
        .transpose()
}

/// The response to a range of all keys, and the leases with their times.
fn content(gateways: &Gateways, server: SocketAddr) -> Result<(Value, String)> {
    let keys = script(&gateways.cluster, server, "etcdctl get '' --prefix -w json")?;
    let leases = "for id in $(etcdctl lease list | tail -n +2 | sort); do etcdctl lease timetolive $id | cut -d, -f1; done";
    Ok((keys.parse().unwrap(), script(&gateways.cluster, server, leases)?))
}

fn import(gateways: &Gateways, options: &[&str], input: &[u8]) -> Output {
    let mut command = gateways.cluster.tool().command(&["kv", "import"]);
    command
        .arg(gateways.cluster.image())
        .args(options)
        .current_dir(gateways.cluster.dir());
    let child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = child.unwrap();
    // A refusal closes the pipe.
    let _ = child.stdin.take().unwrap().write_all(input);
    child.wait_with_output().unwrap()
}

fn save(gateways: &Gateways, server: SocketAddr, options: &str) -> Result<Vec<u8>> {
    script(
        &gateways.cluster,
        server,
        &format!("etcdctl {options} snapshot save snap.db"),
    )?;
    Ok(fs::read(gateways.cluster.dir().join("snap.db")).unwrap())
}

fn restore(gateways: &mut Gateways) -> Result<Etcd> {
    let file = gateways.cluster.dir().join("snap.db");
    Etcd::start(&mut gateways.cluster, "restored", Some(&file))
}

#[test]
fn etcd_verifies_and_restores_gateway_snapshot() -> Result<()> {
    let Some(mut gateways) = gateway()? else {
        return Ok(());
    };
    script(&gateways.cluster, gateways.addr(0), FILL)?;
    let (keys, leases) = content(&gateways, gateways.addr(0))?;
    save(&gateways, gateways.addr(0), "")?;
    let mut status = offline_tool();
    status.args(["snapshot", "status", "snap.db", "-w", "json"]);
    let status: Value = output(status.current_dir(gateways.cluster.dir()))?
        .parse()
        .unwrap();
    let revision = &keys["header"]["revision"];
    assert_eq!(&status["revision"], revision);

    let etcd = restore(&mut gateways)?;
    let (restored, restored_leases) = content(&gateways, etcd.addr)?;
    assert_eq!(
        (&restored["count"], &restored["header"]["revision"]),
        (&248.into(), revision)
    );
    assert!(restored["kvs"] == keys["kvs"]);
    assert_eq!((restored_leases.lines().count(), &restored_leases), (3, &leases));
    let run = |line: &str| script(&gateways.cluster, etcd.addr, line);
    assert!(run("etcdctl get town --rev 2 2>&1 || true")?.contains("compacted"));
    // The compaction deletes nearly all pages of the snapshot.
    let next = revision.as_u64().unwrap() + 2;
    let shrink = format!(
        "etcdctl del --from-key ''; etcdctl put k v; etcdctl compact {next} --physical; etcdctl defrag"
    );
    assert!(run(&format!("{shrink}; etcdctl get '' --prefix"))?.ends_with("\nk\nv"));
    Ok(())
}

#[test]
fn import_keeps_lock_order_with_many_leases() -> Result<()> {
    const LEASES: usize = 80;
    let (Some(old), Some(new)) = (gateway()?, gateway()?) else {
        return Ok(());
    };
    for id in (1..=LEASES).rev() {
        // Short requests overtake a long one.
        let key = BASE64_STANDARD.encode(format!("lock/{id:02}"));
        let value = "dnZ2".repeat(if id % 7 == 0 { 20_000 } else { 0 });
        for (path, body) in [
            ("/v3/lease/grant", json!({ "ID": id, "TTL": 3600 })),
            ("/v3/kv/put", json!({ "key": key, "value": value, "lease": id })),
        ] {
            assert_eq!(
                http::post(old.addr(0), path, &body.to_string(), TEST_TIMEOUT)
                    .unwrap()
                    .0,
                200
            );
        }
    }
    assert!(import(&new, &[], &save(&old, old.addr(0), "")?).status.success());
    let keys: Value = script(
        &new.cluster,
        new.addr(0),
        "etcdctl get lock/ --prefix --keys-only -w json",
    )?
    .parse()
    .unwrap();
    let created: Vec<Option<u64>> = (0..LEASES)
        .map(|index| keys["kvs"][index]["create_revision"].as_u64())
        .collect();
    assert!(
        keys["count"] == LEASES && created.is_sorted_by(|later, earlier| later > earlier),
        "{created:?}"
    );
    Ok(())
}

#[test]
fn empty_snapshot_restores_to_empty_etcd() -> Result<()> {
    let Some(mut gateways) = gateway()? else {
        return Ok(());
    };
    let snapshot = save(&gateways, gateways.addr(0), "")?;
    let etcd = restore(&mut gateways)?;
    assert_eq!(content(&gateways, etcd.addr)?.0["header"]["revision"], 1);
    assert!(
        import(&gateways, &[], &snapshot)
            .stdout
            .starts_with(b"keys imported: 0;")
    );
    Ok(())
}

#[test]
fn snapshot_with_gigabytes_appended_is_refused_by_its_length() -> Result<()> {
    let Some(gateways) = gateway()? else {
        return Ok(());
    };
    let length = save(&gateways, gateways.addr(0), "")?.len() as u64;
    let file = fs::File::options()
        .write(true)
        .open(gateways.cluster.dir().join("snap.db"));
    file.unwrap().set_len(length + (3 << 30)).unwrap();

    let refused = import(&gateways, &["snap.db"], b"");

    let printed = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(1), "{printed}");
    assert!(printed.contains("has data after its end"), "{printed}");
    Ok(())
}

#[test]
fn etcd_snapshot_import_is_all_or_nothing() -> Result<()> {
    let Some(mut gateways) = gateway()? else {
        return Ok(());
    };
    let etcd = Etcd::start(&mut gateways.cluster, "etcd", None)?;
    let too_long = "key=$(seq -f %05000g 1); etcdctl put $key v; etcdctl del $key";
    script(&gateways.cluster, etcd.addr, &format!("{too_long}; {FILL}"))?;
    let (keys, leases) = content(&gateways, etcd.addr)?;
    let snapshot = save(&gateways, etcd.addr, "")?;

    let length = snapshot.len();
    let untouched = content(&gateways, gateways.addr(0))?;
    let flipped = |at: usize| [&snapshot[..at], &[!snapshot[at]], &snapshot[at + 1..]].concat();
    let cut = |bytes: usize| (snapshot[..bytes].to_vec(), "truncated");
    let cuts = [30, 4100, length / 2, length - 4096, length - 32, length - 1].map(cut);
    let flips = [40, 4140, length / 2, length - 1].map(|at| (flipped(at), "corrupt"));
    for (bytes, word) in cuts.into_iter().chain(flips) {
        fs::write(gateways.cluster.dir().join("bad.db"), &bytes).unwrap();
        for refused in [
            import(&gateways, &["bad.db"], b""),
            import(&gateways, &[], &bytes),
        ] {
            let printed = String::from_utf8_lossy(&refused.stderr);
            assert!(
                refused.status.code() == Some(1) && printed.contains(word),
                "{word}: {printed}"
            );
        }
    }
    assert_eq!(content(&gateways, gateways.addr(0))?, untouched);

    let imported = import(&gateways, &["snap.db"], b"");
    assert!(
        imported.stdout.starts_with(b"keys imported: 248;"),
        "{imported:?}"
    );

    // Nothing shows that the lease without a key is the snapshot's.
    let repeat = || {
        import(
            &gateways,
            &["--force", "--skip-hash-check"],
            &snapshot[..length - 32],
        )
    };
    let refused = repeat();
    assert_eq!(refused.status.code(), Some(3), "{refused:?}");
    let idle = leases.lines().find(|line| line.contains("TTL(700s)")).unwrap();
    let revoke = format!("etcdctl lease revoke {}", idle.split(' ').nth(1).unwrap());
    script(&gateways.cluster, gateways.addr(0), &revoke)?;
    let again = repeat();
    assert!(again.status.success(), "{again:?}");
    let (copy, copied_leases) = content(&gateways, gateways.addr(0))?;
    let fields = |response: &Value, name: &str| {
        response["kvs"]
            .as_array()
            .unwrap()
            .iter()
            .map(|kv| kv[name].clone())
            .collect::<Vec<_>>()
    };
    for name in ["key", "value", "lease"] {
        assert!(fields(&copy, name) == fields(&keys, name), "{name}");
    }
    assert_eq!(copied_leases, leases);
    let queue = "etcdctl get lock/ --prefix --keys-only --sort-by CREATE";
    assert_eq!(
        script(&gateways.cluster, gateways.addr(0), queue)?,
        "lock/z\n\nlock/a"
    );
    Ok(())
}

#[test]
fn users_round_trip_through_snapshot_and_export() -> Result<()> {
    let (Some(mut first), Some(mut second)) = (gateway()?, gateway()?) else {
        return Ok(());
    };
    let check = |gateways: &Gateways, server| {
        let run = |line| script(&gateways.cluster, server, &format!("etcdctl {line} 2>&1 || true"));
        assert!(run("get town")?.contains("user name is empty"));
        assert!(run("--user ann:wrong get town")?.contains("invalid user ID or password"));
        assert!(run("--user ann:word put town Athens")?.contains("permission denied"));
        run("--user ann:word get town").map(|found| assert_eq!(found, "town\nDelphi"))
    };
    let etcd = Etcd::start(&mut first.cluster, "etcd", None)?;
    script(
        &first.cluster,
        etcd.addr,
        &format!("etcdctl put town Delphi; {ADD_USERS}"),
    )?;
    let imported = import(&first, &[], &save(&first, etcd.addr, "--user root:secret")?);
    assert!(imported.status.success(), "{imported:?}");
    check(&first, first.addr(0))?;
    assert!(save(&first, first.addr(0), "--user ann:word").is_err());

    let export = output(
        first
            .cluster
            .tool()
            .command(&["kv", "export"])
            .arg(first.cluster.image()),
    )?;
    script(&second.cluster, second.addr(0), "etcdctl user add other:word")?;
    assert_eq!(import(&second, &[], export.as_bytes()).status.code(), Some(3));
    assert!(import(&second, &["--force"], export.as_bytes()).status.success());
    check(&second, second.addr(0))?;
    let open = export.replace("\"authentication\":true", "\"authentication\":false");
    let refused = import(&second, &["--force", "--edited"], open.as_bytes());
    assert_eq!(refused.status.code(), Some(3), "{refused:?}");

    save(&second, second.addr(0), "--user root:secret")?;
    let etcd = restore(&mut second)?;
    check(&second, etcd.addr)
}
