//! No message repeats a secret of the fence map, the command line or a configuration.

use ostrakon_harness::fixture::Fixture;

use crate::agents::{second_after_crash, write_map};
use crate::configuration::{service_file, write};

const SECRET: &str = "Hunter2x";

#[track_caller]
fn expect_discreet_refusal(fixture: &Fixture, arguments: &[&str], expected: &str) {
    let output = fixture.run(arguments);
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!output.status.success(), "{printed}");
    assert!(
        printed.contains(expected) && !printed.contains(SECRET),
        "{printed}"
    );
}

#[test]
fn output_of_a_failed_fence_program_is_redacted() {
    for (kind, body) in [
        ("script", r#"echo "tool -P $OSTRAKON_MAP_PASSWORD failed" >&2"#),
        ("agent", r"sed -n 's/^Password=\(.*\)/tool -P \1 failed/p' >&2"),
    ] {
        let fixture = Fixture::formatted("1");
        let map = write_map(&fixture, &format!("* Password={SECRET}"));
        let program = write(&fixture, "fence", &format!("{body}; exit 1"));
        let fence = format!("{kind}:sh {program}");

        let (mut second, _) = second_after_crash(
            &fixture,
            &["--fence", &fence, "--fence-map", map.to_str().unwrap()],
        );
        let report = second.wait("fence_report").to_string();
        assert!(report.contains("tool -P ... failed"), "{report}");
        second.wait("fence_failed");
        assert!(
            second
                .events_so_far()
                .iter()
                .all(|event| !event.to_string().contains(SECRET))
        );
    }
}

#[test]
fn secret_on_the_command_line_is_refused_in_any_spelling() {
    let fixture = Fixture::formatted("1");
    for start in [
        "agent:true,password=",
        "agent:true,PASSWORD=",
        "agent:true,ip=a,Passwd=",
        "agent:true,api_key=",
        "agent:true,API-Key=",
        "agent:true,hexadecimal_kg=",
        "agent:true,access_key=",
        "agent:true --password=",
        "script:true --password ",
        "script:env BMC_PASS=",
    ] {
        let fence = format!("--fence={start}{SECRET}");
        expect_discreet_refusal(
            &fixture,
            &["check", "IMAGE", "--server-addr=127.0.0.1:1", &fence],
            "--fence-map",
        );
    }
}

#[test]
fn refusal_of_a_malformed_setting_omits_its_secret() {
    let fixture = Fixture::formatted("1");
    let pair = format!("password={SECRET}");
    for option in [
        &["--fence-param", &pair][..],
        &["--environment", SECRET],
        &[&pair],
    ] {
        let line = [&["run", "IMAGE", "--fence=script:true"], option, &["--", "true"]].concat();
        expect_discreet_refusal(&fixture, &line, "...");
    }

    for environment in [format!("'PW=a {SECRET}'"), format!("{{ 'P W' = '{SECRET}' }}")] {
        let file = service_file(
            &fixture,
            &format!("[program]\nexec = ['true']\nenvironment = {environment}"),
            "",
        );
        expect_discreet_refusal(&fixture, &["check", &file], "a.toml:7: ");
    }

    let map = write_map(&fixture, &format!("* username=a password=\n{SECRET}"));
    let line = [
        "check",
        "IMAGE",
        "--server-addr=127.0.0.1:1",
        "--fence=script:true",
        "--fence-map",
        map.to_str().unwrap(),
    ];
    expect_discreet_refusal(&fixture, &line, "line 2: ");
}
