use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use super::super::fixtures::victim;
use super::*;

impl FenceMap {
    fn find(&self, victim: &LogEntry) -> Result<HostParams, String> {
        let told = self.read()?.all[0].find(victim);
        told.ok_or_else(|| line_to_add(Some(self), None, victim.addr.ip()))
    }
}

fn map(text: &str) -> (tempfile::NamedTempFile, Result<FenceMap, String>) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), text).unwrap();
    let map = FenceMap::open(file.path()).map_err(String::from);
    (file, map)
}

const MAP: &str = "# rack 7\n\
    000000000000001f\tplug=1 ip=a=b\n\n\
    10.0.0.7:7000 plug=2\n\
    10.0.0.7 plug=3\n\
    fe80::1 plug=4\n\
    param:node-9 plug=5\n";

#[test]
fn first_matching_line_wins() {
    let (file, map) = map(MAP);
    let map = map.unwrap();
    let plug = |addr: &str, param: &str| map.find(&victim(addr, param)).unwrap().line[0].1.clone();
    assert_eq!(plug("10.0.0.7:7000", ""), "1", "a rid of its own comes first");
    assert_eq!(
        map.find(&victim("10.9.9.9:1", "")).unwrap().line[1],
        ("ip".into(), "a=b".into())
    );
    fs::write(file.path(), MAP.replace("001f", "002f")).unwrap();
    assert_eq!(plug("10.0.0.7:7000", ""), "2", "the map is read anew");
    assert_eq!(plug("10.0.0.7:7001", ""), "3");
    assert_eq!(plug("[fe80::1]:9", ""), "4");
    assert_eq!(plug("10.0.0.8:9", "node-9"), "5");
    let error = map.find(&victim("10.0.0.8:9", "node-8")).unwrap_err();
    let path = file.path().to_str().unwrap();
    for word in ["add the line \"10.0.0.8 plug=NAME\"", path] {
        assert!(error.contains(word), "{error}");
    }
}

#[test]
fn wildcard_line_supplies_defaults() {
    let (_file, map) = map("* user=fence password=x lanplus=0\n10.0.0.1 ip=10.1.0.1 lanplus=1\n");
    let map = map.unwrap();
    let told = |addr: &str, param: &str| {
        let told = map.find(&victim(addr, param)).unwrap();
        let pairs = FenceAgent::parse("true").unwrap().pairs(&told).unwrap();
        pairs
            .iter()
            .map(|(key, value)| format!("{key}={value} "))
            .collect::<String>()
    };
    assert_eq!(
        told("10.0.0.1:1", ""),
        "ip=10.1.0.1 lanplus=1 user=fence password=x "
    );
    assert_eq!(told("10.0.0.2:1", "node-2"), "user=fence password=x lanplus=0 ");
}

#[test]
fn wildcard_alone_does_not_fence_unlisted_host() {
    let (file, map) = map("* ip=10.1.0.2\n10.0.0.1 ip=10.1.0.1\n");
    let map = map.unwrap();
    for param in ["", "ip=10.6.6.6"] {
        let error = map.find(&victim("10.0.0.3:1", param)).unwrap_err();
        assert!(error.contains("add the line \"10.0.0.3 "), "{error}");
    }
    assert!(
        map.find(&victim("10.0.0.3:1", "plug=3")).is_ok(),
        "it says so itself"
    );
    fs::write(file.path(), "* ip=10.1.0.2\n").unwrap();
    assert!(map.find(&victim("10.0.0.3:1", "")).is_ok(), "nobody has a line");
}

#[test]
fn rejects_insecure_map_permissions() {
    let (file, map) = map("* user=fence");
    let map = map.unwrap();
    let set_mode = |mode| fs::set_permissions(file.path(), Permissions::from_mode(mode)).unwrap();
    let victim = victim("10.0.0.1:1", "");
    for (mode, starts, fences) in [
        (0o640, false, true),
        (0o604, false, true),
        (0o620, false, false),
        (0o400, true, true),
    ] {
        set_mode(mode);
        let opened = FenceMap::open(file.path());
        assert_eq!(opened.is_ok(), starts, "{mode:o}");
        assert!(
            opened
                .err()
                .is_none_or(|error| error.to_string().contains("chmod 600"))
        );
        assert_eq!(map.find(&victim).is_ok(), fences, "{mode:o}");
    }
    if rustix::process::geteuid().is_root() {
        std::os::unix::fs::chown(file.path(), Some(4_711), None).unwrap();
        assert!(map.find(&victim).unwrap_err().contains("belongs to user 4711"));
    }
}

#[test]
fn one_host_may_have_several_addresses_and_lines() {
    let (_file, map) = map("10.0.0.1:7,fd00::1 ip=10.1.0.1\n10.0.0.1:8 ip=10.1.0.1\n\
        param:n1 ip=10.1.0.1\n10.0.0.2 ip=10.1.0.1 plug=2\n10.0.0.3 user=x\n10.0.0.4 user=x\n");
    let map = map.unwrap();
    for addr in ["10.0.0.1:7", "[fd00::1]:9"] {
        assert_eq!(map.find(&victim(addr, "")).unwrap().line[0].1, "10.1.0.1");
    }
    assert!(map.find(&victim("10.0.0.1:9", "")).is_err());
}

