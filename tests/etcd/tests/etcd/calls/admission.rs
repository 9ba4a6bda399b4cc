//! Who is served while authentication is off, and what keeps web pages and idle clients from doing harm.

use std::io::Read;
use std::net::TcpStream;

use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::skipped;
use ostrakon_harness::wait::find;
use rustix::process::{Signal, Uid};
use serde_json::json;

use super::client::{Client, encoded};
use super::gateway::{Gateway, TEST_TIMEOUT, store};
use super::options::exchange;
use super::revocation::assert_cancelled;
use super::users::{QUICK_HASHES, enable, key, refusal};

/// A user without an account.
const STRANGER: u32 = 54_321;
const ADVICE: &str = "--allow-local-users 54321";

/// Each JSON call, except those of `auth/user` and `auth/role`.
const CALLS: &str = "kv/range kv/put kv/txn kv/deleterange kv/compaction lease/grant lease/revoke \
    lease/keepalive lease/timetolive lease/leases lock/lock lock/unlock election/campaign election/proclaim \
    election/leader election/observe election/resign cluster/member/list cluster/member/remove \
    maintenance/transfer-leadership maintenance/status maintenance/alarm maintenance/snapshot \
    maintenance/defragment maintenance/hash maintenance/hashkv auth/enable auth/disable auth/status \
    auth/authenticate watch";
const USER_CALLS: &str = "add get list delete changepw grant revoke";
const ROLE_CALLS: &str = "add get list delete grant revoke";

fn is_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skipped::note("clients of another user", "it needs root");
    }
    is_root
}

/// A socket belongs to the user of the thread that creates it.
fn connect_as(uid: u32, addr: &str) -> TcpStream {
    let connect = || {
        rustix::thread::set_thread_uid(Uid::from_raw(uid)).unwrap();
        TcpStream::connect(addr).unwrap()
    };
    std::thread::scope(|scope| scope.spawn(connect).join().unwrap())
}

async fn client_of(uid: u32, gateway: &Gateway) -> Client {
    let socket = connect_as(uid, &gateway.addr);
    socket.set_nonblocking(true).unwrap();
    Client::over(socket.try_into().unwrap()).await
}

