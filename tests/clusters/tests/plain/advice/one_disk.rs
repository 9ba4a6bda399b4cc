//! Advice for a shared disk: with a fence, with seats, and with a service.

use std::fs;
use std::os::unix::fs::FileExt;

use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_linux::kv::Connection;
use rustix::process::Signal;

use super::{Shell, advised};

/// A fixture without an image, its shell, and the quoted path of the image.
fn empty() -> (Fixture, Shell, String) {
    let fixture = Fixture::empty();
    let mut command = fixture.command(&[]);
    command.env("OSTRAKON_STATE_DIR", fixture.image().with_file_name("state"));
    let image = format!("{:?}", fixture.image());
    (fixture, Shell(command), image)
}

fn seated(fixture: &Fixture, options: &str) -> Node {
    let mut command = fixture.command(&["mount", "IMAGE", "--json"]);
    command.args(options.split(' '));
    let mut voter = Node::start(command);
    voter.wait("store_ready");
    voter
}

#[test]
fn suggested_commands_work_on_fenceless_volume() {
    let (fixture, shell, image) = empty();
    let [old, new] = [(); 2].map(|()| {
        format!(
            "--seat 1 --io-timeout-ms 1500 --recovery-ms 1000 --server-addr {}",
            free_addr()
        )
    });
    shell.follow(&format!("check {image} {old}"), "format");
    let mut voter = seated(&fixture, &old);
    shell.run(&format!("kv put {image} town Athens"));
    voter.signal(Signal::KILL);
    voter.wait_exit();
    let text = shell.attempt(&format!("grow {image} --voters-are-stopped")).1;
    assert!(
        text.contains("start the voters") && !text.contains("fence"),
        "{text}"
    );
    shell.run(&format!(
        "kv repair {image} --voters-are-stopped --io-timeout-ms 50"
    ));
    shell.follow(&format!("check {image} {new}"), "seat");
    seated(&fixture, &new).expect_clean_stop();

    let label = ostrakon_linux::offline::Volume::open(&fixture.image(), ostrakon_linux::disk::Access::Read)
        .unwrap()
        .state()
        .geometry
        .reserved
        .0;
    let file = fs::File::options().write(true).open(fixture.image()).unwrap();
    file.write_all_at(&[0xAA; 4096], label * 4096).unwrap();
    file.sync_all().unwrap();
    shell.follow(&format!("kv verify {image}"), "kv repair");
    shell.run(&format!("kv verify {image}"));
    assert!(
        shell
            .run(&format!("kv export {image} --salvage"))
            .contains("Athens")
    );
}

#[test]
fn suggested_commands_add_and_grow_store() {
    let (fixture, shell, image) = empty();
    shell.run(&format!(
        "format {image} --size 8M --clients-max 100 --quorum-count 1"
    ));
    shell.run(&shell.advice(&format!("kv put {image} a b"), "grow"));
    let mut leader = fixture.voter(&[]);
    leader.wait("store_ready");
    let store = Connection::open(&fixture.image(), TEST_TIMEOUT).unwrap();
    let fits = |key: u8| -> bool { store.put(&[b'k', key], &[b'x'; 100_000]).is_ok() };
    assert!(!(0..100).all(fits));
    shell.follow(&format!("status {image}"), "grow");
    assert!(fits(100));

    let small_step = shell.run(&format!("grow {image} --size 20M"));
    assert!(small_step.contains("added only"), "{small_step}");
    let better = shell.run(&advised(&small_step, "grow").unwrap());
    assert!(
        !better.contains("added only") && !better.contains("unchanged"),
        "{better}"
    );
}

#[test]
fn suggested_commands_end_standby_and_maintenance() {
    let (fixture, shell, image) = empty();
    shell.run(&format!("format {image} --size 8M --quorum-count 1"));
    let mut run = fixture.command(&["run", "IMAGE", "--json", "--server-addr", &free_addr()]);
    run.args("--fence agent:false --disk none --node a --events /dev/stdout -- sleep 300".split(' '))
        .env("OSTRAKON_STATE_DIR", fixture.image().with_file_name("state"));
    let mut host = Node::start(run);
    host.wait("program_started");
    let status = format!("status {image} --service");
    for (command, options) in [("standby", "--node a"), ("maintenance", "")] {
        shell.run(&format!("{command} {image} {options}"));
        shell.follow(&status, command);
        shell.run(&status);
    }
}
