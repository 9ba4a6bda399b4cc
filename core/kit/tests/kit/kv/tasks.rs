//! Real threads with small stacks share the node of a standby.

use std::sync::{Condvar, Mutex};
use std::thread::{Builder, Scope, ScopedJoinHandle, scope};

use ostrakon_kit::kv::{Client, Role, Rtos, SharedNode, Step};

use super::*;

/// The smallest stack of a Linux thread.
const STACK_BYTES: usize = 16 << 10;

struct Threads {
    node: Mutex<SharedNode>,
    call: Mutex<()>,
    state: Mutex<Signals>,
    changed: Condvar,
}

#[derive(Default)]
struct Signals {
    has_result: bool,
    is_waiting: bool,
    is_node_woken: bool,
    is_shutting_down: bool,
}

impl Threads {
    fn new() -> Self {
        Self {
            node: Mutex::new(SharedNode::EMPTY),
            call: Mutex::default(),
            state: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    fn when(&self, holds: fn(&Signals) -> bool, change: fn(&mut Signals)) {
        let limit = std::time::Duration::from_secs(120);
        let signals: &mut Signals = &mut self
            .changed
            .wait_timeout_while(self.state.lock().unwrap(), limit, |signals| !holds(signals))
            .unwrap()
            .0;
        assert!(holds(signals), "a wakeup was lost");
        change(signals);
        self.changed.notify_all();
    }
}

thread_local! {
    static IS_NODE: Cell<bool> = const { Cell::new(false) };
}

impl Rtos for Threads {
    const SLEEP_ONE_TICK: Option<fn(&Self)> =
        Some(|_| std::thread::sleep(std::time::Duration::from_millis(1)));

    fn lock_node<T>(&self, work: impl FnOnce(&mut SharedNode) -> T) -> T {
        // Virtual time passes only while a caller waits, so that a slow machine causes no timeout.
        if IS_NODE.get() {
            self.when(
                |now| now.is_shutting_down || now.is_waiting && now.is_node_woken && !now.has_result,
                |_| (),
            );
        }
        work(&mut self.node.lock().unwrap())
    }

    fn lock_call<T>(&self, work: impl FnOnce() -> T) -> T {
        let _guard: std::sync::MutexGuard<'_, ()> = self.call.lock().unwrap();
        work()
    }

    fn wait_for_result(&self) {
        self.when(|_| true, |now| now.is_waiting = true);
        self.when(|now| now.has_result, |now| *now = Signals::default());
    }

    fn signal_result(&self) {
        self.when(|_| true, |now| now.has_result = true);
    }

    fn wake_node(&self) {
        self.when(|_| true, |now| now.is_node_woken = true);
    }
}

fn spawn<'a>(threads: &'a Scope<'a, '_>, task: impl FnOnce() + Send + 'a) -> ScopedJoinHandle<'a, ()> {
    Builder::new()
        .stack_size(STACK_BYTES)
        .spawn_scoped(threads, task)
        .unwrap()
}

/// Adds 1 to two keys that must stay equal.
fn increment(store: Client<'_, Threads>) {
    loop {
        let mut values: Vec<u8> = Vec::new();
        store.list(b"net/", |_, value| values.push(value[0])).unwrap();
        assert_eq!(values[0], values[1]);
        let next: &[u8] = &[values[0] + 1];
        if store
            .transaction(&[
                Step::IfEqual(b"net/a", &values[..1]),
                Step::Put(b"net/a", next),
                Step::Put(b"net/b", next),
            ])
            .unwrap()
        {
            return;
        }
    }
}

fn application(store: Client<'_, Threads>) {
    let watch = store.watch(b"net/b").unwrap();
    store.put(b"net/a", &[0]).unwrap();
    assert_eq!(store.put_if_changed(b"net/b", &[0]), Ok(true));
    scope(|threads| {
        for _ in 0..3 {
            spawn(threads, move || {
                for _ in 0..10 {
                    increment(store);
                }
            });
        }
    });
    assert_eq!(store.get(b"net/a", &mut [0]), Ok(Some(&[30][..])));
    assert_eq!(store.pair_state().role, Role::Active);
    while store.next_change(&watch, &mut [0; 6]).unwrap()
        != Some(Change::Put {
            key: b"net/b",
            value: &[30],
        })
    {
        assert_eq!(store.delete(b"none"), Ok(false));
    }
    let mut count = 0;
    store.list_from(b"net/", b"net/b", 5, |_, _| count += 1).unwrap();
    assert_eq!(count, 1);
    assert!(store.usage().unwrap().used_bytes > 0);
    assert_eq!(store.switch_over(), Err(Error::PeerNotReady));
    assert_eq!(store.leave_for_update(), Err(Error::PeerNotReady));
    store.factory_reset().unwrap();
    assert_eq!(store.get(b"net/a", &mut [0]), Ok(None));
}

#[test]
fn threads_with_small_stacks_lose_no_update_across_failover() {
    let (chassis, _, standby) = Chassis::pair();
    let rtos = &Threads::new();
    let (store, node): (Client<'_, Threads>, _) = chassis.nodes[standby].take().unwrap().share(rtos).unwrap();
    chassis.cut_after.set(Some(100));
    scope(|threads| {
        let tasks: ScopedJoinHandle<'_, ()> = spawn(threads, move || application(store));
        spawn(threads, move || {
            let outcome = tasks.join();
            store.unmount();
            rtos.when(|_| true, |now| now.is_shutting_down = true);
            outcome.unwrap();
        });
        IS_NODE.set(true);
        node.run().unwrap();
        IS_NODE.set(false);
    });
}

#[test]
fn dropped_node_task_fails_the_waiting_call() {
    let chassis = Chassis::blank();
    let rtos = &Threads::new();
    for slot in 0..2 {
        chassis.boot(slot);
    }
    let (store, node): (Client<'_, Threads>, _) = chassis.nodes[0].take().unwrap().share(rtos).unwrap();
    assert_eq!(
        chassis.nodes[1].take().unwrap().share(rtos).err(),
        Some(Error::Busy)
    );
    scope(|threads| {
        spawn(threads, move || {
            assert_eq!(store.put(b"a", b""), Err(Error::Stopped(Unmounted::Forced)));
        });
        rtos.when(|now| now.is_waiting, |_| ());
        drop(node);
    });
}
