//! Refusals of a service's configuration on a real host.

use super::*;

#[test]
#[ignore = "needs root"]
fn config_errors_include_file_line_and_remedy() {
    let Some(site) = site("", PROGRAM) else { return };
    let plan = site.admin(0, "check", &[]).unwrap();
    assert!(plan.contains("3. add and announce 10.77.0.100/24@eth0"), "{plan}");
    for (more, code, words) in [
        (
            &["--fence", "lease"][..],
            2,
            "test.toml:5: --filesystem with --fence lease and no --watchdog",
        ),
        (
            &[
                "--fence=lease",
                "--fence=agent:true",
                "--watchdog=/dev/null",
                "--lease-ms=900",
            ],
            2,
            "could hold the floating IP at once",
        ),
        (&["--unit", "x"], 2, "exactly one of"),
        (
            &["--address", "10.77.0.1/24@eth0"],
            1,
            "this host already has this address permanently",
        ),
        (
            &["--address", "10.77.0.9/24@eth7"],
            1,
            "no network interface eth7",
        ),
        (&["--user", "nobody-at-all"], 1, "no such user"),
        (&["--group", "none-at-all"], 1, "no such group"),
        (&["--environment", "OSTRAKON_TERM=9"], 2, "expected another name"),
    ] {
        let (found, why) = refusal(&site, "check", more);
        assert!(
            found == Some(code) && why.contains(words),
            "{more:?}: {found:?} {why}"
        );
    }
    let inner = site.command(0, "run", &[]);
    let mut mounted = Command::new("unshare");
    mounted.args([
        "--mount",
        "sh",
        "-c",
        "mount $0 /mnt && exec \"$@\"",
        &site.disks[0].path,
    ]);
    let why = mounted
        .arg(inner.get_program())
        .args(inner.get_args())
        .output()
        .unwrap()
        .stderr;
    let why = String::from_utf8_lossy(&why);
    assert!(
        why.contains("test.toml:5: ") && why.contains("/etc/fstab"),
        "{why}"
    );
    fs::remove_file(site.dir().join(NODES[0]).join("DATA")).unwrap();
    let (code, why) = refusal(&site, "run", &[]);
    assert!(
        code == Some(1) && why.contains("test.toml:5: ") && why.contains("no such block device"),
        "{why}"
    );
}
