//! Each cell of the proof's table, with a mock kernel.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use ostrakon_core::{Rid, VolumeId};

use super::Occasion::{DeadNode, Deposed, ProgramEnded, Registering};
use super::probes::Probes;
use super::proof::prove_with;
use super::*;
use crate::devices::{self, Device};
use crate::runtime::{Found, MountLock, Note, RuntimeDir};

const OCCASIONS: [Occasion; 4] = [ProgramEnded, Deposed, DeadNode, Registering];
const W: Duration = Duration::from_secs(3600);
const VOLUME: VolumeId = VolumeId([1; 16]);

/// A host with one leftover resource.
struct FakeHost {
    fault: &'static str,
    asked: RefCell<Vec<&'static str>>,
    added: Added,
    errors: DiskErrors,
    runtime: RuntimeDir,
    lock: MountLock,
    _folder: tempfile::TempDir,
}

fn rid() -> Rid {
    Rid::new(7).unwrap()
}

fn device(number: &str) -> BTreeSet<Device> {
    [devices::number(number).unwrap()].into()
}

impl FakeHost {
    fn with(fault: &'static str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let runtime = RuntimeDir::at(folder.path());
        let lock = runtime.lock(VOLUME, rid()).unwrap();
        let hooked = runtime.hooked(VOLUME, rid());
        let address = if fault == "hook's address" {
            "127.0.0.1"
        } else {
            ""
        };
        fs::write(Added::note(&hooked), format!("4095:2\n{address}")).unwrap();
        Self {
            fault,
            asked: RefCell::default(),
            added: Added::read(&hooked),
            errors: DiskErrors::watch(),
            runtime,
            lock,
            _folder: folder,
        }
    }

    fn has(&self, fault: &str) -> Option<String> {
        (self.fault == fault).then(|| fault.to_owned())
    }

    fn ask(&self, fault: &'static str) -> Option<String> {
        self.asked.borrow_mut().push(fault);
        self.has(fault)
    }

    /// Proves a footprint that has touched everything.
    fn prove(&self, occasion: Occasion, change: fn(&mut Footprint<'_>)) -> Result<(), Leftover> {
        let mut footprint = Footprint {
            mounted: device("4095:1"),
            units: Some(self),
            errors: Some(&self.errors),
            open_device: self.has("open").map(|_| OpenDevice::Seen),
            addresses: Some(AddressesBefore::Noted("/nonexistent".into())),
            stuck_address: self.has("stuck address"),
            not_stopped: self.has("agent"),
            mount_tracking: match self.fault {
                "late" => MountTracking::Late,
                "killed" => MountTracking::Killed,
                _ => MountTracking::Complete,
            },
            hook: Some(DueHook {
                command: Some(if self.fault == "hook" { "false" } else { "true" }),
                environment: Vec::new(),
                owner: HookOwner::ThisNode {
                    hooked: None,
                    added: &self.added,
                },
            }),
            lock: Some(&self.lock),
            ..Footprint::on(Path::new("/volume"), &Disks::All, W)
        };
        change(&mut footprint);
        prove_with(&footprint, occasion, self)
    }

    fn has_note(&self, note: Note) -> bool {
        self.runtime.has_note(VOLUME, rid(), note)
    }
}

impl Probes for FakeHost {
    fn held(&self, devices: &BTreeSet<Device>) -> Option<String> {
        let all = [
            ("4095:1", "mount"),
            ("4095:2", "hook's mount"),
            ("4095:3", "unit"),
        ];
        self.ask(
            all.iter()
                .find(|(number, _)| device(number).is_subset(devices))?
                .1,
        )
    }

    fn busy(&self, _: &Disks, _: &Path) -> Option<String> {
        self.ask("user")
    }

    fn writer(&self, _: &Disks, _: &Path) -> Option<String> {
        self.ask("user")
    }

    fn write_out(&self, _: &Disks, _: &BTreeSet<std::path::PathBuf>) -> Option<String> {
        self.ask("cache").or_else(|| self.ask("share"))
    }

    fn write_out_disks(&self, _: &Disks) -> Option<String> {
        self.ask("cache")
    }

    fn write_out_shares(&self, _: &BTreeSet<std::path::PathBuf>) -> Option<String> {
        self.ask("share")
    }

    fn unsent(&self) -> Option<String> {
        self.ask("socket")
    }

    fn wait_out(&self, _: &DiskErrors, _: Duration) -> Option<String> {
        self.ask("socket").or_else(|| self.ask("W after errors"))
    }

    fn lost_connection(&self, _: &Disks) -> Option<String> {
        self.ask("path")
    }

    fn new_address(&self, _: &AddressesBefore) -> std::io::Result<Option<std::net::IpAddr>> {
        match self.has("netlink") {
            Some(why) => Err(std::io::Error::other(why)),
            None => Ok(self.ask("address").map(|_| [192, 0, 2, 1].into())),
        }
    }

    fn has_failed(&self, _: &Disks) -> bool {
        self.fault == "unreadable"
    }

    fn wait(&self, time: Duration) {
        assert!(time > W / 2);
        self.ask("W");
    }
}

impl Units for FakeHost {
    fn uppermost(&self) -> BTreeSet<Device> {
        device("4095:3")
    }

