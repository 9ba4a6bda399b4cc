//! The tools and the library leave an application's own `Service` and its data alone.

use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use ostrakon_core::server::{Reply, Request};
use ostrakon_core::{Ballot, FenceParam, Rid, Service, VoterConfig};
use ostrakon_harness::fixture::{Fixture, free_addr};
use ostrakon_host::HeapMemory;
use ostrakon_linux::disk::Access;
use ostrakon_linux::host::{Host, HostOptions, Order, Orders};
use ostrakon_linux::offline::Volume;

const FORMAT: &str = "format IMAGE --size 16M --quorum-count 1 --clients-max 8";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn adding_store_overwrites_application_data_only_with_force() {
    let fixture = Fixture::empty();
    fixture.expect(0, &words(FORMAT));
    let image = std::fs::File::options()
        .write(true)
        .open(fixture.image())
        .unwrap();
    // Beyond the new store, which could grow into it later.
    image.write_all_at(b"state", 3_000 * 4_096 + 77).unwrap();
    image.sync_all().unwrap();
    let before = std::fs::read(fixture.image()).unwrap();
    let message = fixture.expect(3, &words("grow IMAGE --store --store-size 8M")).1;
    assert!(
        message.contains("block 3000") && message.contains("--force"),
        "{message}"
    );
    assert!(std::fs::read(fixture.image()).unwrap() == before);
    fixture.expect(0, &words("grow IMAGE --store --force"));
    fixture.expect(0, &words("kv verify IMAGE"));
}

#[test]
fn single_block_of_application_is_not_mistaken_for_torn_write() {
    let fixture = Fixture::empty();
    fixture.expect(0, &words(FORMAT));
    let volume = Volume::open(&fixture.image(), Access::Read).unwrap();
    let first = volume.state().geometry.reserved.0;
    drop(volume);
    let image = std::fs::File::options()
        .write(true)
        .open(fixture.image())
        .unwrap();
    for block in first..first + 6 {
        image.write_all_at(b"state", block * 4_096).unwrap();
        image.sync_all().unwrap();
        let message = fixture.expect(3, &words("grow IMAGE --store")).1;
        assert!(message.contains(&format!("block {block} holds")), "{message}");
        image.write_all_at(&[0; 5], block * 4_096).unwrap();
    }
}

static REQUESTS: AtomicUsize = AtomicUsize::new(0);

/// Reports its start, and counts its requests.
struct Application(Sender<()>);

impl Service for Application {
    fn started(&mut self, _: Ballot) {
        self.0.send(()).unwrap();
    }
    fn stopped(&mut self) {}
    fn client_gone(&mut self, _: Rid) {}
    fn handle(&mut self, _: &Request<'_>, _: &mut [u8]) -> Reply {
        REQUESTS.fetch_add(1, Ordering::SeqCst);
        Reply::Unknown
    }
}

#[test]
fn admin_commands_report_unsupported_without_calling_application() {
    let fixture = Fixture::empty();
    let orders = Orders::default();
    let (sender, started) = mpsc::channel();
    fixture.expect(0, &words(FORMAT));
    let volume = Volume::open(&fixture.image(), Access::ReadWrite).unwrap();
    let addr: std::net::SocketAddr = free_addr().parse().unwrap();
    let stop = orders.clone();
    let leader = std::thread::spawn(move || {
        let mut options = HostOptions::client(volume, orders).unwrap();
        options.config.voter = Some(VoterConfig::fencing(addr, FenceParam::default()));
        options.memory = HeapMemory::clients(8);
        Host::start(options, Application(sender))
            .unwrap()
            .run(drop)
            .unwrap()
    });
    started.recv_timeout(Duration::from_secs(60)).unwrap();
    for line in ["move IMAGE", "cleanup IMAGE", "status --service IMAGE"] {
        let (output, errors) = fixture.expect(6, &words(line));
        assert!(
            format!("{output}{errors}").contains("does not support"),
            "{line}: {output}{errors}"
        );
    }
    assert_eq!(REQUESTS.load(Ordering::SeqCst), 0);
    stop.give(Order::Force);
    leader.join().unwrap();
}
