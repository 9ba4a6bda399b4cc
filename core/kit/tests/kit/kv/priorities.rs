//! Callers under a strict priority scheduler. As in FreeRTOS, a released object goes to the task of highest
//! priority that wants it, and the mutex has priority inheritance. Each task is a thread, and only
//! one runs at a time.

use std::sync::{Condvar, Mutex, MutexGuard};
use std::thread::scope;

use ostrakon_kit::kv::{Client, Rtos, SharedNode};

use super::*;

const CALLERS: usize = 4;
const ROUNDS: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Task {
    Ready,
    WantsMutex,
    WantsSemaphore,
    /// Until the node next runs.
    Sleeping,
    /// Until all other callers have ended.
    Suspended,
    Ended,
}

struct Kernel {
    /// By priority. The node has the lowest, and stands for the time in which it waits for its disk.
    tasks: [Task; 1 + CALLERS],
    owner: Option<usize>,
    /// This task is suspended before it first takes the mutex.
    to_suspend: Option<usize>,
    is_given: bool,
}

impl Kernel {
    fn running(&self) -> Option<usize> {
        (0..=CALLERS).rev().find_map(|priority| {
            let task = match self.tasks[priority] {
                Task::WantsMutex => self.owner.unwrap_or(priority),
                _ => priority,
            };
            let can_run = match self.tasks[task] {
                Task::Ready | Task::WantsMutex => true,
                Task::WantsSemaphore => self.is_given,
                Task::Suspended => {
                    (1..=CALLERS).all(|other| other == task || self.tasks[other] == Task::Ended)
                }
                Task::Sleeping | Task::Ended => false,
            };
            can_run.then_some(task)
        })
    }

    fn tick(&mut self) {
        for task in self.tasks.iter_mut().filter(|task| **task == Task::Sleeping) {
            *task = Task::Ready;
        }
    }
}

struct Scheduler {
    kernel: Mutex<Kernel>,
    changed: Condvar,
    node: Mutex<SharedNode>,
}

thread_local! {
    static PRIORITY: Cell<usize> = const { Cell::new(0) };
}

impl Scheduler {
    /// Applies `change`, and returns when this task runs again, with the object that it wants.
    fn switch(&self, state: Task, change: fn(&mut Kernel)) {
        let own = PRIORITY.get();
        let mut kernel: MutexGuard<'_, Kernel> = self.kernel.lock().unwrap();
        change(&mut kernel);
        kernel.tasks[own] = state;
        self.changed.notify_all();
        if state != Task::Ended {
            let limit = std::time::Duration::from_secs(120);
            kernel = self
                .changed
                .wait_timeout_while(kernel, limit, |kernel| kernel.running() != Some(own))
                .unwrap()
                .0;
            assert_eq!(kernel.running(), Some(own), "a wakeup was lost");
            if state == Task::WantsMutex {
                kernel.owner = Some(own);
            }
            kernel.is_given &= state != Task::WantsSemaphore;
            kernel.tasks[own] = Task::Ready;
        }
    }
}

impl Rtos for Scheduler {
    const SLEEP_ONE_TICK: Option<fn(&Self)> = Some(|rtos| rtos.switch(Task::Sleeping, |_| ()));

    fn lock_node<T>(&self, work: impl FnOnce(&mut SharedNode) -> T) -> T {
        if PRIORITY.get() == 0 && self.kernel.lock().unwrap().tasks.contains(&Task::Sleeping) {
            self.switch(Task::Ready, Kernel::tick);
        }
        work(&mut self.node.lock().unwrap())
    }

    fn lock_call<T>(&self, work: impl FnOnce() -> T) -> T {
        if self.kernel.lock().unwrap().to_suspend == Some(PRIORITY.get()) {
            self.switch(Task::Suspended, |kernel| kernel.to_suspend = None);
        }
        self.switch(Task::WantsMutex, |_| ());
        let result = work();
        self.switch(Task::Ready, |kernel| kernel.owner = None);
        result
    }

    fn wait_for_result(&self) {
        // Hooks may rely on this, for example to notify the owner of the mutex.
        self.switch(Task::WantsSemaphore, |kernel| {
            assert_eq!(kernel.owner, Some(PRIORITY.get()));
        });
    }

    fn signal_result(&self) {
        self.switch(Task::Ready, |kernel| kernel.is_given = true);
    }

    fn wake_node(&self) {}
}

/// Each caller makes back-to-back calls. Returns their priorities, as they arrived and as they were served.
fn run_callers(to_suspend: Option<usize>) -> [Vec<usize>; 2] {
    let (chassis, active, _) = Chassis::pair();
    let rtos = &Scheduler {
        kernel: Mutex::new(Kernel {
            tasks: [Task::Ready; _],
            owner: None,
            to_suspend,
            is_given: false,
        }),
        changed: Condvar::new(),
        node: Mutex::new(SharedNode::EMPTY),
    };
    chassis.node(active).put(b"key", b"").unwrap();
    let (store, node): (Client<'_, Scheduler>, _) =
        chassis.nodes[active].take().unwrap().share(rtos).unwrap();
    let [arrived, served]: &[Mutex<Vec<usize>>; 2] = &Default::default();
    scope(|threads| {
        for priority in 1..=CALLERS {
            threads.spawn(move || {
                PRIORITY.set(priority);
                rtos.switch(Task::Ready, |_| ());
                for _ in 0..ROUNDS {
                    arrived.lock().unwrap().push(priority);
                    store
                        .list(b"key", |_, _| served.lock().unwrap().push(priority))
                        .unwrap();
                }
                if served.lock().unwrap().len() == CALLERS * ROUNDS {
                    store.unmount();
                }
                rtos.switch(Task::Ended, |_| ());
            });
        }
        rtos.switch(Task::Ready, |_| ());
        node.run().unwrap();
    });
    [arrived, served].map(|order| order.lock().unwrap().clone())
}

#[test]
fn back_to_back_calls_do_not_starve_lower_priorities() {
    let [arrived, served] = run_callers(None);
    assert_eq!(served[..CALLERS + 1], [4, 3, 2, 1, 4]);
    assert_eq!(served, arrived);
}

#[test]
fn suspended_caller_does_not_block_others() {
    let [_, served] = run_callers(Some(3));
    assert_eq!(served[(CALLERS - 1) * ROUNDS..], [3; ROUNDS]);
}
