//! Makes each finding appear and disappear, with a directory in place of `/`.

mod fences;
mod hazards;
mod machine;
mod service;
mod storage;

use std::path::PathBuf;
use std::process::Command;

use clap::Parser;
use ostrakon_daemon::setup::Options;
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::Volume;
use ostrakon_offline::format::{FormatOptions, format_with};
use ostrakon_sys::root::Root;
use ostrakon_sys::runtime::MountLock;

use super::*;
use crate::run;

/// A voter with a service and a data disk. `@` stands for the directory.
const HOOKS: &str = "--fence script:true --disk @/dev/sdb --on-elected true --on-deposed true";
const SERVICE: &str = "--fence script:true --disk @/dev/sdb -- true";

/// The findings besides hazards that must also come and go in a running voter's report.
const RISKS: &[&str] = &[
    "warning content: ^",
    "warning fence_agent: cannot fence another",
    "warning content: e2fsprogs",
];

#[derive(Parser)]
#[command(args_override_self = true)]
struct Line {
    #[command(flatten)]
    args: run::Args,
}

/// A host with a volume on sda, and an empty disk sdb.
struct Host {
    folder: tempfile::TempDir,
    addr: String,
}

impl Host {
    fn new() -> Self {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::Builder::new()
            .permissions(PermissionsExt::from_mode(0o700))
            .tempdir()
            .unwrap();
        // A child of another test may inherit a socket for a moment, so each host has its own address.
        let addr = format!("127.{}.{}.1:20340", fastrand::u8(1..), fastrand::u8(..));
        let host = Self { folder, addr };
        host.sh("disk sda; disk sdb").format(8);
        host
    }

    fn format(&self, clients_max: u32) {
        let options = FormatOptions {
            quorum_count: 1,
            clients_max,
            size: Some(2 << 20),
            force: false,
        };
        // The copy has no lock that such a child could hold.
        format_with(&self.path("new"), &options, None).unwrap();
        self.sh("cp new dev/sda; rm new");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().canonicalize().unwrap().join(name)
    }

    #[track_caller]
    fn sh(&self, script: &str) -> &Self {
        let all = format!("{}\nOWN={}\n{script}", include_str!("host.sh"), self.addr);
        let status = Command::new("sh")
            .args(["-c", &all])
            .current_dir(self.path(""))
            .status();
        assert!(status.unwrap().success(), "{script}");
        self
    }

    fn options(&self, line: &str) -> Options {
        let line = format!(
            "check @/dev/sda --pretend-sysfs @/sys/class/block/sda --server-addr {} {line}",
            self.addr
        );
        let words = shlex::split(&line.replace("@/", self.path("").to_str().unwrap())).unwrap();
        let args = Line::try_parse_from(words).unwrap().args;
        let mut options = args.options_of_run_or_mount(&ServiceFile::default()).unwrap();
        options.root = Root::at(&self.path(""));
        if let Some(service) = &mut options.service {
            service.name = Some("pg".to_owned());
        }
        options
    }

    /// The lock of a mount that runs on this host.
    fn lock(&self) -> MountLock {
        let volume = Volume::open(&self.path("dev/sda"), Access::Read).unwrap();
        self.options("")
            .runtime()
            .lock(volume.state().volume, ostrakon_linux_shim::entropy::rid())
            .unwrap()
    }

    /// `finding` is a level and a topic, or `hazard` and its name, and then words of the text or remedy.
    #[track_caller]
    fn expect(&self, is_there: bool, finding: &str, line: &str) {
        let (head, words) = finding.split_once(": ").unwrap();
        if let Some(name) = head.strip_prefix("hazard ") {
            return self.expect_hazard(is_there, name, words, line);
        }

        let (setup, findings) = Setup::examine_all(self.options(line));
        if setup.options.is_voter() && RISKS.iter().any(|start| finding.starts_with(start)) {
            let risks = [setup.risks(None), setup.tool_risks(), setup.disk_risks()].concat();
            let is_reported = risks.iter().any(|each| each.to_string().contains(words));
            assert_eq!(is_reported, is_there, "{finding}\n{line}\n{risks:#?}");
        }
        let label = |each: &Finding| {
            let level = if each.level == Level::NoFailover {
                "blocks"
            } else {
                level_name(each.level)
            };
            format!("{level} {}", json!(each.topic).as_str().unwrap())
        };
        let found = findings
            .iter()
            .any(|each| label(each) == head && each.to_string().contains(words));
        let all: Vec<_> = findings
            .iter()
            .map(|each| format!("{}: {each}", label(each)))
            .collect();
        assert_eq!(found, is_there, "{finding}\n{line}\n{all:#?}");
    }

    /// The finding comes and goes with these changes of the host.
    #[track_caller]
    fn changes(&self, finding: &str, line: &str, spoil: &str, mend: &str) {
        self.sh(spoil).expect(true, finding, line);
        self.sh(mend).expect(false, finding, line);
    }

    /// The finding comes and goes with the options. `line` has `[bad|good]` where they differ.
    #[track_caller]
    fn differs(&self, finding: &str, line: &str) {
        let [before, bad, good, after] = line.split(['[', '|', ']']).collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        self.expect(true, finding, &[before, bad, after].concat());
        self.expect(false, finding, &[before, good, after].concat());
    }
}

