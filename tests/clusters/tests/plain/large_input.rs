//! Configurations and fence maps near their limits.

use std::fmt::Write;

use ostrakon_harness::fixture::Fixture;

use crate::agents::write_map;
use crate::configuration::service_file;

#[test]
fn check_refuses_what_the_kernel_would_not_pass_to_the_program() {
    let fixture = Fixture::formatted("1");
    let value = "x".repeat(70_000);
    for program in [
        format!("exec = ['true']\nenvironment = {{ A = '{value}', B = '{value}' }}"),
        format!("ocf = 'test:agent'\nparameters = {{ a = '{value}', b = '{value}' }}"),
        format!("exec = ['true', '{value}{value}']"),
    ] {
        let file = service_file(&fixture, &format!("[program]\n{program}"), "");
        let (_, error) = fixture.expect(2, &["check", &file]);
        assert!(error.contains("expected at most 122880"), "{error}");
    }

    let fits = format!(
        "[program]\nexec = ['true']\non-exit = 'leave'\nenvironment.A = '{}'",
        "x".repeat(122_000)
    );
    fixture.expect(0, &["run", &service_file(&fixture, &fits, "")]);
}

#[test]
fn mistake_in_the_last_line_of_a_large_map_is_found() {
    let fixture = Fixture::formatted("1");
    let mut hosts = String::new();
    for host in 0..16_000 {
        writeln!(hosts, "10.0.{}.{} plug={host}", host / 256, host % 256).unwrap();
    }
    let many_pairs: Vec<_> = (0..101).map(|number| format!("key{number}=1")).collect();

    for (last, expected) in [
        (
            "10.1.0.0 plug=a,7".to_owned(),
            "the same ip= and plug as in line 8,",
        ),
        (
            "10.0.0.7:340 plug=a".to_owned(),
            "this line would be ignored, because line 8 ",
        ),
        (
            format!("* {}", many_pairs.join(" ")),
            "found more than 100 parameters",
        ),
    ] {
        let map = write_map(&fixture, &(hosts.clone() + &last));
        let options = [
            "check",
            "IMAGE",
            "--server-addr=127.0.0.1:1",
            "--fence=script:true",
            "--fence-map",
        ];
        let (_, error) = fixture.expect(1, &[&options[..], &[map.to_str().unwrap()]].concat());
        assert!(error.contains(&format!("line 16001: {expected}")), "{error}");
    }
}
