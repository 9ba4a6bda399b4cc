//! `NAME.toml` for `mount` and `etcd`, and the environment that a unit or a container gives them.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::process::Command;

use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::skipped;
use ostrakon_harness::wait::until;
use rustix::process::Signal;

const NOBODY: u32 = 65_534;

pub(crate) fn write(fixture: &Fixture, name: &str, text: &str) -> String {
    let path = fixture.image().with_file_name(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path.display().to_string()
}

/// A volume with seats, and the path of its configuration with these further keys.
fn configured(keys: &str) -> (Fixture, String) {
    let fixture = Fixture::empty();
    fixture.expect(
        0,
        &"format IMAGE --size=8M --quorum-count=1 --store --no-fence"
            .split(' ')
            .collect::<Vec<_>>(),
    );
    write(
        &fixture,
        "a.host.toml",
        &format!("seat = 1\nserver-addr = '{}'", free_addr()),
    );
    let path = write(
        &fixture,
        "a.toml",
        &format!("device = {:?}\njson = true\n{keys}", fixture.image()),
    );
    (fixture, path)
}

fn listen_key() -> String {
    format!("listen-client-urls = ['http://{}']", free_addr())
}

#[track_caller]
fn expect_output(fixture: &Fixture, code: i32, arguments: &[&str], expected: &str) {
    let (out, error) = fixture.expect(code, arguments);
    assert!(out.contains(expected) || error.contains(expected), "{out}{error}");
}

fn stop(mut node: Node) {
    node.signal(Signal::TERM);
    assert!(node.wait_exit().success());
}

#[test]
fn daemon_and_commands_share_one_config_file() {
    for (daemon, unit, keys) in [
        ("mount", "ostrakon@a", String::new()),
        ("etcd", "ostrakon-etcd@a", listen_key()),
    ] {
        let (fixture, file) = configured(&keys);
        expect_output(&fixture, 0, &["check", &file], "no leader responds");
        let mut node = Node::start(fixture.command(&[daemon, "--seat", "1", &file]));
        node.wait("store_ready");
        until("a working store", || {
            fixture.run(&["status", &file]).status.success()
        });
        expect_output(&fixture, 0, &["check", &file, "--json"], unit);
        expect_output(&fixture, 2, &["standby", &file], "runs no service");
        expect_output(&fixture, 0, &["dump", &file, "seats"], "seat=2");
        let yaml = write(&fixture, "a.yml", "name: a");
        expect_output(&fixture, 4, &["dump", &yaml], "looks like a configuration file");
        stop(node);
        expect_output(&fixture, 3, &["rekey", &file], "--voters-are-stopped");
        expect_output(
            &fixture,
            0,
            &["rekey", &file, "--voters-are-stopped"],
            "key is replaced",
        );
    }
}

#[test]
fn check_reports_the_settings_that_the_unit_would_ignore() {
    let (fixture, file) = configured(&listen_key());
    for (line, code, expected) in [
        ("export ETCD_NAME=a", 0, "a.conf:1: systemd skips"),
        (
            "export ETCD_TRUSTED_CA_FILE=/ca.pem",
            2,
            "a.conf:1: systemd skips",
        ),
        ("ETCD_CLIENT_CERT_AUTH=true", 2, "would have no effect"),
        (
            &format!("OSTRAKON_ARGS={}", fixture.image().display()),
            0,
            "the unit ignores",
        ),
    ] {
        expect_output(
            &fixture,
            code,
            &["check", &write(&fixture, "a.conf", line)],
            expected,
        );
    }
    let conf = file.replace(".toml", ".conf");
    let host_file = write(&fixture, "a.host.toml", "client-cert-auth = true");
    expect_output(&fixture, 2, &["check", &conf], "the unit ignores");
    fs::remove_file(host_file).unwrap();
    expect_output(
        &fixture,
        0,
        &["check", &file],
        "a.host.toml, which does not exist",
    );
}

/// A unit gives up after the exit code 2.
#[test]
fn file_that_may_appear_later_is_no_usage_error() {
    let (fixture, file) = configured(&listen_key());
    let missing = file.replace(".toml", ".yml");
    let link = file.replace(".toml", "-link.toml");
    std::os::unix::fs::symlink(&missing, &link).unwrap();
    let invalid = write(&fixture, "invalid.yml", "[");

    for verb in ["check", "etcd"] {
        fixture.expect(1, &[verb, &file, "--config-file", &missing]);
        fixture.expect(1, &[verb, &link]);
        fixture.expect(2, &[verb, &file, "--config-file", &invalid]);
    }
}

#[test]
fn check_refuses_file_that_only_unconfined_root_can_read() {
    let (fixture, file) = configured(&listen_key());
    let yaml = write(&fixture, "etcd.yml", "name: a");
    let check: [&str; 4] = ["check", &file, "--config-file", &yaml];
    fixture.expect(0, &check);
    if !rustix::process::geteuid().is_root() || chown(&yaml, Some(NOBODY), None).is_err() {
        return skipped::note("the file permissions of the unit", "it takes root");
    }
    expect_output(&fixture, 1, &check, "without CAP_DAC_OVERRIDE");
}

#[test]
fn seat_tolerates_new_machine_id_file_but_not_changed_id() {
    let (fixture, file) = configured("");
    let on_machine = |id: &str, command: &Command| {
        // An overlay, because this machine may have no such file to mount over.
        const SCRIPT: &str = r#"mount -t overlay -o "lowerdir=${0%/*}:/etc" none /etc && exec "$@""#;
        fs::create_dir_all(fixture.image().with_file_name(format!("etc{id}"))).unwrap();
        let path = write(&fixture, &format!("etc{id}/machine-id"), &id.repeat(32));
        within(&["unshare", "--mount", "sh", "-c", SCRIPT, &path], command)
    };
    if !on_machine("", &Command::new("true"))
        .output()
        .is_ok_and(|output| output.status.success())
    {
        return skipped::note("a late machine ID", "it takes root, unshare and overlayfs");
    }
    let second_addr = format!("--server-addr={}", free_addr());
    let second_seat: [&str; 2] = ["--seat=2", &second_addr];
    let command = |id: &str, verb: &str, more: &[&str]| {
        on_machine(id, &fixture.command(&[&[verb, &file], more].concat()))
    };
    for (id, options) in [("", &[][..]), ("1", &[]), ("2", &second_seat)] {
        let mut node = Node::start(command(id, "mount", options));
        node.wait("store_ready");
        stop(node);
    }
    for (id, options) in [
        ("", &second_seat[..]),
        ("3", &second_seat),
        ("1", &second_seat[1..]),
    ] {
        assert_eq!(
            command(id, "check", options).output().unwrap().status.code(),
            Some(3),
            "{id}"
        );
    }
}

/// The path of a service's configuration with these further keys and tables.
pub(crate) fn service_file(fixture: &Fixture, shared: &str, own: &str) -> String {
    write(
        fixture,
        "a.host.toml",
        &format!("server-addr = '{}'\n{own}", free_addr()),
    );
    let keys = "fence = 'script:true'\ndisk = ['none']\njson = true";
    write(
        fixture,
        "a.toml",
        &format!("device = {:?}\n{keys}\n{shared}", fixture.image()),
    )
}
