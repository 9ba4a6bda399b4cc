//! Runs one *mount*: one membership of the cluster under a fresh random ID (rid), from opening the volume
//! until the event loop ends. [`Node`] repeats this after an eviction or a lost device.

use std::sync::Arc;

use ostrakon_core::{Duration, Event, FenceParam, LogEntry, Rid, Unmounted, VolumeId};
use ostrakon_host::application::shutdown;
use ostrakon_host::{
    BootWait, ExtensionPair, HeapMemory, Heartbeat, Host, HostEvent, HostOptions, MirrorOptions, Notice,
    Order, Paced, StoreNews, with_store,
};
use ostrakon_linux_shim::disk::{Access, Stack};
use ostrakon_linux_shim::{clock, entropy};
use ostrakon_mirror::blocks::holder;
use ostrakon_offline::Volume;
use ostrakon_offline::reserved::application_label;
use ostrakon_placement::roster::Voter;
use ostrakon_placement::{
    ApplicationServer, Board, Grower, HealthMonitor, Member, Network, NodeService, VoterExtension, WriteTimes,
};
use ostrakon_sys::runtime::RuntimeDir;

use super::claim::claim;
use super::mirror::mirror_options;
use super::profile::{network_needs, profile, self_check, voter};
use super::reserve::{self, other_local_mount};
use super::seat::HeldSeat;
use super::stall::{BEAT_INTERVAL, StallWatch};
use super::{DiskWait, Node, failed};
use crate::report::{Notify, notify};
use crate::setup::{Cause, Failure, ReplicatedVolume, leader};

impl Node {
    /// Acquires all that a mount needs, and then runs it.
    ///
    /// 1. Open and check the volume again, because the device may have changed since the last mount.
    /// 2. Open it exclusively and, on a `--no-fence` volume, take this host's seat (leader slot).
    /// 3. Take the host-local mount lock, and only then register for `--fence scsi`, so that concurrent
    ///    mounts detect each other.
    /// 4. On the first mount, start the health monitors.
    /// 5. Run the event loop.
    pub(super) fn mount_once(&mut self) -> Result<Unmounted, Failure> {
        let Some((volume, stack)) = self.open()? else {
            return Ok(Unmounted::NeverMounted);
        };

        let options = &self.setup.options;
        self.setup.protect_images()?;
        let mut notices = self.setup.examine_device(&volume, &stack).accept()?;
        self.setup.examine_paths().accept()?;
        notices.append(&mut self.warnings);

        let application = self
            .application
            .map(|own| own.server_for(&self.setup, &volume))
            .transpose()?;
        let label = options.server_addr.and_then(|_| application_label(&volume));
        if let (Some(label), Some(_)) = (label, &self.setup.program) {
            return Err(Cause::Unusable.because(format_args!(
                "the volume belongs to the application {label}, which would be down while this host leads. \
                 Format another volume for this service"
            )));
        }

        let id = volume.state().volume;
        let rid = entropy::rid();
        if let (Some(program), false) = (&self.setup.program, self.carried.has_mounted) {
            program
                .service
                .probe(id)
                .map_err(|why| Cause::Host.because(why))?;
        }
        if volume.mirror().is_none() {
            RuntimeDir::default_dir().forget_mirror(&options.device);
        }

        // The mirror locks its replica, which takes the place of both the device claim and the seat.
        let mirror = mirror_options(options, &volume, &self.carried.mirror_health);
        let claim = match volume.mirror() {
            Some(_) => Ok(None),
            None => claim(&options.device, || other_local_mount(id, rid).is_some()),
        };
        notices.extend(claim.as_ref().err().cloned());

        let seat = match options.seat() {
            Some((number, holder)) if mirror.is_none() => {
                let Some(seat) = self.take_seat(number, holder, &volume, rid)? else {
                    return Ok(Unmounted::NeverMounted);
                };
                Some(seat)
            }
            _ => None,
        };

        let replicated = ReplicatedVolume::of(&volume);
        let barrier = volume.state().unmount_barrier;
        self.reporter.begin(rid, id, options.server_addr);
        let leader = if options.is_scsi() { leader(&volume) } else { None };

        let mut host = HostOptions {
            claim: claim.ok().flatten(),
            ..self.host_options(volume, rid)?
        };
        if options.is_scsi() && !self.reserve(&mut host, leader, &mut notices)? {
            return Ok(Unmounted::Forced);
        }
        self.carried.has_mounted = true;

        let param = host.config.voter.map(|voter| voter.fence_param);
        self.start_monitors(id, replicated, param.unwrap_or_default())?;
        if let Some(health) = &mut self.carried.health {
            health.components.application.required = label.map(|label| label.to_string());
            if let Some(fence_config) = &host.means {
                let known = self.application.map(|own| own.spec.label()).or(label);
                health
                    .components
                    .application
                    .watch_host(known, fence_config, &self.orders);
            }
            if let (Some(own), Some(fence_config)) = (self.application, &host.means) {
                health.components.application.start(
                    own.spec.label(),
                    fence_config,
                    own.client_hosts,
                    &self.orders,
                );
            }
        }

        self.run_event_loop(host, application, seat.as_ref(), mirror, &notices, barrier)
    }

