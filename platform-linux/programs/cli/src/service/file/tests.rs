use ostrakon_sys::problem::{Culprit, Problem};

use super::*;

fn file(text: &str) -> Result<ServiceFile, String> {
    let path = PathBuf::from("pg.toml");
    Ok(ServiceFile {
        hash: None,
        settings: parse(&path, text.as_bytes())?,
        path,
    })
}

const PG: &str = r#"device = "/dev/v"
fence = ["agent:a", "lease"]
io-timeout = "2s"
json = true
[[filesystem]]
device = "/dev/d"
directory = "/srv"
options = "noatime"
[[address]]
ip = "10.0.0.9/24"
nic = "eth0"
[program]
exec = ["pg", "-D", "/srv/a b"]
[check]
exec = ["ready", "a b"]
fall = 2
"#;

#[test]
fn command_line_overrides_config_keys() {
    let arguments = |given: &[&str]| {
        let given: Vec<_> = given.iter().map(OsString::from).collect();
        file(PG).unwrap().arguments(&given).unwrap().join(OsStr::new("|"))
    };
    let parts =
        "--filesystem=/dev/d=/srv,noatime|--address=10.0.0.9/24@eth0|--check=ready 'a b'|--check-fall=2";
    let all =
        format!("/dev/v|--fence=agent:a|--fence=lease|--io-timeout-ms=2000|--json|{parts}|--|pg|-D|/srv/a b");
    assert_eq!(arguments(&[]), *all);
    let replaced = format!("/dev/v|--io-timeout-ms=2000|--json|{parts}|--fence|scsi|--|other|--json");
    assert_eq!(
        arguments(&["--fence", "scsi", "--", "other", "--json"]),
        *replaced
    );
}

#[test]
fn host_file_overrides_and_clears_keys() {
    let mut file = file("device = \"/dev/v\"\njson = true\ndisk = [\"/dev/a\"]\nnode = \"a\"").unwrap();
    file.overlay(parse(&file.path, b"json = false\ndisk = []\nnode = \"b\"").unwrap());
    assert_eq!(file.arguments(&[]).unwrap(), ["/dev/v", "--node=b"]);
}

#[test]
fn false_turns_off_a_switch_that_is_on_by_default() {
    for (value, expected) in [
        ("false", "--require-undo=false"),
        ("\"no\"", "--require-undo=false"),
        ("true", "--require-undo"),
    ] {
        let mut file = file(&format!("device = \"/dev/v\"\nrequire-undo = {value}")).unwrap();
        assert_eq!(file.arguments(&[]).unwrap(), ["/dev/v", expected]);
    }
}

#[test]
fn error_names_file_line_and_remedy() {
    for (text, error) in [
        (
            "\nfense = 1",
            "pg.toml:2: unknown key \"fense\". Did you mean fence?",
        ),
        (
            "[check]\n\nintervall = 1",
            "pg.toml:3: unknown key \"intervall\". Did you mean interval?",
        ),
        (
            "[check]\n\nnode = 1",
            "pg.toml:3: unknown key \"node\" here (top-level keys must come before all tables); expected one of: exec, interval",
        ),
        (
            "[check]\nio-timeout = 1",
            "pg.toml:2: unknown key \"io-timeout\" here (top-level keys must come before all tables)",
        ),
        ("[check]\ninterval = 5", "pg.toml:2: expected a time, such as"),
        ("[program]\nexec = \"a b\"", "pg.toml:2: expected a list"),
        (
            "\n[[address]]\nip = \"a\"",
            "pg.toml:2: [[address]] needs the key nic",
        ),
        (
            "failure-timeout = \"10M\"",
            "pg.toml:1: in \"10M\", M means months; expected m for minutes",
        ),
        (
            "failure-timeout = \"infinity\"",
            "pg.toml:1: expected a time, such as \"5s\" or \"200ms\"; found \"infinity\"",
        ),
        (
            "failure-timeout = \"2d\"",
            "pg.toml:1: found \"2d\", expected a time of at most",
        ),
        (
            "\nnode\u{a0}= \"a\"",
            "pg.toml:2: found a no-break or invisible space",
        ),
        ("# a\rnode = 'a'\r", "pg.toml:1: found a carriage return"),
        ("node = “a”", "pg.toml:1: found a typographic quote"),
        ("```toml", "pg.toml:1: found a Markdown code fence"),
        ("[filesystem]", "pg.toml:1: expected [[filesystem]]"),
        ("\n\ndevice = /dev/a", "pg.toml:3: "),
    ] {
        let found = file(text).unwrap_err();
        assert!(found.starts_with(error), "{found}");
    }
}

