//! A durable application on a blocking and an async controller, through a failover.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;

use ostrakon_core::durable::{Application, Buffer, Client, Error, Request, Server, Spec};
use ostrakon_core::server::stream::{Backend, WithStreams};
use ostrakon_core::{
    BootId, Config, Duration, FenceOutcome, FixedMemory, HostId, Instant, Mount, NoService, Rid, platform,
};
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

/// Lets a lone controller count once. Returns `None` if it refuses the state.
fn count_alone<A: Application>(medium: &RamDisk, application: A, is_async: bool) -> Option<u8> {
    type Alone<'a, A> = WithStreams<NoService, &'a RefCell<Server<A, Vec<u8>>>, &'a RefCell<Client>>;
    let time = medium.time.clone();
    let server = RefCell::new(Server::new(SPEC, application, vec![0; SPEC.memory_bytes(8)]));
    let client = RefCell::new(Client::new(SPEC));
    client.borrow_mut().send(b"").unwrap();
    let service = |config: &mut Config| {
        config.checksum = platform::checksum::portable;
        Alone {
            service: NoService,
            backend: &server,
            caller: &client,
        }
    };

    let address = Some(([10, 0, 0, 1], 7000).into());
    let board = MockBoard::new(1, time.now().0 + 1);
    let [port, _] = line(&time, 115_200, None, 1);
    let mut link_memory = LinkMemory::EMPTY;
    let mut place = Box::<Mount<FixedMemory<8, 12>, Alone<'_, A>>>::new_uninit();
    let run = |turn: &mut dyn FnMut()| {
        for _ in 0..60_000 {
            time.advance(Duration::from_millis(1));
            turn();
            if server.borrow().is_unfit() {
                return None;
            }
            if let Some(response) = client.borrow_mut().take_response() {
                return Some(response.unwrap()[0]);
            }
        }
        panic!("neither a response nor a refusal");
    };

    if !is_async {
        let link = Link::new(port, 115_200, &mut link_memory).unwrap();
        let mut kit = Kit::new(time.clone(), medium.disk(1), board, link);
        let mount = kit.start_mount(&mut place, address, service).unwrap();
        return run(&mut || assert!(kit.poll_mount(mount).is_continue()));
    }
    let mut buffer = vec![0; 64 * 4096];
    let disk = AsyncDisk::new(AsyncRamDisk::new(medium), &mut buffer).unwrap();
    port.outgoing.borrow_mut().unflushed = Some(Vec::new());
    let link = Link::new(async_port(port, Rc::default()), 115_200, &mut link_memory).unwrap();
    let mut kit = Kit::new(time.clone(), disk, board, link);
    let mount = kit.start_mount(&mut place, address, service).unwrap();
    let sleep = async |span: Duration| {
        let end = time.now() + span;
        until(|| time.now() >= end).await;
    };
    let mut task = pin!(kit.run_mount_async(mount, sleep));
    let woken = WakeFlag::new(false);
    run(&mut || assert!(woken.poll(task.as_mut()).is_pending()))
}

