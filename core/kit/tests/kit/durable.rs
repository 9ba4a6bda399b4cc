//! A durable application on a blocking and an async controller, through a failover.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;

use ostrakon_core::durable::{Application, Buffer, Client, Error, Request, Server, Spec};
use ostrakon_core::server::stream::WithStreams;
use ostrakon_core::{Config, Duration, FixedMemory, Instant, Mount, NoService, Rid, platform};
use ostrakon_fakes::{AsyncRamDisk, MockBoard, RamDisk, VirtualClock, WakeFlag, until};
use ostrakon_kit::asynch::AsyncDisk;
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{Clock, Kit};

use crate::asynch::async_port;
use crate::line::line;

const SPEC: Spec = Spec::new("counter", 1, 1, 1);

struct Counter;

impl Application for Counter {
    fn apply(&self, state: &mut Buffer<'_>, _: &Request<'_>, response: &mut Buffer<'_>) -> Result<(), Error> {
        state.resize(1)?;
        state[0] += 1;
        response.extend(state)
    }
    fn reclaim(&self, _: &mut Buffer<'_>, _: Rid) {}
}

type Service<C> = WithStreams<NoService, Server<Counter, [u8; SPEC.memory_bytes(8)]>, C>;
type Node<C> = Mount<FixedMemory<8, 12>, Service<C>>;

fn service<C>(config: &mut Config, caller: C) -> Service<C> {
    config.checksum = platform::checksum::portable;
    WithStreams {
        service: NoService,
        backend: Server::new(SPEC, Counter, [0; _]),
        caller,
    }
}

#[test]
fn counter_continues_after_a_failover() {
    let (time, ids): (VirtualClock, RefCell<Vec<u8>>) = Default::default();
    let medium = RamDisk::formatted(&time, 8);
    let [near, far] = line(&time, 115_200, None, 1);
    let [mut near_memory, mut far_memory] = [LinkMemory::EMPTY; 2];
    let mut kit = Kit::new(
        time.clone(),
        medium.disk(1),
        MockBoard::new(1, 1),
        Link::new(near, 115_200, &mut near_memory).unwrap(),
    );
    let mut place = Box::<Node<Client>>::new_uninit();
    let first = kit
        .start_mount(&mut place, Some(([10, 0, 0, 1], 7000).into()), |config| {
            service(config, Client::new(SPEC))
        })
        .unwrap();
    first.service().caller.send(b"").unwrap();

    let mut second = pin!(async {
        let mut buffer = vec![0; 64 * 4096];
        let client = RefCell::new(Client::new(SPEC));
        far.incoming.borrow_mut().bytes.clear();
        far.outgoing.borrow_mut().unflushed = Some(Vec::new());
        let port = async_port(far, Rc::default());
        let mut kit = Kit::new(
            time.clone(),
            AsyncDisk::new(AsyncRamDisk::new(&medium), &mut buffer)?,
            MockBoard::new(2, 2),
            Link::new(port, 115_200, &mut far_memory)?,
        );
        let mut place = Box::<Node<&RefCell<Client>>>::new_uninit();
        let mount = kit.start_mount(&mut place, Some(([10, 0, 0, 2], 7000).into()), |config| {
            service(config, &client)
        })?;
        let sleep = async |span: Duration| {
            ids.borrow_mut().extend(
                client
                    .borrow_mut()
                    .take_response()
                    .map(|response| response.unwrap()[0]),
            );
            let end = time.now() + span;
            let has_sent = ids.borrow().len() < 20 && client.borrow_mut().send(b"").is_ok();
            until(|| has_sent || time.now() >= end).await;
        };
        kit.run_mount_async(mount, sleep).await
    });
    let woken = WakeFlag::new(false);
    while ids.borrow().len() < 20 {
        time.advance(Duration::from_millis(1));
        assert!(time.now() < Instant(60_000_000), "{ids:?}");
        if ids.borrow().len() < 10 {
            assert!(kit.poll_mount(first).is_continue());
            ids.borrow_mut().extend(
                first
                    .service()
                    .caller
                    .take_response()
                    .map(|response| response.unwrap()[0]),
            );
        }
        woken.replace(!ids.borrow().is_empty());
        while woken.replace(false) {
            let progress = woken.poll(second.as_mut());
            assert!(progress.is_pending(), "{progress:?}, {ids:?}, {:?}", time.now());
        }
    }
    assert_eq!(ids.take(), (1..=20).collect::<Vec<_>>());
}