#[test]
fn unknown_key_gets_only_suggestions_that_the_daemon_takes() {
    let error =
        |daemon| parser::parse_for(Some(daemon), "a.toml".as_ref(), b"listen-clent-urls = 1").unwrap_err();
    assert!(error(Daemon::Etcd).ends_with("Did you mean listen-client-urls?"));
    assert_eq!(
        error(Daemon::Mount),
        "a.toml:1: unknown key \"listen-clent-urls\"; expected an option from `mount --help`, without its dashes"
    );
}

#[test]
fn option_error_points_to_config_line() {
    for (culprit, origin) in [
        (
            Some(Culprit::Value("filesystem", "/dev/d=/srv".to_owned())),
            "pg.toml:5: ",
        ),
        (Some(Culprit::option("--check-fall")), "pg.toml:16: "),
        (Some(Culprit::option("exec")), "pg.toml:13: "),
        (Some(Culprit::option("server-addr")), "pg.toml: "),
        (None, "pg.toml: "),
    ] {
        // Neither the value `pg` nor the option that the text mentions decides the line.
        let text = "pg: see --address in NAME.host.toml";
        let located = file(PG).unwrap().locate(Problem {
            culprit,
            ..text.into()
        });
        assert_eq!(located.to_string(), format!("{origin}{text}"));
    }
}

fn written(common: &[u8], own: &str) -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in [("pg.toml", common), ("pg.host.toml", own.as_bytes())] {
        // Only its owner may write to such a file, whatever the umask.
        let file = tempfile::NamedTempFile::new_in(&folder).unwrap();
        fs::write(&file, text).unwrap();
        file.persist(folder.path().join(name)).unwrap();
    }
    let path = folder.path().join("pg.toml");
    (folder, path)
}

/// Hosts of different versions compare this hash.
#[test]
fn config_hash_is_stable_across_releases_and_encodings() {
    let windows = format!("\u{feff}{}", PG.replace('\n', "\r\n"));
    let wide: Vec<_> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for text in [PG.as_bytes(), windows.as_bytes(), &wide] {
        let (_folder, path) = written(text, "node = \"a\"");
        assert_eq!(
            ServiceFile::find(path.as_os_str()).unwrap().unwrap().hash,
            Some(0x1c64_e3c1_0dc0_748c)
        );
    }
}

#[test]
fn accepts_systemd_and_fstab_syntax() {
    for (text, options) in [
        ("io-timeout = \"1min 30s\"", &["--io-timeout-ms=90000"][..]),
        ("io-timeout = \" 1.5 sec\"", &["--io-timeout-ms=1500"]),
        ("io-timeout-ms = 2_000", &["--io-timeout-ms=2000"]),
        ("json = \"yes\"", &["--json"]),
        ("json = \"off\"", &[]),
        ("node = \"no\"", &["--node=no"]),
        (
            "disk = \"PARTLABEL=no such\"",
            &[r"--disk=/dev/disk/by-partlabel/no\x20such"],
        ),
        (
            "program.environment = { A = 1, B = \"x y\" }",
            &["--environment=A=1", "--environment=B=x y"],
        ),
        (
            "program.environment = \"A=1 'B=x y'\"",
            &["--environment=A=1", "--environment=B=x y"],
        ),
        (
            "[[filesystem]]\ndevice = \"/a\"\ndirectory = \"/b\"\noptions = [\"ro\", \"sync\"]",
            &["--filesystem=/a=/b,ro,sync"],
        ),
    ] {
        let (_folder, path) = written(b"device = \"/dev/v\"", text);
        let mut file = ServiceFile::find(path.as_os_str()).unwrap().unwrap();
        assert_eq!(file.arguments(&[]).unwrap()[2..], *options, "{text}");
    }
}

#[test]
fn command_finds_device_despite_mistake_in_another_line() {
    for mistake in [
        &b"fense = 1"[..],
        b"node \"a",
        b"io-timeout = 5",
        b"on-elected = \"\xfc\"",
    ] {
        let (_folder, path) = written(&[mistake, b"\n", PG.as_bytes()].concat(), "node = \"b\"\n[oops");
        assert!(ServiceFile::find(path.as_os_str()).is_err());
        let (file, device) = ServiceFile::with_device(&path).unwrap();
        assert_eq!(device, Path::new("/dev/v"));
        assert_eq!(file.unwrap().values("node").next(), Some("b"));
    }
    // The command would reach another cluster.
    for own in [
        "device = /dev/w",
        "# a\rdevice = /dev/w",
        "d\0e\0v\0",
        "#\n\u{feff}device = '/dev/w'",
        "device = \"/dev/w\"\ndevice = \"/dev/x\"",
    ] {
        let (_folder, path) = written(PG.as_bytes(), own);
        assert!(
            ServiceFile::with_device(&path)
                .unwrap_err()
                .contains("pg.host.toml:")
        );
    }
}

