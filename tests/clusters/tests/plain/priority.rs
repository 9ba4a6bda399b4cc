//! Only a voter takes real-time priority and locks its memory.

use std::fs;

use ostrakon_harness::fixture::{Fixture, Node};
use ostrakon_harness::skipped;

/// Whether any thread has real-time priority, and whether any memory is locked.
fn privileges(node: &Node) -> (bool, bool) {
    let process = format!("/proc/{}", node.pid().as_raw_pid());
    let is_realtime = fs::read_dir(format!("{process}/task")).unwrap().any(|thread| {
        let stat = fs::read_to_string(thread.unwrap().path().join("stat")).unwrap_or_default();
        // Field 40 is the real-time priority, and the name in parentheses is field 2.
        let priority = stat
            .rsplit(')')
            .next()
            .and_then(|fields| fields.split_whitespace().nth(40 - 3));
        priority.is_some_and(|priority| priority != "0")
    });

    let status = fs::read_to_string(format!("{process}/status")).unwrap();
    let locked = status
        .lines()
        .find_map(|line| line.strip_prefix("VmLck:"))
        .unwrap();
    (is_realtime, locked.trim() != "0 kB")
}

#[test]
#[ignore = "needs root"]
fn plain_client_keeps_its_priority_and_its_pageable_memory() {
    let fixture = Fixture::formatted("1");
    let mut voter = fixture.voter(&[]);
    voter.wait("serving");
    if privileges(&voter) == (false, false) {
        return skipped::note("the priority of a client", "this user may not change it");
    }

    let mut client = fixture.client(&[]);
    client.wait("connected");
    assert_eq!(privileges(&client), (false, false));
}
