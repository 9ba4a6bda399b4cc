//! Advice for a shared disk: with a fence, with seats, and with a service.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;

use ostrakon_harness::bench::{Bench, Mount, free_addr};
use ostrakon_harness::cluster::PATIENCE;
use ostrakon_linux::kv::Connection;
use rustix::process::Signal;

use super::{Shell, advised};

/// A bench without an image, its shell, and the quoted path of the image.
fn empty() -> (Bench, Shell, String) {
    let bench: Bench = Bench::empty();
    let mut command: Command = bench.command(&[]);
    command.env("OSTRAKON_STATE_DIR", bench.image().with_file_name("state"));
    let image: String = format!("{:?}", bench.image());
    (bench, Shell(command), image)
}

fn seated(bench: &Bench, options: &str) -> Mount {
    let mut command: Command = bench.command(&["mount", "IMAGE", "--json"]);
    command.args(options.split(' '));
    let mut voter: Mount = Mount::start(command);
    voter.wait("store_ready");
    voter
}

#[test]
fn suggested_commands_work_on_fenceless_volume() {
    let (bench, shell, image): (Bench, Shell, String) = empty();
    let [old, new]: [String; 2] = [(); 2].map(|()| {
        format!(
            "--seat 1 --io-timeout-ms 1500 --recovery-ms 1000 --server-addr {}",
            free_addr()
        )
    });
    shell.follow(&format!("check {image} {old}"), "format");
    let mut voter: Mount = seated(&bench, &old);
    shell.run(&format!("kv put {image} town Athens"));
    voter.signal(Signal::KILL);
    voter.end();
    let text: String = shell.attempt(&format!("grow {image} --voters-are-stopped")).1;
    assert!(
        text.contains("start the voters") && !text.contains("fence"),
        "{text}"
    );
    shell.run(&format!(
        "kv repair {image} --voters-are-stopped --io-timeout-ms 50"
    ));
    shell.follow(&format!("check {image} {new}"), "seat");
    seated(&bench, &new).expect_unchallenged_end();

    let label: u64 =
        ostrakon_linux::offline::Volume::open(&bench.image(), ostrakon_linux::disk::Access::Read)
            .unwrap()
            .state()
            .geometry
            .reserved
            .0;
    let file: fs::File = fs::File::options().write(true).open(bench.image()).unwrap();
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
    let (bench, shell, image): (Bench, Shell, String) = empty();
    shell.run(&format!(
        "format {image} --size 8M --clients-max 100 --quorum-count 1"
    ));
    shell.run(&shell.advice(&format!("kv put {image} a b"), "grow"));
    let mut leader: Mount = bench.voter(&[]);
    leader.wait("store_ready");
    let store: Connection = Connection::open(&bench.image(), PATIENCE).unwrap();
    let fits = |key: u8| -> bool { store.put(&[b'k', key], &[b'x'; 100_000]).is_ok() };
    assert!(!(0..100).all(fits));
    shell.follow(&format!("status {image}"), "grow");
    assert!(fits(100));

    let poor: String = shell.run(&format!("grow {image} --size 20M"));
    assert!(poor.contains("added only"), "{poor}");
    let better: String = shell.run(&advised(&poor, "grow").unwrap());
    assert!(
        !better.contains("added only") && !better.contains("unchanged"),
        "{better}"
    );
}

#[test]
fn suggested_commands_end_standby_and_maintenance() {
    let (bench, shell, image): (Bench, Shell, String) = empty();
    shell.run(&format!("format {image} --size 8M --quorum-count 1"));
    let mut run: Command = bench.command(&["run", "IMAGE", "--json", "--server-addr", &free_addr()]);
    run.args("--fence agent:false --disk none --node a --events /dev/stdout -- sleep 300".split(' '))
        .env("OSTRAKON_STATE_DIR", bench.image().with_file_name("state"));
    let mut host: Mount = Mount::start(run);
    host.wait("program_started");
    let status: String = format!("status {image} --service");
    for (command, options) in [("standby", "--node a"), ("maintenance", "")] {
        shell.run(&format!("{command} {image} {options}"));
        shell.follow(&status, command);
        shell.run(&status);
    }
}