    /// Opens the volume. `None` if shutdown was requested meanwhile.
    fn open(&self) -> Result<Option<(Volume, Stack)>, Failure> {
        let _wait = DiskWait::for_volume(&self.setup.options);
        self.setup
            .options
            .open(Access::ReadWrite, || self.keeps_waiting())
    }

    /// Whether to keep waiting before the mount, that is, no shutdown was requested. Also feeds systemd's
    /// watchdog.
    pub(super) fn keeps_waiting(&self) -> bool {
        if notify::heartbeat_interval().is_some() {
            self.reporter.notify().send("WATCHDOG=1");
        }
        self.orders.standing() == Order::Stay
    }

    fn host_options(&self, volume: Volume, rid: Rid) -> Result<HostOptions, Failure> {
        let id = volume.state().volume;
        let geometry = volume.state().geometry;
        let lock = RuntimeDir::default_dir().lock(id, rid);
        let lock = lock.map_err(failed("cannot acquire this node's lock file"))?;
        lock.note_device(&self.setup.options.device);

        let mut config = self.setup.options.config(rid);
        if let Some(voter) = &mut config.voter {
            voter.linger = self.linger;
        }
        let fence_config = self.setup.fence_config(id, rid);
        Ok(HostOptions {
            boot_wait: fence_config
                .as_ref()
                .and_then(|config| BootWait::begin(config, &volume)),
            config,
            device: volume.into_device(),
            lock: Some(lock),
            claim: None,
            memory: match config.voter {
                Some(_) => HeapMemory::clients(geometry.clients_max),
                None => HeapMemory::none(),
            },
            means: fence_config,
            orders: self.orders.clone(),
            program: self.setup.program.clone(),
            guard: self.guard.clone(),
            hooks: self.setup.hooks.clone(),
            heartbeat: None,
        })
    }

    /// Registers a voter's reservation key. `false` if shutdown was requested meanwhile.
    fn reserve(
        &self,
        host: &mut HostOptions,
        leader: Option<LogEntry>,
        notices: &mut Vec<Notice>,
    ) -> Result<bool, Failure> {
        let (Some(fence_config), Some(voter)) = (&mut host.means, &mut host.config.voter) else {
            return Ok(true);
        };

        debug_assert!(host.lock.is_some(), "the mount lock precedes the registration");
        let registered = reserve::register(self, fence_config, host.claim.is_some());
        let Ok(Some(reservation)) = registered else {
            // A mount that never wrote is never fenced, so its lock file is not needed. Remove it, or
            // endless restarts would pile them up.
            if let Some(lock) = &host.lock {
                lock.remove();
            }
            return registered.map(|_| false);
        };

        if host.claim.is_none() {
            // An earlier mount had the claim, and is gone now.
            notices.retain(|notice| !matches!(notice, Notice::DeviceInUse(_)));
            host.claim = claim(&fence_config.device, || false).ok().flatten();
        }

        voter.fence_param = reservation.param();
        let mismatch = leader.and_then(|leader| reservation.mismatch(&leader));
        notices.extend(mismatch.map(Notice::NotFenceable));
        fence_config.reservation = Some(Arc::new(reservation));
        Ok(true)
    }

    /// Starts the monitors that outlive a mount, if they are not running yet: a voter's health checks,
    /// the comparison of its I/O timeout with the other voters', and the placement of its service.
    fn start_monitors(
        &mut self,
        volume: VolumeId,
        replicated: Option<ReplicatedVolume>,
        param: FenceParam,
    ) -> Result<(), Failure> {
        let options = &self.setup.options;
        if let (Some(addr), None) = (options.server_addr, &self.carried.write_times) {
            self.carried.write_times = Some(WriteTimes::new(
                volume,
                addr,
                options.io_timeout,
                self.orders.clone(),
            ));
        }

        if let (Some(addr), None) = (options.server_addr, &self.carried.health) {
            let check = self_check(self.setup.clone(), param, replicated);
            let network = Network::watch(network_needs(options, addr), self.orders.clone());
            let network = network.map_err(failed("cannot monitor the network"))?;
            let grower = Grower::new(options.device.clone(), options.replica.clone(), &self.orders);
            let own = Voter {
                application: self
                    .application
                    .map(|application| application.spec.label().to_string()),
                ..voter(options, addr)
            };

            let health = HealthMonitor::watch(volume, own, network, check, grower, &self.orders);
            let health = self.carried.health.insert(health);
            health.components.gateway = self.gateway_health.clone();
            if options.replica.is_some() {
                health.components.mirror = Some(Arc::clone(&self.carried.mirror_health));
            } else {
                health.components.cloned_disk.probe(&options.device);
            }
        }

        if let (Some(service), Some(health), None) =
            (&options.service, &self.carried.health, &self.carried.member)
        {
            let policy = service.policy.clone();
            let orders = self.orders.clone();
            let network = health.components.network.clone();
            let member = Member::new(policy, &service.parts, volume, orders, network, profile(options));
            self.carried.member = Some(member.map_err(failed("cannot monitor the service"))?);
        }
        Ok(())
    }