#[test]
fn multi_line_string_has_no_carriage_returns() {
    let (_folder, path) = written(b"on-elected = '''\r\na\r\nb'''\r\n", "");
    let file = ServiceFile::find(path.as_os_str()).unwrap().unwrap();
    assert_eq!(file.values("on-elected").next(), Some("a\nb"));
}

#[test]
fn missing_file_error_names_the_path() {
    assert!(
        ServiceFile::find("NO.TOML".as_ref())
            .unwrap_err()
            .starts_with("NO.TOML: No such file")
    );
    assert!(ServiceFile::missing("no-such".as_ref()).unwrap().starts_with(
        "no-such: no such device, image file or configuration (/etc/ostrakon/no-such.toml or no-such.conf)"
    ));
    assert_eq!(ServiceFile::missing("/dev/no-such".as_ref()), None);
    assert!(
        file(PG)
            .unwrap()
            .locate(Problem {
                culprit: Some(Culprit::MissingHostKey),
                .."no seat".into()
            })
            .to_string()
            .ends_with("pg.host.toml, which does not exist")
    );
    let (_folder, path) = written(PG.as_bytes(), "");
    let own = path.with_extension("host.toml");
    fs::remove_file(&own).unwrap();
    std::os::unix::fs::symlink("gone", own).unwrap();
    assert!(
        ServiceFile::find(path.as_os_str())
            .unwrap_err()
            .contains("pg.host.toml: No such file")
    );
}

#[test]
fn config_keys_select_run_mount_or_etcd_daemon() {
    let shared = b"device = '/dev/v'\ncors = ['a', 'b']\nenable-grpc-gateway = false\nsnapshot-count = 1_000";
    let (_folder, path) = written(shared, "seat = 2");
    let mut found = ServiceFile::find(path.as_os_str()).unwrap().unwrap();
    assert_eq!(
        (found.daemon(), found.has_service()),
        (Some(Daemon::Etcd), Some(false))
    );
    for other in [Daemon::Mount, Daemon::Run] {
        let why = found.restrict_to(other).unwrap_err();
        assert!(
            why.contains("pg.toml:2: cors is a setting of `ostrakon etcd`"),
            "{why}"
        );
    }
    found.restrict_to(Daemon::Etcd).unwrap();
    assert_eq!(
        found.arguments(&[]).unwrap().join(OsStr::new(" ")),
        "/dev/v --cors=a,b --enable-grpc-gateway=false --snapshot-count=1000 --seat=2"
    );
    assert_eq!(file(PG).unwrap().has_service(), Some(true));
    assert_eq!(file("fence = 'lease'").unwrap().has_service(), None);
    assert!(
        file("ETCD_CERT_FILE = 'a'")
            .unwrap_err()
            .ends_with("Write it as cert-file")
    );
}

#[test]
fn tables_merge_by_name() {
    let mut file = file(
        "device = '/dev/v'
         filesystem = [{ device = 'UUID=a', directory = '/srv' }, { device = '/dev/b', directory = '/srv/log' }]
         address = [{ ip = '10.0.0.9/24', nic = 'eth0' }, { ip = 'fd00::9/64', nic = 'eth0' }]
         program.parameters = { datadir = '/srv', id = 0 }",
    )
    .unwrap();
    let own =
        "filesystem = [{ device = '/dev/c', directory = '/opt' }, { device = '/dev/a', directory = '/srv/' }]
               address = [{ ip = 'FD00:0::9/64', nic = 'bond0' }]
               program.parameters = { id = 1, zone = 'a' }";
    file.overlay(parse(&file.path, own.as_bytes()).unwrap());

    let given = [
        "--ocf-parameter=zone=b",
        "--json",
        "--filesystem",
        "/dev/d=/srv/log",
    ]
    .map(OsString::from);
    assert_eq!(
        file.arguments(&given).unwrap(),
        [
            "/dev/v",
            "--filesystem=/dev/a=/srv/",
            "--filesystem=/dev/d=/srv/log",
            "--address=10.0.0.9/24@eth0",
            "--address=FD00:0::9/64@bond0",
            "--ocf-parameter=datadir=/srv",
            "--ocf-parameter=id=1",
            "--filesystem=/dev/c=/opt",
            "--ocf-parameter=zone=b",
            "--json",
        ]
    );
}

#[test]
fn refuses_a_directory_in_which_others_can_replace_the_file() {
    use std::os::unix::fs::PermissionsExt;

    let (folder, path) = written(PG.as_bytes(), "");
    for (mode, is_refused) in [(0o755, false), (0o775, true), (0o757, true), (0o1777, false)] {
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(mode)).unwrap();
        let refusal = ServiceFile::find(path.as_os_str()).err();
        assert_eq!(
            refusal.is_some_and(|why| why.contains("change its directory")),
            is_refused,
            "{mode:o}"
        );
    }
}
