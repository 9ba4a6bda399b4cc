//! Async tasks share the handle of a standby. A task runs only when it was woken.

use std::pin::{Pin, pin};
use std::task::Poll;

use ostrakon_fakes::{AsyncRamDisk, WakeFlag, poll_once, until};
use ostrakon_kit::asynch::AsyncDisk;
use ostrakon_kit::kv::{Handle, WAITING_CALLS_MAX};
use ostrakon_kit::link::LinkMemory;
use ostrakon_kit::link::embedded_io::{Read, ReadReady};

use super::*;
use crate::asynch::async_port;

type Task<'a, T = ()> = Pin<Box<dyn Future<Output = T> + 'a>>;

struct Executor {
    chassis: Rc<Chassis>,
    runner: Task<'static, Result<Unmounted, Error>>,
}

fn after_yield<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    assert!(
        poll_once(future.as_mut()).is_pending(),
        "the call has not yielded"
    );
    let Poll::Ready(result) = poll_once(future) else {
        panic!("the call waits")
    };
    result
}

impl Executor {
    fn start() -> (Self, Handle) {
        let chassis = Chassis::blank();
        chassis.boot(0);
        chassis.node(0).put(b"cfg/a", b"1").unwrap();
        Self::beside_leader(chassis)
    }

    fn beside_leader(chassis: Rc<Chassis>) -> (Self, Handle) {
        let time = chassis.medium.time.clone();
        chassis.ports[1].outgoing.borrow_mut().unflushed = Some(Vec::new());
        let link = Link::new(
            async_port(chassis.ports[1].clone(), Rc::default()),
            115_200,
            Box::leak(Box::new(LinkMemory::EMPTY)),
        );
        let disk = AsyncDisk::new(AsyncRamDisk::new(&chassis.medium), vec![0; 4096].leak()).unwrap();
        let kit = Kit::new(time.clone(), disk, chassis.controller(1), link.unwrap());
        let (store, runner) = Node::new(kit, memory(), options(1)).unwrap().split();
        let runner = Box::pin(runner.run(async move |span| {
            let end = time.now() + span;
            until(|| time.now() >= end).await;
        }));
        (Self { chassis, runner }, store)
    }

    fn finish<'a>(&mut self, tasks: impl IntoIterator<Item = Task<'a>>) {
        let mut tasks: Vec<_> = tasks
            .into_iter()
            .map(|task| (task, WakeFlag::new(true)))
            .collect();
        let runner = WakeFlag::new(true);
        while !tasks.is_empty() {
            tasks.retain_mut(|(task, woken)| !woken.replace(false) || woken.poll(task.as_mut()).is_pending());
            let is_idle = (0..10_000).any(|_| {
                assert!(runner.poll(self.runner.as_mut()).is_pending());
                !runner.replace(false)
            });
            assert!(is_idle, "the runner spins");
            self.chassis.step(STEP);
        }
    }

    fn block_on(&mut self, task: impl Future<Output = ()>) {
        self.finish([Box::pin(task) as Task<'_>]);
    }
}

#[test]
fn tasks_are_served_round_robin_across_failover() {
    let (mut executor, store) = Executor::start();
    let order = &RefCell::new(Vec::new());
    let chassis = &executor.chassis.clone();
    executor.finish((0..3).map(|task| -> Task<'_> {
        Box::pin(async move {
            for round in 0..3 {
                store.put(&[task], &[round]).await.unwrap();
                order.borrow_mut().push(task);
                if round == 1 {
                    *chassis.nodes[0].borrow_mut() = None;
                }
            }
            assert_eq!(store.get(&[task], &mut [0]).await, Ok(Some(&[2][..])));
        })
    }));
    assert_eq!(*order.borrow(), [0, 1, 2].repeat(3));
}

#[test]
fn async_handle_refuses_the_keys_of_an_unfinished_import() {
    let chassis = Chassis::with_unfinished_import();
    chassis.boot(0);
    chassis.node(0).usage().unwrap();
    let (mut executor, store) = Executor::beside_leader(chassis);

    executor.block_on(async {
        assert_eq!(
            store.get(b"k/1000", &mut [0; 100]).await,
            Err(Error::UnfinishedImport)
        );
        store.factory_reset().await.unwrap();
        assert_eq!(store.get(b"k/1000", &mut [0; 100]).await, Ok(None));
    });
}