#[test]
fn imported_state_is_served_only_by_an_application_with_restored() {
    struct Advancing;

    impl Application for Advancing {
        fn apply(
            &self,
            state: &mut Buffer<'_>,
            call: &Request<'_>,
            out: &mut Buffer<'_>,
        ) -> Result<(), Error> {
            Counter.apply(state, call, out)
        }
        fn reclaim(&self, _: &mut Buffer<'_>, _: Rid) {}
        fn restored(&self, state: &mut Buffer<'_>) {
            state[0] += 100;
        }
    }

    for is_async in [false, true] {
        let medium = RamDisk::formatted(&VirtualClock::default(), 8);
        assert_eq!(count_alone(&medium, Counter, is_async), Some(1));

        ostrakon_fakes::restore_state(&mut medium.bytes.borrow_mut());
        assert_eq!(count_alone(&medium, Counter, is_async), None);
        assert_eq!(count_alone(&medium, Advancing, is_async), Some(102));
    }
}

/// The state is the number of reclaims.
struct Reclaims;

impl Application for Reclaims {
    fn apply(&self, state: &mut Buffer<'_>, _: &Request<'_>, response: &mut Buffer<'_>) -> Result<(), Error> {
        response.extend(&[state.len() as u8])
    }
    fn reclaim(&self, state: &mut Buffer<'_>, _: Rid) {
        state.extend(&[0]).unwrap();
    }
}

#[test]
fn async_leader_reclaims_a_lost_client_only_after_its_fence() {
    const FENCED: Spec = SPEC.with_fenced_clients(2);
    type Shared<'a> = WithStreams<NoService, &'a RefCell<Server<Reclaims, Vec<u8>>>, &'a RefCell<Client>>;
    let time = VirtualClock::default();
    let medium = RamDisk::formatted(&time, 8);
    let [near, far] = line(&time, 115_200, None, 1);
    let [mut near_memory, mut far_memory] = [LinkMemory::EMPTY; 2];
    let [first_server, server] =
        [(); 2].map(|()| RefCell::new(Server::new(FENCED, Reclaims, vec![0; FENCED.memory_bytes(8)])));
    let [first_client, client] = [1, 2].map(|host| {
        let mut client = Client::new(FENCED);
        client
            .register([10, 0, 0, host].into(), HostId(0), BootId([0; 16]))
            .unwrap();
        RefCell::new(client)
    });
    let service = |config: &mut Config, backend, caller| {
        config.checksum = platform::checksum::portable;
        Shared {
            service: NoService,
            backend,
            caller,
        }
    };
    let link = Link::new(near, 115_200, &mut near_memory).unwrap();
    let mut kit = Kit::new(time.clone(), medium.disk(1), MockBoard::new(1, 1), link);
    let mut place = Box::<Mount<FixedMemory<8, 12>, Shared<'_>>>::new_uninit();
    let first = kit
        .start_mount(&mut place, Some(([10, 0, 0, 1], 7000).into()), |config| {
            service(config, &first_server, &first_client)
        })
        .unwrap();
    let responses = RefCell::new(Vec::<Vec<u8>>::new());
    let mut second = pin!(async {
        let mut buffer = vec![0; 64 * 4096];
        far.incoming.borrow_mut().bytes.clear();
        far.outgoing.borrow_mut().unflushed = Some(Vec::new());
        let mut kit = Kit::new(
            time.clone(),
            AsyncDisk::new(AsyncRamDisk::new(&medium), &mut buffer)?,
            MockBoard::new(2, 2),
            Link::new(async_port(far, Rc::default()), 115_200, &mut far_memory)?,
        );
        let mut place = Box::<Mount<FixedMemory<8, 12>, Shared<'_>>>::new_uninit();
        let mount = kit.start_mount(&mut place, Some(([10, 0, 0, 2], 7000).into()), |config| {
            service(config, &server, &client)
        })?;
        let sleep = async |span: Duration| {
            let response = client.borrow_mut().take_response().map(|it| it.unwrap().to_vec());
            responses.borrow_mut().extend(response);
            let lost = server.borrow_mut().quarantined(time.now()).next();
            if let (Some(lost), 2) = (lost, responses.borrow().len()) {
                assert_eq!(lost.address, std::net::IpAddr::from([10, 0, 0, 1]));
                server
                    .borrow_mut()
                    .confirm_fence(lost.rid, FenceOutcome::Drained)
                    .unwrap();
            }
            let has_sent = lost.is_some() && client.borrow_mut().send(b"").is_ok();
            let end = time.now() + span;
            until(|| has_sent || time.now() >= end).await;
        };
        kit.run_mount_async(mount, sleep).await
    });
    let woken = WakeFlag::new(false);
    let mut is_registered = false;
    while responses.borrow().len() < 3 {
        time.advance(Duration::from_millis(1));
        assert!(time.now() < Instant(60_000_000), "{responses:?}");
        if responses.borrow().is_empty() {
            assert!(kit.poll_mount(first).is_continue());
            is_registered |= first_client.borrow_mut().take_response().is_some();
        }
        woken.replace(is_registered);
        while woken.replace(false) {
            assert!(woken.poll(second.as_mut()).is_pending());
        }
    }
    assert_eq!(responses.take(), [vec![], vec![0], vec![1]]);
}