    /// Runs the event loop until the mount ends. `notices` are emitted right after the `started` event.
    fn run_event_loop(
        &mut self,
        mut host: HostOptions,
        application: Option<ApplicationServer>,
        seat: Option<&HeldSeat>,
        mirror: Option<MirrorOptions>,
        notices: &[Notice],
        barrier: u64,
    ) -> Result<Unmounted, Failure> {
        let reservation = host
            .means
            .as_ref()
            .and_then(|fence_config| fence_config.reservation.clone());
        host.heartbeat =
            heartbeat().map_err(failed("cannot create the thread that monitors the event loop"))?;

        let mut service = with_store(Board::default());
        service.backend.memory().cache_size = self.setup.options.cache_size();
        debug_assert!(
            seat.is_none() || mirror.is_none(),
            "a replica takes the place of the held seat"
        );
        let replica_seat = mirror
            .as_ref()
            .map(|mirror| (mirror.settings.seat, holder(mirror.settings.seat)));
        if let Some((number, holder)) = seat.map(|seat| (seat.number, seat.holder)).or(replica_seat) {
            service.backend = service.backend.with_seat(number, holder);
        }

        // This is set only if the node runs an application, whose shutdown begins when the node unmounts.
        let own_volume = application
            .as_ref()
            .and(host.means.as_ref())
            .map(|fence_config| fence_config.volume);
        let service = NodeService {
            built_in: service,
            application,
        };

        let mut host = Host::start(host, service).map_err(|error| Cause::Host.because(error.to_string()))?;
        if let Some(mirror) = mirror {
            host.use_mirror(mirror)
                .map_err(failed("cannot listen for the other replica's connection"))?;
        } else if let Some(health) = &mut self.carried.health {
            let io_timeout = self.setup.options.io_timeout;
            health
                .components
                .cloned_disk
                .attach(host.device(), io_timeout, &self.orders);
        }

        // Unless the seat is quiet, a write of an earlier mount may land for one more I/O timeout, and this
        // node must not lead until then.
        if seat.is_some_and(HeldSeat::is_quiet) {
            host.skip_seat_wait();
        } else if let (Some(_), Some(health)) = (seat, &mut self.carried.health) {
            health.wait_until(clock::now() + self.setup.options.io_timeout);
        }
        if let Some(service) = &self.setup.options.service {
            host.set_process(service.process.clone());
        }

        let on_event = |event| {
            self.reporter.emit(&event);
            if let (Some(volume), HostEvent::Mount(Event::Unmounting)) = (own_volume, &event)
                && self.orders.standing() != Order::Stay
            {
                shutdown::begin(volume);
            }
            if event == HostEvent::Mount(Event::Started) {
                let silencing = self.setup.options.fence_methods().map(Notice::Silencing);
                for notice in silencing.into_iter().chain(notices.iter().cloned()) {
                    self.reporter.emit(&HostEvent::Notice(notice));
                }
            }
        };

        let member = self.carried.member.as_mut();
        let mut monitors = self
            .carried
            .health
            .as_mut()
            .map(|health| VoterExtension { health, member });
        let mut controller = ExtensionPair(self.carried.write_times.as_mut(), monitors.as_mut());
        let ended = host.run_steered(&mut StoreNews::new(&mut Paced::new(&mut controller)), on_event);
        self.carried.ending = host.program_ending().or(self.carried.ending);
        let how = ended.map_err(failed("cannot wait for events"))?;

        // If no write of this mount can still land, the next mount need not wait for the seat.
        if let Some(seat) = seat
            && !host.may_write_late()
        {
            seat.end_quietly();
        }
        if let Some(reservation) = &reservation {
            // A fenced host may fail to step down before it notices that its key is gone.
            self.carried.registers_again = reservation.lost().is_some() || how == Unmounted::NotSteppedDown;
            reserve::unregister(&self.setup.options.device, reservation, how, barrier);
        }
        Ok(how)
    }
}

/// The event loop's heartbeat under a service manager. It goes to the manager's watchdog if that is
/// enabled, and otherwise to a [`StallWatch`].
fn heartbeat() -> std::io::Result<Option<Heartbeat>> {
    let every = |interval: std::time::Duration| Duration(interval.as_micros() as u64);
    let notify = Notify::from_environment();
    Ok(match notify::heartbeat_interval() {
        Some(interval) => Some((every(interval), Box::new(move || notify.send("WATCHDOG=1")))),
        None if notify.has_manager() => {
            let watch = StallWatch::start()?;
            let beat = move || {
                watch.beat();
                true
            };
            Some((every(BEAT_INTERVAL), Box::new(beat)))
        }
        None => None,
    })
}
