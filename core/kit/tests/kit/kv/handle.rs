//! Async tasks share the handle of a standby. A task runs only when it was woken.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use ostrakon_kit::asynch::{AsyncDisk, AsyncPort};
use ostrakon_kit::kv::{Handle, WAITING_CALLS_MAX};
use ostrakon_kit::link::LinkMemory;

use super::*;
use crate::asynch::{Half, Part, Woken, until};

type Task<'a, T = ()> = Pin<Box<dyn Future<Output = T> + 'a>>;

struct Executor {
    chassis: Rc<Chassis>,
    runner: Task<'static, Result<Unmounted, Error>>,
}

fn poll_once<T>(future: Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Poll<T> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

impl Executor {
    fn start() -> (Self, Handle) {
        let chassis = Chassis::blank();
        chassis.boot(0);
        chassis.node(0).put(b"cfg/a", b"1").unwrap();
        let (part, time) = (Part::new(&chassis.medium, 2), chassis.medium.time.clone());
        chassis.ports[1].outgoing.borrow_mut().unflushed = Some(Vec::new());
        let half = || Half(chassis.ports[1].clone(), part.clone());
        let link = Link::new(
            AsyncPort::new(half(), half()),
            115_200,
            Box::leak(Box::new(LinkMemory::EMPTY)),
        );
        let disk = AsyncDisk::new(part, vec![0; 4096].leak()).unwrap();
        let kit = Kit::new(time.clone(), disk, chassis.controller(1), link.unwrap());
        let (store, runner) = Node::new(kit, memory(), options(1)).unwrap().split();
        let runner = Box::pin(runner.run(async move |span| {
            let end = time.now() + span;
            until(|| time.now() >= end).await;
        }));
        (Self { chassis, runner }, store)
    }

    fn finish<'a>(&mut self, tasks: impl IntoIterator<Item = Task<'a>>) {
        let woken = || Arc::new(Woken(AtomicBool::new(true)));
        let (mut tasks, runner) = (
            Vec::from_iter(tasks.into_iter().map(|task| (task, woken()))),
            woken(),
        );
        let waker = Waker::from(runner.clone());
        while !tasks.is_empty() {
            tasks.retain_mut(|(task, woken)| {
                !woken.0.swap(false, Ordering::Relaxed)
                    || task
                        .as_mut()
                        .poll(&mut Context::from_waker(&woken.clone().into()))
                        .is_pending()
            });
            let rests = (0..10_000).any(|_| {
                assert!(
                    self.runner
                        .as_mut()
                        .poll(&mut Context::from_waker(&waker))
                        .is_pending()
                );
                !runner.0.swap(false, Ordering::Relaxed)
            });
            assert!(rests, "the runner spins");
            self.chassis.step(STEP);
        }
    }

    fn block_on(&mut self, task: impl Future<Output = ()>) {
        self.finish([Box::pin(task) as Task<'_>]);
    }
}

#[test]
fn tasks_take_turns_across_a_failover() {
    let ((mut executor, store), order) = (Executor::start(), &RefCell::new(Vec::new()));
    let chassis = &executor.chassis.clone();
    executor.finish((0..3).map(|task| -> Task<'_> {
        Box::pin(async move {
            for round in 0..3 {
                store.put(&[task], &[round]).await.unwrap();
                order.borrow_mut().push(task);
                chassis.nodes[0].borrow_mut().take_if(|_| round == 1);
            }
            assert_eq!(store.get(&[task], &mut [0]).await, Ok(Some(&[2][..])));
        })
    }));
    assert_eq!(*order.borrow(), [0, 1, 2].repeat(3));
}

#[test]
fn each_call_of_the_handle_works() {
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
        let (mut keys, mut other) = (Vec::new(), store.watch(b"").await.ok());
        let visit = |key: &[u8], _: &[u8]| keys.push((key.to_vec(), other.take().is_some()));
        store.list(b"", visit).await.unwrap();
        assert_eq!(keys, [(b"cfg/b".to_vec(), true)]);
        assert!(
            store.watch(b"").await.is_ok(),
            "the callback has dropped its watch"
        );
        store.delete_prefix(b"").await.unwrap();
        expect(&["BufferTooSmall { needed: 9 }", "-cfg/a", "-cfg/b"]).await;
        assert_eq!(store.verify(|_| ()).await, Ok(true));
        assert_eq!(store.repair(|_| ()).await, Ok(()));
        assert_eq!(store.factory_reset().await, Ok(()));
        expect(&["Reset", "Synced"]).await;
    });
}

#[test]
fn dropped_calls_free_their_places_and_a_dropped_runner_fails_the_rest() {
    let (mut executor, store) = Executor::start();
    let mut calls = Vec::from_iter((0..WAITING_CALLS_MAX).map(|_| Box::pin(store.delete(b"cfg/a"))));
    calls
        .iter_mut()
        .for_each(|call| assert!(poll_once(call.as_mut()).is_pending()));
    assert_eq!(poll_once(pin!(store.delete(b"k"))), Poll::Ready(Err(Error::Busy)));
    let last = calls.pop().unwrap();
    drop(calls);
    executor.block_on(async { assert_eq!(last.await, Ok(true)) });

    let mut call = pin!(store.delete(b"k"));
    assert!(poll_once(call.as_mut()).is_pending());
    drop(executor);
    assert_eq!(
        poll_once(call),
        Poll::Ready(Err(Error::Stopped(Unmounted::Forced)))
    );
}
