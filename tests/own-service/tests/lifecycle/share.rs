//! On NFS, a killed leader's write can stay queued. Its successor on that host must wait for it.

use ostrakon_harness::fixture::namespace::Namespace;
use ostrakon_harness::skipped;

use super::*;

fn successor_waits_for_queued_write(format: &[&str], options: &[&str]) {
    if !rustix::process::geteuid().is_root() || !fs::exists("/dev/fuse").unwrap() {
        return skipped::note("a volume on a model of NFS", "needs root and FUSE");
    }
    let fixture = Fixture::empty();
    fixture.expect(
        0,
        &[&["format", "IMAGE", "--size=8M", "--quorum-count=1"], format].concat(),
    );
    let [directory, mark] = ["share", "mark"].map(|name| fixture.image().with_file_name(name));
    fs::create_dir(&directory).unwrap();

    let namespace = Namespace::new();
    let mut server = Command::new(env!("CARGO_BIN_EXE_queueing-share"));
    server.args([&fixture.image(), &directory, &mark]);
    let mut share = Node::start(namespace.enter(&server));
    share.wait("mounted");

    let image = directory.join("image");
    let addr = free_addr();
    let start = || {
        let mut mount = command(&fixture, "ostrakon");
        mount.arg("mount").arg(&image).args(options);
        mount.args(["--server-addr", &addr, "--json", "--io-timeout-ms", "1000"]);
        mount.env("OSTRAKON_STATE_DIR", fixture.image().with_file_name("state"));
        Process::start(namespace.enter(&mount))
    };
    let mut leader = start();
    leader.wait("serving");
    fs::write(&mark, "").unwrap();
    leader.kill();

    let mut successor = start();
    share.wait("held");
    std::thread::sleep(std::time::Duration::from_secs(2));
    let has_served = successor
        .events_so_far()
        .iter()
        .any(|it| it["event"] == "serving");
    fs::remove_file(&mark).unwrap();
    assert!(!has_served);
    successor.wait("serving");
}

#[test]
#[ignore = "needs root"]
fn seat_is_taken_only_after_a_queued_write() {
    successor_waits_for_queued_write(&["--store", "--no-fence"], &["--seat", "1"]);
}

#[test]
#[ignore = "needs root"]
fn dead_process_counts_as_fenced_only_after_a_queued_write() {
    for fence in ["script:false", KILL[1]] {
        successor_waits_for_queued_write(&[], &["--fence", fence]);
    }
}
