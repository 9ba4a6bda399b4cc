//! A non-voting client that another program's event loop drives, such as the etcd gateway's. Unlike a `Host`, it
//! has no hooks, fences or replica, and neither raises the thread's priority nor locks memory.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::AtomicU64;

use mio::Events;
use ostrakon_core::platform::earliest;
use ostrakon_core::{
    Closed, ConnId, DiskRequest, Duration, Event, FenceOutcome, FenceRequest, Instant, Leadership, Memory,
    Mount, NetRequest, Platform, Remains, Service,
};
use ostrakon_linux_shim::{clock, entropy};

use super::cipher::with_fastest_cipher;
use super::system::{EVENTS_MAX, LockedDevice, System};
use super::{HeapMemory, HostEvent, HostOptions, LoopExtension, Order, StartError};

/// Only a plain client may be embedded: a leader that the other program stalls would be fenced.
pub struct EmbeddedClient<S> {
    mount: Mount<HeapMemory, S>,
    platform: ClientPlatform,
}

impl<S: Service> EmbeddedClient<S> {
    /// `options` must come from [`HostOptions::client`].
    pub fn start(options: HostOptions, service: S) -> Result<Self, StartError> {
        let device = LockedDevice {
            device: options.device,
            lock: None,
            claim: None,
            guard: None,
            data_writes: AtomicU64::new(0),
        };
        let platform = ClientPlatform {
            system: System::start(&options.config, device, options.orders).map_err(StartError)?,
            events: Events::with_capacity(EVENTS_MAX),
        };

        let mount = Mount::new(
            clock::now(),
            options.config,
            entropy::bytes(),
            options.memory,
            service,
        );
        Ok(Self {
            mount: with_fastest_cipher(mount),
            platform,
        })
    }

    /// Waits for input, and clears the readiness of the descriptor.
    pub fn take_events(&mut self, wait: Duration) -> io::Result<()> {
        let ClientPlatform { system, events } = &mut self.platform;
        system.take_events(events, wait, |_| {})
    }

    /// Runs one loop iteration. Returns the time until the next, or `None` once unmounted.
    ///
    /// Of the extension's decisions, only its next deadline applies.
    pub fn turn(&mut self, extension: &mut impl LoopExtension<S>) -> Option<Duration> {
        let mount = &mut self.mount;
        self.platform.wait(mount, None);
        mount.turn(&mut self.platform);

        let system = &mut self.platform.system;
        for event in system.emitted.drain(..) {
            extension.hear(&event);
        }
        let steering = extension.turn(clock::now(), mount, false);
        system.follow_leader(mount);

        if system.ended(mount.has_ended()).is_some() {
            return None;
        }
        Some(system.begin_wait(earliest(&[mount.next_deadline(), steering.next_turn])))
    }
}

/// The descriptor becomes readable when there is input.
impl<S> AsRawFd for EmbeddedClient<S> {
    fn as_raw_fd(&self) -> RawFd {
        self.platform.system.poll.as_raw_fd()
    }
}

struct ClientPlatform {
    system: System,
    events: Events,
}

impl Platform for ClientPlatform {
    fn now(&self) -> Instant {
        clock::now()
    }

    /// Only delivers the input, because the other program does the waiting.
    fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, _deadline: Option<Instant>) {
        let system = &mut self.system;
        // The kernel may recreate the device at the same path, but our descriptor refers to the old one.
        if system.device_is_gone {
            mount.force();
        }
        if let Some(order) = system.new_order() {
            match order {
                Order::Stay => {}
                Order::Unmount => mount.unmount(clock::now()),
                Order::Force => mount.force(),
            }
            system.applied_command = order;
        }

        system.take_disk(mount, drop);
        system.net.turn(clock::now(), mount);
    }

    fn follow(&mut self, _leadership: Leadership) -> Option<Remains> {
        self.system.emit_pending();
        None
    }

    fn tell(&mut self, event: Event) {
        self.system.emit(HostEvent::Mount(event));
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.system.request_net(request)
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.system.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        self.system.send(conn, length);
        Ok(())
    }

    fn has_room(&mut self, conn: ConnId) -> bool {
        self.system.net.has_room(conn)
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        unreachable!("a plain client asked to fence {}", request.victim.ballot)
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        Some(self.system.disk_buffer())
    }

    fn disk(&mut self, request: DiskRequest) {
        self.system.submit(request);
    }
}
