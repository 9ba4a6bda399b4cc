//! The application states that releases have written, as `tests/released/stored` keeps them.

use ostrakon_harness::released::stored;

use super::*;

/// Each release has left one quarantined client, which holds extent 0 of generation 1. The number is its format.
const RELEASES: [(&str, u8); 2] = [("8818343f", 1), ("0.11.0", 2)];

fn with_image(name: &str) -> Fixture {
    let fixture = Fixture::formatted("1");
    fs::write(fixture.image(), stored(name).unwrap()).unwrap();
    fixture
}

fn export(fixture: &Fixture) -> Vec<u8> {
    let path = write_file(fixture, "export", "");
    fixture.expect(0, &["state", "export", "IMAGE", "--output", &path]);
    fs::read(path).unwrap()
}

/// Starts a voter, and returns what a new client gets from it.
fn allocate(fixture: &Fixture) -> String {
    let extents = |role: &str| {
        let mut command = command(fixture, env!("CARGO_BIN_EXE_extents"));
        command.arg(role).arg(fixture.image());
        command
    };
    let map = write_file(fixture, "map", "client 127.0.0.2\n");
    let mut voter = extents("voter");
    voter.args(["--server-addr", &free_addr(), "--json", "--fence-map", &map]);
    voter.args(PATIENT);
    let _leader = Node::start(voter);

    let data = write_file(fixture, "data", &"\0".repeat(64 << 10));
    let output = extents("client").args([&data, "127.0.0.2"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn first_application_state_keeps_its_last_id() {
    let export = export(&with_image("99e00f8e/application.img"));

    // This state begins with its layout and its last ID.
    let words = [1_u64, 7].map(u64::to_le_bytes).concat();
    assert_eq!(export[56..72], words);
}

#[test]
fn volume_keeps_the_extent_of_its_quarantined_client() {
    for (release, format) in RELEASES {
        let fixture = with_image(&format!("{release}/extents.img"));

        let export = export(&fixture);
        assert_eq!(export[8], format);
        assert_eq!(export, stored(&format!("{release}/extents.state")).unwrap());
        assert_eq!(allocate(&fixture), "extent 1, generation 2\n");
    }
}

#[test]
fn export_restores_the_extent_of_its_quarantined_client() {
    for (release, _) in RELEASES {
        let fixture = Fixture::formatted("1");
        let path = write_file(&fixture, "export", "");
        fs::write(&path, stored(&format!("{release}/extents.state")).unwrap()).unwrap();

        fixture.expect(0, &["state", "import", "IMAGE", &path]);

        let allocated = allocate(&fixture);
        assert!(allocated.starts_with("extent 1,"), "{release}: {allocated}");
    }
}