#[test]
fn async_handle_supports_every_operation() {
    let (mut executor, store) = Executor::start();
    executor.block_on(async {
        let mut watch = store.watch(b"cfg/").await.unwrap();
        let mut expect = async |changes: &[&str]| {
            for change in changes {
                assert_eq!(
                    watch
                        .next(&mut [0; 6])
                        .await
                        .map_or_else(|error| format!("{error:?}"), text),
                    *change
                );
            }
        };
        expect(&["Reset", "cfg/a=1", "Synced"]).await;
        assert_eq!(
            store.compare_and_swap(b"cfg/b", None, Some(b"long")).await,
            Ok(true)
        );
        assert_eq!(store.delete(b"cfg/a").await, Ok(true));
        let mut keys = Vec::new();
        let mut other = store.watch(b"").await.ok();
        let visit = |key: &[u8], _: &[u8]| keys.push((key.to_vec(), other.take().is_some()));
        store.list(b"", visit).await.unwrap();
        assert_eq!(keys, [(b"cfg/b".to_vec(), true)]);
        let mut count = 0;
        store
            .list_from(b"cfg/", b"cfg/b", 1, |_, _| count += 1)
            .await
            .unwrap();
        assert_eq!(count, 1);
        assert!(store.usage().await.unwrap().used_bytes > 0);
        assert_eq!(store.switch_over().await, Err(Error::NotActive));
        assert!(
            store.watch(b"").await.is_ok(),
            "the callback has dropped its watch"
        );
        store.delete_prefix(b"").await.unwrap();
        expect(&["BufferTooSmall { needed: 9 }", "Committed"]).await;
        expect(&["-cfg/a", "Committed", "-cfg/b", "Committed"]).await;
        assert_eq!(store.verify(|_| ()).await, Ok(true));
        assert_eq!(store.repair(|_| ()).await, Ok(()));
        assert_eq!(store.factory_reset().await, Ok(()));
        expect(&["Reset", "Synced"]).await;
    });
}

#[test]
fn dropped_calls_free_slots_and_dropped_runner_fails_pending_calls() {
    let (mut executor, store) = Executor::start();
    let mut calls: Vec<_> = (0..WAITING_CALLS_MAX)
        .map(|_| Box::pin(store.delete(b"cfg/a")))
        .collect();
    for call in &mut calls {
        assert!(poll_once(call.as_mut()).is_pending());
    }
    assert_eq!(after_yield(store.delete(b"k")), Err(Error::Busy));
    let last = calls.pop().unwrap();
    drop(calls);
    executor.block_on(async { assert_eq!(last.await, Ok(true)) });

    let mut call = pin!(store.delete(b"k"));
    assert!(poll_once(call.as_mut()).is_pending());
    drop(executor);
    assert_eq!(after_yield(call), Err(Error::Stopped(Unmounted::Forced)));
}

#[test]
fn rejected_call_yields_to_executor() {
    let (_executor, store) = Executor::start();
    assert_eq!(
        after_yield(store.put(b"", b"")),
        Err(Error::KeyLength { found: 0 })
    );
    let _watches = [(); 2].map(|()| poll_once(pin!(store.watch(b""))));
    assert_eq!(after_yield(store.watch(b"")).err(), Some(Error::TooManyWatches));
}

#[test]
fn successor_does_not_repeat_a_factory_reset() {
    let (mut executor, store) = Executor::start();
    let chassis = executor.chassis.clone();
    executor.block_on(async { store.put(b"old", b"").await.unwrap() });
    // The standby sends the reset, and then sleeps through the response and the leader's death.
    let mut reset = pin!(store.factory_reset());
    assert!(poll_once(reset.as_mut()).is_pending());
    chassis.is_frozen.set(true);
    for _ in 0..50 {
        assert!(poll_once(executor.runner.as_mut()).is_pending());
        chassis.step(STEP);
    }
    chassis.is_frozen.set(false);
    chassis.run(0, 10);
    assert_eq!(chassis.get(0, b"old"), Ok(None));
    chassis.node(0).put(b"new", b"1").unwrap();
    chassis.nodes[0].take();
    let mut port = chassis.ports[1].clone();
    while port.read_ready().unwrap() {
        assert_ne!(port.read(&mut [0; 64]).unwrap(), 0);
    }
    executor.block_on(async {
        let result = reset.await;
        assert_eq!(store.get(b"new", &mut [0]).await, Ok(Some(&b"1"[..])));
        assert_eq!(result, Err(Error::OutcomeUnknown));
    });
}

#[test]
fn departure_ends_the_runner_and_succeeds() {
    let (mut executor, store) = Executor::start();
    let chassis = executor.chassis.clone();
    while !chassis.node(0).pair_state().is_standby_ready {
        executor.block_on(async {});
    }
    let mut departure = pin!(store.leave_for_update());

    let how = loop {
        assert!(poll_once(departure.as_mut()).is_pending());
        if let Poll::Ready(how) = poll_once(executor.runner.as_mut()) {
            break how;
        }
        executor.chassis.step(STEP);
    };

    assert_eq!(how, Ok(Unmounted::Farewell));
    assert_eq!(poll_once(departure), Poll::Ready(Ok(())));
}