    fn loop_device(&self) -> Option<String> {
        self.has("loop")
    }
}

#[test]
fn each_stop_scenario_detects_its_leftovers() {
    // A letter for each of the `OCCASIONS` that fails.
    for (fault, cells) in [
        ("nothing", "...."),
        ("stuck address", "P..."),
        ("address", "P.M."),
        ("netlink", "P.M."),
        ("agent", "P.M."),
        ("mount", "P.M."),
        ("late", "P..."),
        ("killed", "P..."),
        ("hook", ".DM."),
        ("hook's address", ".DM."),
        ("hook's mount", ".DM."),
        ("unit", "...R"),
        ("loop", "...R"),
        ("user", "PDMR"),
        ("cache", "PDMR"),
        ("share", "PDM."),
        ("open", "P..R"),
        ("socket", "PDMR"),
        ("path", "PD.."),
    ] {
        let scene = FakeHost::with(fault);
        for (occasion, cell) in OCCASIONS.into_iter().zip(cells.chars()) {
            let result = scene.prove(occasion, |_| {});
            assert_eq!(result.is_ok(), cell == '.', "{fault}, {occasion:?}: {result:?}");
        }
    }
}

#[test]
fn leftover_checks_run_in_order_when_applicable() {
    let expect = |occasion, change, asked: &str| {
        let scene = FakeHost::with("nothing");
        assert_eq!(scene.prove(occasion, change), Ok(()));
        assert_eq!(scene.asked.borrow().join(", "), asked);
    };
    let writes = "cache, share, socket, W after errors, path";
    expect(ProgramEnded, |_| {}, &format!("mount, user, address, {writes}"));
    expect(
        ProgramEnded,
        |it| it.hook_follows = true,
        &format!("mount, address, {writes}"),
    );
    expect(
        ProgramEnded,
        |it| it.has_failed = true,
        &format!("mount, user, address, {writes}, W"),
    );
    expect(
        ProgramEnded,
        |it| (it.reaches_disks, it.errors, it.addresses) = (false, None, None),
        "mount, user, share",
    );
    expect(Deposed, |_| {}, &format!("hook's mount, user, {writes}"));
    let undoing = "mount, hook's mount, address";
    let disks = "user, cache, share, socket";
    expect(DeadNode, |_| {}, &format!("{undoing}, {disks}, W"));
    expect(DeadNode, |it| it.had_service = false, &format!("{undoing}, W"));
    expect(DeadNode, |it| it.is_alone_on_host = false, &format!("{disks}, W"));
    expect(Registering, |_| {}, "unit, user, cache, socket, W, unit, user");
    let scene = FakeHost::with("unreadable");
    assert_eq!(scene.prove(ProgramEnded, |_| {}), Ok(()));
    assert_eq!(scene.asked.borrow().last(), Some(&"W"));
}

#[test]
fn leftovers_are_recorded_for_next_start() {
    // The lock file, the note of addresses, and the note of writes.
    for (faults, files) in [
        (&["nothing"][..], [true, false, false]),
        (&["killed", "netlink"], [true, true, false]),
        (&["cache", "share", "socket", "path"], [true, false, true]),
        (
            &[
                "stuck address",
                "agent",
                "mount",
                "user",
                "late",
                "address",
                "open",
            ],
            [false; 3],
        ),
    ] {
        for fault in faults {
            let scene = FakeHost::with(fault);
            scene.lock.set_note(Note::Addresses, true);
            let _ = scene.prove(ProgramEnded, |_| {});
            let has_lock = !matches!(scene.runtime.look(VOLUME, rid()), Found::Unknown);
            let found = [
                has_lock,
                scene.has_note(Note::Addresses),
                scene.has_note(Note::Writes),
            ];
            assert_eq!(found, files, "{fault}");
        }
    }
}

#[test]
fn resources_used_by_dead_node_are_read_from_its_state_files() {
    let scene = FakeHost::with("nothing");
    let read = || Footprint::on(Path::new(""), &Disks::All, W).with_notes_of(&scene.runtime, VOLUME, rid());
    assert!(read().mounted.is_empty() && read().not_stopped.is_none() && !read().had_service);
    notes::mounted(&scene.lock, &device("7:1"));
    notes::agent_runs(&scene.lock, true);
    scene.lock.set_note(Note::HasService, true);
    scene.lock.note(Note::Unmounted, "mounted 7:2");
    assert_eq!(device_note::text(&read().mounted), "mounted 7:1 7:2");
    assert!(read().not_stopped.is_some() && read().had_service);
}

#[test]
fn hook_of_dead_node_is_retried_until_success() {
    let scene = FakeHost::with("nothing");
    let hooked = scene.runtime.hooked(VOLUME, rid());
    fs::write(&hooked, "").unwrap();
    let run = |command| {
        let of = HookOwner::DeadNode {
            hooked: &hooked,
            timeout: W,
        };
        DueHook {
            command,
            environment: Vec::new(),
            owner: of,
        }
        .run(&scene)
    };
    assert_eq!(run(None), Some(Leftover::HookFailed("not given".to_owned())));
    assert!(run(Some("false")).is_some());
    assert_eq!(run(Some("true")), None);
    assert_eq!(run(Some("false")), None);
    assert_eq!(*scene.asked.borrow(), ["hook's mount"]);
}