#[test]
fn rejects_invalid_option_combinations() {
    let host = Host::new();
    for (words, line) in [
        ("--ready notify", "--unit a [--ready notify|]"),
        ("its own user", "--unit a [--user root|]"),
        (
            "contained = true",
            "--filesystem /a=/b --ocf none:such [|--ocf-contained]",
        ),
        ("with docker", "--filesystem /a=/b -- [docker|true]"),
        ("could outlive ostrakon", "--fence scsi [--unit a|-- true]"),
        ("without data disks", "--fence scsi [|--disk none] -- true"),
        (
            "after the lease",
            "--fence lease --filesystem /a=/b [|--watchdog @/w] -- true",
        ),
        ("nothing stops", "--fence lease --unit a [|--watchdog @/w]"),
        ("cannot be combined", "--fence scsi [--fence lease|]"),
        ("does not stop processes", "--fence scsi [--on-elected a|]"),
        ("outlive a fenced", "--fence scsi --on-deposed a [--disk none|]"),
        ("uses none", "--fence scsi [--fence-param a|]"),
        (
            "starts could outlive the lease",
            "--fence lease --on-elected a [|--watchdog @/w]",
        ),
        ("would keep running", "--on-elected a [|--on-deposed b]"),
        ("needs --fence", "[|--fence lease]"),
        ("other hosts reach", "[--server-addr 127.0.0.1:0|]"),
        (
            "this many agents",
            "--fence script:true --fence script:false --fence-timeout-ms [100|200]",
        ),
        (
            "only to fence agents",
            "--fence-map @/map --fence [lease|script:true]",
        ),
        ("only with lease", "--watchdog @/w [|--fence lease]"),
        (
            "at once",
            "--fence lease --address 192.0.2.9/24@none [--io-timeout-ms 50|] -- true",
        ),
    ] {
        host.differs(&format!("refusal options: {words}"), line);
    }
}

#[test]
fn report_lists_all_findings_and_startup_verdict() {
    let host = Host::new();
    let file = &ServiceFile::default();
    let options = host.options("--fence script:true --watchdog @/none --disk @/gone -- '/no\x1b[2J'");
    let refusal = Setup::examine_for_start(options.clone()).1.accept().unwrap_err();
    let (setup, findings) = Setup::examine_all(options);
    let report = Report {
        setup,
        findings,
        file,
    };
    assert_eq!(report.verdict(), Some((Exit::Usage, refusal.why.to_string())));
    let json = report.json();
    let text = report.text();
    let findings = json["findings"].as_array().unwrap().iter();
    assert!(
        findings
            .clone()
            .all(|each| each["remedy"].is_null() == (each["level"] == "good"))
    );
    let refused = findings.filter(|each| each["level"] == "refusal" && each["topic"] != "port");
    assert_eq!(
        refused.map(|each| &each["topic"]).collect::<Vec<_>>(),
        ["options", "program", "disk", "watchdog"]
    );
    assert!(!text.contains('\x1b'));
    assert!(
        text.starts_with("refusal ") && text.matches("\ngood ").count() <= 2,
        "{text}"
    );
    let (_, end) = text.split_once("Only you can confirm:").unwrap();
    assert!(
        end.contains("drill") && !end.contains("initiator") && !end.contains("refusal"),
        "{end}"
    );
}

#[test]
fn startup_continues_after_warnings() {
    let host = Host::new();
    let told = || {
        format!(
            "{:?}",
            Setup::examine_for_start(host.options(SERVICE))
                .1
                .accept()
                .unwrap()
        )
    };
    assert!(told().contains("machine-id"));
    host.sh("rm sys/class/block/sda");
    assert_eq!(told(), "[]", "a trial on an image file");
}

#[test]
fn unknown_key_gets_suggestion_from_any_daemon() {
    let file = tempfile::NamedTempFile::with_suffix(".toml").unwrap();
    std::fs::write(&file, "listen-clent-urls = 'http://127.0.0.1:2379'").unwrap();
    let why = subject::Subject::of(&[file.path().into()]).err().unwrap().why;
    assert!(
        why.to_string().ends_with("Did you mean listen-client-urls?"),
        "{why}"
    );
}

#[test]
fn path_with_a_full_stop_stays_whole() {
    let host = Host::new();
    host.sh("mkdir 'vol. 2'; truncate -s 2M 'vol. 2/blank.img'");
    let refusal_of = |name: &str| {
        let options = Options {
            device: host.path(name),
            ..host.options("--fence script:true")
        };
        let (_, findings) = Setup::examine_all(options);
        let refusal = findings
            .iter()
            .find(|finding| finding.topic == Topic::Volume)
            .unwrap();
        (refusal.text.clone(), refusal.remedy.clone().unwrap())
    };

    let (text, remedy) = refusal_of("vol. 2/disk.img");
    assert!(text.contains("/vol. 2/disk.img: No such file"), "{text}");
    assert!(remedy.starts_with("Check the device name"), "{remedy}");

    let (text, remedy) = refusal_of("vol. 2/blank.img");
    assert!(
        text.ends_with("/vol. 2/blank.img holds no ostrakon volume"),
        "{text}"
    );
    assert!(
        remedy.starts_with("If it had one") && remedy.ends_with("(for two hosts)"),
        "{remedy}"
    );
}