#[tokio::test]
#[ignore = "needs root"]
async fn another_local_user_gets_only_the_probes() {
    if !is_root() {
        return;
    }
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    gateway.client().await.put("a", "secret").await;
    let stranger = client_of(STRANGER, &gateway).await;

    let name = encoded("a");
    let request = json!({
        "key": name, "name": name, "ID": 1, "leader": { "key": name }, "perm": {}, "create_request": key("a"),
    });
    let calls = CALLS.split_whitespace().map(str::to_owned);
    let user_calls = USER_CALLS.split(' ').map(|call| format!("auth/user/{call}"));
    let role_calls = ROLE_CALLS.split(' ').map(|call| format!("auth/role/{call}"));
    for path in calls.chain(user_calls).chain(role_calls) {
        let (status, response) = stranger.try_call(&path, &request).await;
        assert_eq!(
            (status, &response["code"]),
            (403, &json!(7)),
            "{path}: {response}"
        );
        assert!(
            response["message"].as_str().unwrap().ends_with(ADVICE),
            "{response}"
        );
    }
    gateway.wait_for_log(ADVICE);

    for path in ["health", "readyz", "livez", "version", "metrics"] {
        assert_eq!(stranger.get(path).await.0, 200, "{path}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn status_names_a_user_who_keeps_being_refused_until_authentication_is_on() {
    if !is_root() {
        return;
    }
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    let is_named = || {
        let output = fixture.command(&["status", "IMAGE"]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains("Add 54321 to allow-local-users")
    };

    let began = std::time::Instant::now();
    while !is_named() {
        assert!(began.elapsed() < TEST_TIMEOUT);
        let stranger = client_of(STRANGER, &gateway).await;
        assert_eq!(stranger.try_call("kv/put", key("a")).await.0, 403);
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }

    enable(&gateway.client().await).await;
    find("the finding to clear", || (!is_named()).then_some(()));
}

#[tokio::test]
#[ignore = "needs root"]
async fn options_admit_more_local_users() {
    if !is_root() {
        return;
    }
    let fixture = store("8M");
    let _voter = fixture.voter(&[]);
    let daemon: u32 = ostrakon_harness::processes::run("id", &["-u", "daemon"])
        .unwrap()
        .parse()
        .unwrap();

    for (option, expected) in [
        ("--allow-local-users=daemon", [200, 403]),
        ("--allow-local-users=root,54321", [403, 200]),
        ("--allow-any-client", [200, 200]),
        // It speaks only for the URLs that need it.
        ("--allow-plain-http", [403, 403]),
    ] {
        let gateway = Gateway::standalone(&fixture, &[option]);
        for (uid, status) in [daemon, STRANGER].into_iter().zip(expected) {
            let client = client_of(uid, &gateway).await;
            assert_eq!(
                client.try_call("kv/put", key("a")).await.0,
                status,
                "{option} {uid}"
            );
        }
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn open_connection_loses_its_access_when_authentication_is_turned_off() {
    if !is_root() {
        return;
    }
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    let other = Gateway::standalone(&fixture, &[]);
    let own = gateway.client().await;
    let stranger = client_of(STRANGER, &other).await;
    assert!(
        refusal(&stranger, "kv/range", &key("app/a"))
            .await
            .ends_with(ADVICE)
    );

    enable(&own).await;
    let app = stranger.log_in("app", "word").await;
    app.put("app/a", "").await;
    let mut watch = app.watch(key("app/a")).await;

    fixture.expect(0, &["kv", "disable-auth", "IMAGE"]);
    own.put("app/a", "secret").await;

    assert_cancelled(&mut watch, ADVICE).await;
    assert!(refusal(&app, "kv/range", &key("app/a")).await.ends_with(ADVICE));
}

fn check(fixture: &Fixture, gateway: &Gateway, more: &[&str]) -> String {
    let url = format!("--listen-client-urls=http://{}", gateway.addr);
    let output = fixture
        .command(&[&["check", "IMAGE", &url], more].concat())
        .output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

#[tokio::test]
#[ignore = "needs root"]
async fn check_names_a_connected_user_whom_a_restart_would_refuse() {
    if !is_root() {
        return;
    }
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES, "--allow-any-client"]);
    let stranger = client_of(STRANGER, &gateway).await;
    stranger.put("a", "").await;

    for (options, words, is_expected) in [
        (&[][..], "refuses the user 54321", true),
        (&["--allow-local-users=54321"], "54321", false),
        (&["--allow-any-client"], "lets anyone", true),
        (&["--allow-local-users=no-such-account"], "no such user", true),
    ] {
        let report = check(&fixture, &gateway, options);
        assert_eq!(report.contains(words), is_expected, "{options:?}: {report}");
    }

    find("the status to mention the open gateway", || {
        let (status, _) = fixture.expect(0, &["status", "IMAGE"]);
        status.contains("gives them all keys").then_some(())
    });

    enable(&stranger).await;
    let report = check(&fixture, &gateway, &["--json"]);
    assert!(
        report.contains("gateway is installed") && !report.contains("54321"),
        "{report}"
    );
}

#[tokio::test]
async fn status_reports_a_gateway_that_admits_fewer_users_until_authentication_is_on() {
    let fixture = store("8M");
    let first = Gateway::with_voter(&fixture, &[QUICK_HASHES, "--allow-local-users=daemon"]);
    let _second = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    let await_status = |has_gap: bool| {
        find("the comparison in the status", || {
            let output = fixture.command(&["status", "IMAGE"]).output().unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            (output.status.success() && text.contains("allow-local-users lacks") == has_gap).then_some(())
        });
    };

    await_status(true);
    enable(&first.client().await).await;
    await_status(false);
}

#[tokio::test]
async fn web_page_cannot_call_the_api() {
    let fixture = store("8M");
    let options = [
        "--cors=https://own.example",
        "--advertise-client-urls=http://db.example:1",
    ];
    let gateway = Gateway::with_voter(&fixture, &options);

    let json = "POST /v3/maintenance/status";
    let grpc = "POST /etcdserverpb.KV/DeleteRange";
    let grpc_type = "Content-Type: application/grpc";
    for (request, lines, expected) in [
        (json, "Origin: https://page.example", "--cors"),
        (json, "Origin: null", "--cors"),
        (
            json,
            "Host: page.example:2379\r\nOrigin: http://page.example:2379",
            "--cors",
        ),
        (json, "Host: localhost.localdomain", "dbSize"),
        (
            grpc,
            &format!("{grpc_type}\r\nOrigin: https://page.example"),
            "grpc-status: 7",
        ),
        (json, "Origin: https://own.example", "dbSize"),
        (json, "Host: LocalHost:2379", "dbSize"),
        (json, "Host: [::1]:2379", "dbSize"),
        (json, "Host: db.example", "dbSize"),
        ("GET /version", "Host: balancer.example", "etcdserver"),
    ] {
        let socket = TcpStream::connect(&gateway.addr).unwrap();
        let response = exchange(socket, request, &format!("{lines}\r\n"));
        assert!(response.contains(expected), "{request} {lines}: {response}");
    }
    gateway.wait_for_log("origin \"https://page.example\"");
}

#[tokio::test]
async fn idle_clients_leave_descriptors_for_the_next_leader() {
    const FILES: u64 = 300;

    let fixture = store("8M");
    let mut leader = fixture.voter(&[]);
    let addr = free_addr();
    let inner = fixture.command(&["etcd", "IMAGE", &format!("--listen-client-urls=http://{addr}")]);
    let limit = format!("--nofile={FILES}:{FILES}");
    let mut command = within(&["prlimit", &limit], &inner);
    command.stderr(std::process::Stdio::null());
    let _gateway = Node::start(command);
    find("the gateway listens", || TcpStream::connect(&addr).ok());
    let client = Client::connect(&addr).await;
    client.put("a", "").await;

    let idle: Vec<TcpStream> = (0..FILES).map(|_| TcpStream::connect(&addr).unwrap()).collect();
    let mut last = idle.last().unwrap();
    last.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    assert_eq!(
        last.read(&mut [0]).unwrap(),
        0,
        "a connection above the limit is closed"
    );
    assert!(client.metric("process_open_fds").await < FILES - 100);

    let _successor = fixture.voter(&[]);
    leader.signal(Signal::KILL);
    leader.wait_exit();
    client.put("a", "").await;
}
