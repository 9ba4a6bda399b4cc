//! What a command prints after an error. A path or an argument can neither control the terminal nor forge a line
//! of the output.

use ostrakon_harness::fixture::Fixture;

const NAME: &str = "a\x1b[2J\nforged";

#[test]
fn control_characters_in_paths_and_arguments_are_escaped() {
    let fixture = Fixture::empty();
    let image = fixture.image().with_file_name(NAME);
    let image = image.to_str().unwrap();
    let missing = format!("{image}/missing");
    let [witness, replica] = ["witness", "replica"].map(|role| format!("{image}-{role}"));
    let voter = ["--server-addr=127.0.0.1:1", "--fence=script:true"];

    for line in [
        &["format", image, "--size=8M", "--quorum-count=1", "--store"][..],
        &["format", image, "--quorum-count=1"],
        &["status", image],
        &["status", &missing],
        &[
            "check",
            image,
            voter[0],
            voter[1],
            "--disk=none",
            "--",
            "echo",
            NAME,
        ],
        &["check", image, voter[0], voter[1], "--fence-map", &missing],
        &["clear-log", image],
        &["mirror", "create", &witness, "--copy", &replica, "--size=8M"],
        &["format", "IMAGE", "--quorum-count", NAME],
        &["status", "IMAGE", NAME],
        &[NAME],
    ] {
        let output = fixture.run(line);
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(printed.contains("forged"), "{line:?}: {printed}");
        assert!(
            !printed.contains('\x1b') && !printed.contains("\nforged"),
            "{line:?}: {printed:?}"
        );
    }
}

#[test]
fn unknown_name_gets_one_error() {
    let fixture = Fixture::empty();
    for line in [
        "move",
        "standby",
        "drill",
        "grow",
        "upgrade",
        "rekey",
        "status --service",
    ] {
        let words: Vec<_> = line.split(' ').chain(["no-such-name"]).collect();
        let (_, error) = fixture.expect(1, &words);
        assert!(
            error.lines().count() == 1 && error.contains("no such device, image file or configuration"),
            "{line}: {error}"
        );
    }
}

#[test]
fn unmount_is_not_corrected_to_mount() {
    for name in ["umount", "unmount"] {
        let (_, error) = Fixture::empty().expect(2, &[name]);
        assert!(error.contains("SIGTERM") && !error.contains("'mount'"), "{error}");
    }
}

#[test]
fn status_prints_json_for_a_device_that_it_cannot_read() {
    let fixture = Fixture::empty();
    for options in [&[][..], &["--service"]] {
        let (printed, _) = fixture.expect(1, &[&["status", "/no/such/disk", "--json"], options].concat());
        let status: serde_json::Value = serde_json::from_str(&printed).unwrap();
        assert_eq!(status["verdict"], "unknown");
    }
}
