//! The units' sandbox under a real systemd. `check` must fail exactly if the packaged unit, with a drop-in, does not start.

use std::process::Output;

use ostrakon_harness::cargo::{binary_under_test, workspace};

use crate::systemd_unit::{Systemd, booted};

/// Installs the program `$0` and the unit `$1`. The directories of this machine stay untouched.
const INSTALL: &str = r#"
for directory in /var/lib /var/log /srv; do mount -t tmpfs -o mode=755 none $directory; done
touch /srv/program && mount --bind "$0" /srv/program
sed 's#/usr/bin/ostrakon#/srv/program#; s/^Restart=.*//' "$1" >/run/units/ostrakon@.service
mkdir -p /run/units/ostrakon@.service.d /etc/ostrakon /srv/data /srv/private
mkdir -p /etc/systemd/system/multi-user.target.wants
ln -sf /run/units/ostrakon@.service /etc/systemd/system/multi-user.target.wants/ostrakon@a.service
/srv/program format /srv/data/v.img --size 8M --quorum-count 1 --store --no-fence
chown nobody:daemon /srv/private && chmod 770 /srv/private
printf 'device = "/srv/data/v.img"\n' >/etc/ostrakon/a.toml
"#;

/// Gives the unit the drop-in `$0` and the metrics file `$1`, and runs `check`.
const CHECK: &str = r#"
systemctl stop ostrakon@a
rm -rf /run/ostrakon /var/lib/* /var/log/*
printf '[Unit]\nStartLimitIntervalSec=0\n[Service]\n%s\n' "$0" >/run/units/ostrakon@.service.d/test.conf
printf 'seat = 1\nserver-addr = "127.0.0.1:340"\nmetrics-file = "%s"\n' "$1" >/etc/ostrakon/a.host.toml
systemctl daemon-reload
/srv/program check a 2>&1
"#;

fn run(systemd: &Systemd, script: &str, arguments: [&str; 2]) -> Output {
    let mut shell = systemd.inside().unwrap();
    shell
        .args(["sh", "-ec", script])
        .args(arguments)
        .output()
        .unwrap()
}

#[test]
#[ignore = "needs root"]
fn check_predicts_whether_a_unit_with_a_drop_in_starts() {
    let Some((_rig, systemd)) = booted() else { return };
    let unit = workspace().join("platform-linux/packaging/ostrakon@.service");
    let installed = run(
        &systemd,
        INSTALL,
        [binary_under_test(), &unit].map(|path| path.to_str().unwrap()),
    );
    assert!(installed.status.success(), "{installed:?}");
    let strict = |more: &str| format!("ProtectSystem=strict\nReadWritePaths=/srv/data\n{more}");
    for (drop_in, directory, starts, words) in [
        (
            strict("RuntimeDirectory=ostrakon\nStateDirectory=ostrakon"),
            "/var/lib/ostrakon",
            true,
            "blocks none",
        ),
        (
            strict("RuntimeDirectory=ostrakon\nLogsDirectory=a"),
            "/var/log/a",
            true,
            "the state directory",
        ),
        (
            strict("StateDirectory=ostrakon\nProtectKernelTunables=no\nProtectControlGroups=no"),
            "/srv/data",
            false,
            "the lock directory",
        ),
        (
            "ReadOnlyPaths=/run".into(),
            "/srv/data",
            false,
            "the lock directory",
        ),
        (
            strict("ReadWritePaths=/run /srv/none"),
            "/srv/data",
            false,
            "/srv/none",
        ),
        (
            "ReadWritePaths=/srv\nReadOnlyPaths=/srv/data".into(),
            "/srv",
            false,
            "read-only",
        ),
        (
            "TemporaryFileSystem=/srv/data".into(),
            "/srv",
            false,
            "TemporaryFileSystem=",
        ),
        (
            "TemporaryFileSystem=/run/ostrakon".into(),
            "/srv",
            true,
            "blocks none",
        ),
        (
            "TemporaryFileSystem=/srv/data\nReadWritePaths=/srv/data/v.img".into(),
            "/srv",
            false,
            "TemporaryFileSystem=",
        ),
        (
            "CapabilityBoundingSet=".into(),
            "/srv",
            false,
            "CAP_NET_BIND_SERVICE",
        ),
        (String::new(), "/srv/private", false, "no permission"),
        (
            "SupplementaryGroups=daemon".into(),
            "/srv/private",
            true,
            "blocks none",
        ),
        ("Group=daemon".into(), "/srv/private", true, "blocks none"),
        (
            "SupplementaryGroups=no-such-group".into(),
            "/srv",
            false,
            "no such group",
        ),
        (
            "BindPaths=/srv/data:/srv/private".into(),
            "/srv/private",
            true,
            "not checked",
        ),
    ] {
        let checked = run(&systemd, CHECK, [&drop_in, &format!("{directory}/a.prom")]);
        let report = String::from_utf8_lossy(&checked.stdout).into_owned();
        assert_eq!(
            systemd.succeeds("systemctl start ostrakon@a"),
            starts,
            "{drop_in}\n{report}"
        );
        assert!(
            checked.status.success() == starts && report.contains(words),
            "{drop_in}\n{checked:?}"
        );
    }
}

/// Runs the unit `$0` with a command that writes the `nowayout` of a mock watchdog, and fails to write beside it.
/// As in the kernel's sysfs, the watchdog's directory is a symbolic link.
const SET_NOWAYOUT: &str = r#"
mount -t tmpfs none /sys/class && mkdir /sys/class/watchdog /sys/class/device
ln -s ../device /sys/class/watchdog/watchdog0
sed '/^\(Exec\|Restart\|Type\|Condition\|Assert\)/d' "$0" >/run/units/keeper@.service
mkdir -p /run/units/keeper@.service.d
cat >/run/units/keeper@.service.d/test.conf <<END
[Service]
Type=oneshot
ExecStart=/bin/sh -c 'echo 1 >/sys/class/watchdog/watchdog0/nowayout && ! touch /sys/class/other'
END
systemctl daemon-reload
systemctl start keeper@a
cat /sys/class/device/nowayout
umount /sys/class
"#;

#[test]
#[ignore = "needs root"]
fn units_let_the_keeper_set_nowayout() {
    let Some((_rig, systemd)) = booted() else { return };
    for name in ["ostrakon@.service", "ostrakon-etcd@.service"] {
        let unit = workspace().join("platform-linux/packaging").join(name);
        let written = run(&systemd, SET_NOWAYOUT, [unit.to_str().unwrap(), ""]);
        assert!(
            written.status.success() && written.stdout == b"1\n",
            "{name}: {written:?}"
        );
    }
}
