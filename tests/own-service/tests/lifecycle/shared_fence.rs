//! Several clients on one host.

use super::*;

/// Powers off by killing the processes in the file `pids`. Its last line marks it as a ClusterLabs agent.
const AGENT: &str = r#"#!/bin/sh
case $(grep ^action=) in
action=metadata) echo '<resource-agent><parameter name="plug"/><action name="off"/></resource-agent>' ;;
action=off) echo off >>cuts; kill -9 $(cat pids); : >pids ;;
esac
exit 0
from fencing import *
"#;

#[test]
fn one_power_cut_fences_all_clients_of_that_boot() {
    let fixture = Fixture::formatted("1");
    let map = write_file(&fixture, "map", "client 127.0.0.2 plug=2\n127.0.0.1 plug=1\n");
    let agent = format!("agent:{}", write_file(&fixture, "fence_test", AGENT));
    let options = [&QUICK[..], &["--fence", &agent, "--fence-map", &map]].concat();
    let [mut leader, _standby] = [(); 2].map(|()| voter(&fixture, FENCED, &options));

    // The voters do not see the lock files of another host.
    let elsewhere = fixture.image().with_file_name("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    let build = [FENCED[0], ("OSTRAKON_RUNTIME_DIR", elsewhere.to_str().unwrap())];
    let mut clients = [(); 3].map(|()| client(&fixture, &build));
    for (lock, client) in ["0", "1", "2"].into_iter().zip(&mut clients) {
        assert_eq!(client.call(lock), "granted");
    }
    let pids = clients.each_ref().map(|client| client.pid().to_string());
    write_file(&fixture, "pids", &pids.join(" "));

    clients[0].freeze();
    for _ in &clients {
        leader.wait("client_fenced");
    }
    let cuts = fs::read_to_string(fixture.image().with_file_name("cuts")).unwrap();
    assert_eq!(cuts, "off\n");
}