#[test]
fn map_errors_include_line_number() {
    for (text, why) in [
        (
            "10.0.0.1 plug=1\nhost-7 plug=2",
            "line 2: its first word names no host",
        ),
        (
            "10.0.0.1 password=a secret",
            "line 1: found a value without a key",
        ),
        (
            "10.0.0.1 plug=1\n10.0.0.1:7 password=x",
            "line 2: this line would be ignored",
        ),
        (
            "param:a plug=1\nparam:a plug=2",
            "line 2: this line would be ignored",
        ),
        ("* ip=a\n* ip=b", "line 2: ip= has two values"),
        ("10.0.0.1 plug=1 plug=2", "plug= has two values"),
        ("10.0.0.1 plug=\"db ip=a", "begins with a quote"),
        ("10.0.0.1 plug= ip=a", "has no value"),
        ("10.0.0.1 ip=a,plug=1", "spaces between pairs"),
        ("10.0.0.1 ip=a; plug=1", "spaces between pairs"),
        ("[a]\n[a]", "line 2: duplicate section"),
        ("10.0.0.1 plug=1,2\n10.0.0.2 port=2 delay=5", "line 2: the same"),
        (
            "10.0.0.1 ip=a plug=1\n10.0.0.2 plug=1\n* ipaddr=a",
            "line 2: the same",
        ),
        ("1f plug=1", "16 hexadecimal"),
        ("* action=status", "line 1: \"action=status\""),
        ("10.0.0.1 plug=1\n* ip=10.1.0.9 plug=1", "line 2: \"plug=1\""),
        (
            "10.0.0.1 ip=10.1.0.1\n\n10.0.0.2:7 password=x ip=10.1.0.1",
            "line 3: the same ip= and plug as in line 1",
        ),
        (
            "* ip=10.1.0.9\n10.0.0.1 plug=1\n10.0.0.2 plug=2\nfd00::3 plug=1",
            "line 4: the same ip= and plug as in line 2",
        ),
    ] {
        let error = map(text).1.unwrap_err();
        assert!(error.contains(why), "{error}");
    }
    assert!(
        FenceMap::open(Path::new("/nonexistent"))
            .unwrap_err()
            .to_string()
            .contains("/nonexistent")
    );
}

#[test]
fn parses_quoted_and_escaped_values() {
    for (text, value) in [
        (r#"="two # words" # the "old" one"#, "two # words"),
        (r"='a\ b'", r"a\ b"),
        ("='“a b”'", "“a b”"),
        (r#"="a\"b\\c\d""#, r#"a"b\c\d"#),
        (" = a\t#b=c", "a"),
        (r#"=#a'b"c\"#, r#"#a'b"c\"#),
        ("='a'b,", "'a'b,"),
        ("=", ""),
    ] {
        let (_file, map) = map(&format!("\u{feff}  # rack\r\n 10.0.0.1 password{text}\r\n"));
        let told = map.unwrap().find(&victim("10.0.0.1:1", "")).unwrap();
        assert_eq!(told.line, [("password".into(), value.into())], "{text}");
    }
}

#[test]
fn refuses_text_that_would_be_misread() {
    for (text, why) in [
        ("# rack\r10.0.0.1 plug=1\r", "line 1: found a carriage return"),
        (
            "10.0.0.1 password=“secret”",
            "line 1: password= begins with a typographic quote",
        ),
        ("10.0.0.1 password=secret\u{1a}", "line 1: found Ctrl-Z"),
    ] {
        let error = map(text).1.unwrap_err();
        assert!(error.contains(why) && !error.contains("secret"), "{error}");
    }
}

#[test]
fn parses_address_variants() {
    for (text, addr) in [
        ("[fd00::1]", "[fd00::1]:7"),
        ("[FD00::1]:7", "[fd00::1]:7"),
        ("[fe80::1%eth0]:7", "[fe80::1]:7"),
        ("[fd00::2], [fd00::1]", "[fd00::1]:7"),
        ("::ffff:10.0.0.1", "10.0.0.1:7"),
    ] {
        let (_file, map) = map(text);
        let map = map.unwrap();
        assert!(map.find(&victim(addr, "")).is_ok(), "{text}");
        assert!(map.find(&victim("[fd00::9]:7", "")).is_err(), "{text}");
    }
}

#[test]
fn hosts_may_differ_in_any_parameter_that_selects_a_machine() {
    for key in [
        "ipport",
        "systems-uri",
        "target",
        "uuid",
        "managed",
        "zone",
        "namespace",
        "switch",
    ] {
        let with = |second| map(&format!("10.0.0.1 ip=a {key}=1\n10.0.0.2 ip=a {key}={second}")).1;
        assert!(with(2).is_ok() && with(1).is_err(), "{key}");
    }
}

#[test]
fn node_id_line_takes_precedence_regardless_of_order() {
    let (_file, map) = map("10.0.0.1 plug=1\n000000000000001f plug=2");
    assert_eq!(
        map.unwrap().find(&victim("10.0.0.1:7", "")).unwrap().line[0].1,
        "2"
    );
}

#[test]
fn agent_fences_a_client_only_if_its_own_section_lists_it() {
    let (_file, listed) = map("* ip=10.1.0.2\n[apc]\nclient 10.0.0.7, fd00::7 plug=9\n10.0.0.8 plug=8\n");
    let listed = listed.unwrap();
    let addresses: [IpAddr; 2] = ["10.0.0.7", "fd00::7"].map(|it| it.parse().unwrap());
    assert_eq!(listed.clients().unwrap(), addresses);
    let sections = listed.read().unwrap();
    let found = |addr: &str| -> Vec<bool> {
        let mut client = victim(addr, "");
        client.ballot.term.0 = 0;
        sections.iter().map(|it| it.find(&client).is_some()).collect()
    };
    assert_eq!(found("10.0.0.7:0"), [false, true]);
    assert_eq!(found("10.0.0.8:0"), [false, false]);
    assert_eq!(
        found("10.0.0.7:7000"),
        [true, true],
        "the host may also be a voter"
    );
    for line in [
        "client",
        "client *",
        "client 10.0.0.7:1",
        "client param:x",
        "client client 10.0.0.7",
    ] {
        assert!(map(line).1.unwrap_err().contains("expected"), "{line}");
    }
}
