//! `NAME.toml` for `mount` and `etcd`, and the environment that a unit or a container gives them.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::process::Command;

use ostrakon_harness::bench::namespace::within;
use ostrakon_harness::bench::{Bench, Mount, free_addr};
use ostrakon_harness::skipped;
use ostrakon_harness::wait::until;
use rustix::process::Signal;

const NOBODY: u32 = 65_534;

fn write(bench: &Bench, name: &str, text: &str) -> String {
    let path = bench.image().with_file_name(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path.display().to_string()
}

/// A volume with seats, and the path of its configuration with these further keys.
fn configured(keys: &str) -> (Bench, String) {
    let bench = Bench::empty();
    bench.expect(
        0,
        &Vec::from_iter("format IMAGE --size=8M --quorum-count=1 --store --no-fence".split(' ')),
    );
    write(
        &bench,
        "a.host.toml",
        &format!("seat = 1\nserver-addr = '{}'", free_addr()),
    );
    let path: String = write(
        &bench,
        "a.toml",
        &format!("device = {:?}\njson = true\n{keys}", bench.image()),
    );
    (bench, path)
}

fn listen_key() -> String {
    format!("listen-client-urls = ['http://{}']", free_addr())
}

#[track_caller]
fn says(bench: &Bench, code: i32, arguments: &[&str], words: &str) {
    let (out, error) = bench.expect(code, arguments);
    assert!(out.contains(words) || error.contains(words), "{out}{error}");
}

fn stop(mut node: Mount) {
    node.signal(Signal::TERM);
    assert!(node.end().success());
}

#[test]
fn daemon_and_commands_share_one_config_file() {
    for (daemon, unit, keys) in [
        ("mount", "ostrakon@a", String::new()),
        ("etcd", "ostrakon-etcd@a", listen_key()),
    ] {
        let (bench, file) = configured(&keys);
        says(&bench, 0, &["check", &file], "no leader responds");
        let mut node = Mount::start(bench.command(&[daemon, "--seat", "1", &file]));
        node.wait("store_ready");
        until("a working store", || {
            bench.run(&["status", &file]).status.success()
        });
        says(&bench, 0, &["check", &file], unit);
        says(&bench, 2, &["standby", &file], "runs no service");
        says(&bench, 0, &["dump", &file, "seats"], "seat=2");
        let yaml: String = write(&bench, "a.yml", "name: a");
        says(&bench, 4, &["dump", &yaml], "looks like a configuration file");
        stop(node);
        says(&bench, 3, &["rekey", &file], "--voters-are-stopped");
        says(
            &bench,
            0,
            &["rekey", &file, "--voters-are-stopped"],
            "key is replaced",
        );
    }
}

#[test]
fn check_reports_the_settings_that_the_unit_would_ignore() {
    let (bench, file) = configured(&listen_key());
    for (line, code, words) in [
        ("export ETCD_NAME=a", 0, "a.conf:1: systemd skips"),
        (
            "export ETCD_TRUSTED_CA_FILE=/ca.pem",
            2,
            "a.conf:1: systemd skips",
        ),
        ("ETCD_CLIENT_CERT_AUTH=true", 2, "would have no effect"),
        (
            &format!("OSTRAKON_ARGS={}", bench.image().display()),
            0,
            "the unit ignores",
        ),
    ] {
        says(&bench, code, &["check", &write(&bench, "a.conf", line)], words);
    }
    let conf: String = file.replace(".toml", ".conf");
    let host_file: String = write(&bench, "a.host.toml", "client-cert-auth = true");
    says(&bench, 2, &["check", &conf], "the unit ignores");
    fs::remove_file(host_file).unwrap();
    says(&bench, 0, &["check", &file], "a.host.toml, which does not exist");
}

#[test]
fn check_refuses_file_that_only_unconfined_root_can_read() {
    let (bench, file) = configured(&listen_key());
    let yaml: String = write(&bench, "etcd.yml", "name: a");
    let check: [&str; 4] = ["check", &file, "--config-file", &yaml];
    bench.expect(0, &check);
    if !rustix::process::geteuid().is_root() || chown(&yaml, Some(NOBODY), None).is_err() {
        return skipped::note("the file permissions of the unit", "it takes root");
    }
    says(&bench, 1, &check, "without CAP_DAC_OVERRIDE");
}

#[test]
fn seat_survives_creation_of_machine_id_but_no_change_of_it() {
    let (bench, file) = configured("");
    let on_machine = |id: &str, command: &Command| {
        // An overlay, because this machine may have no such file to mount over.
        const SCRIPT: &str = r#"mount -t overlay -o "lowerdir=${0%/*}:/etc" none /etc && exec "$@""#;
        fs::create_dir_all(bench.image().with_file_name(format!("etc{id}"))).unwrap();
        let path: String = write(&bench, &format!("etc{id}/machine-id"), &id.repeat(32));
        within(&["unshare", "--mount", "sh", "-c", SCRIPT, &path], command)
    };
    if !on_machine("", &Command::new("true"))
        .output()
        .is_ok_and(|output| output.status.success())
    {
        return skipped::note("a late machine ID", "it takes root, unshare and overlayfs");
    }
    let second_addr: String = format!("--server-addr={}", free_addr());
    let second_seat: [&str; 2] = ["--seat=2", &second_addr];
    let command = |id: &str, verb: &str, more: &[&str]| {
        on_machine(id, &bench.command(&[&[verb, &file], more].concat()))
    };
    for (id, options) in [("", &[][..]), ("1", &[]), ("2", &second_seat)] {
        let mut node = Mount::start(command(id, "mount", options));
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
