//! What the documented commands produce. Today's program runs each `format` command of the previous release's
//! guides, and the volume must suit the reader of that guide: its firmware example, or a Linux host.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use ostrakon_harness::cargo::{binary_under_test, cargo, target_dir, workspace};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::{output, succeed};
use ostrakon_harness::released::{self, PREVIOUS};
use ostrakon_harness::wait::retry;
use ostrakon_released::Trial;

/// The only hosted example that leads a store.
const STORE_EXAMPLE: &str = "tests/released/examples/store_firmware.rs";

/// The size of a device that a command only names.
const DEVICE_SIZE: &str = "8M";

/// The examples of the previous release, built against today's libraries with the features of firmware.
struct Firmware {
    elector: PathBuf,
    voter: PathBuf,
    store: PathBuf,
}

struct KilledOnDrop(Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn check() -> Result<()> {
    let program = binary_under_test();
    let firmware = build_firmware()?;
    let commands = format_options()?;

    for options in &commands {
        check_command(program, options, &firmware).during(format!(
            "`ostrakon format DEVICE {options}` from the guides of {PREVIOUS}"
        ))?;
    }

    let has_voter = commands
        .iter()
        .any(|options| clients_max(options).is_some_and(|count| count != "0"));
    ensure(has_voter, || {
        format!("the guides of {PREVIOUS} have no command for a voter in firmware")
    })?;
    println!("guides of {PREVIOUS}: {} commands work", commands.len());
    Ok(())
}

/// The options of each complete `format` command in the manual of the previous release.
fn format_options() -> Result<BTreeSet<String>> {
    const COMMAND: &str = "(ostrakon |`)format [^ -]+ [^`#|]*--quorum-count [0-9]+[^`#|]*";
    let mut grep = Command::new("git");
    grep.current_dir(workspace())
        .args(["grep", "-ohE", COMMAND, PREVIOUS, "--", "*.md"]);
    let options = |line: &str| Some(line[line.find("--")?..].trim().to_owned());
    Ok(output(&mut grep)?.lines().filter_map(options).collect())
}

/// Only the guides for firmware give this option.
fn clients_max(options: &str) -> Option<&str> {
    options
        .split(' ')
        .skip_while(|word| *word != "--clients-max")
        .nth(1)
}

fn check_command(program: &Path, options: &str, firmware: &Firmware) -> Result<()> {
    let formatted = |more: &str| -> Result<Trial> {
        let trial = Trial::new(program)?;
        let size = if options.contains("--size") {
            String::new()
        } else {
            format!("--size {DEVICE_SIZE}")
        };
        trial.run(&format!("format IMAGE {options} {size} {more}"))?;
        Ok(trial)
    };
    match clients_max(options) {
        Some("0") => lead(&formatted("")?, &firmware.elector, None).map(drop),
        Some(_) => {
            let trial = formatted("")?;
            lead(
                &trial,
                &firmware.voter,
                Some(trial.cluster.free_addr()?.to_string()),
            )?;
            // The store's guide adds its options to any command, and recommends `upgrade` after each release.
            for store in ["--store", "--store --store-for-firmware"] {
                let trial = formatted(store)?;
                trial.run("upgrade IMAGE")?;
                let addr = trial.cluster.free_addr()?.to_string();
                let _leader: KilledOnDrop = lead(&trial, &firmware.store, Some(addr))?;
                trial
                    .run("kv put IMAGE town Delphi")
                    .during(format!("a put after {store}"))?;
            }
            Ok(())
        }
        None => {
            let format = formatted("")?.status()?["store"]["label"]["version"].as_u64();
            let expected: Option<u64> = if options.contains("--kv-volume-bytes") {
                // This prepares a card for firmware.
                Some(3)
            } else {
                options.contains("--store").then_some(4)
            };
            ensure(format == expected, || {
                format!("found store format {format:?}, expected {expected:?}")
            })
        }
    }
}

/// Starts an example on the image, and waits until it leads.
fn lead(trial: &Trial, example: &Path, addr: Option<String>) -> Result<KilledOnDrop> {
    let log = trial.cluster.dir().join("firmware.log");
    let mut command = Command::new(example);
    command.arg("run").arg(trial.cluster.image()).args(addr);
    command
        .stdin(Stdio::piped())
        .stdout(File::create(&log).during("creating a log")?);
    let process = KilledOnDrop(
        command
            .spawn()
            .during(format!("starting {}", example.display()))?,
    );
    retry("the firmware to lead", || {
        let text = fs::read_to_string(&log).during("reading the log")?;
        ensure(text.contains("ACTIVE"), || text)
    })?;
    Ok(process)
}

/// A package of its own, because the workspace would enable `store-large`.
fn build_firmware() -> Result<Firmware> {
    let directory = target_dir().join("guides");
    let today = workspace();
    let sources = released::sources(PREVIOUS)?;

    let mut manifest = format!(
        "[workspace]\n[package]\nname = 'guides'\nedition = '2024'\n[dependencies]\n\
         ostrakon-core.path = '{0}/core'\n\
         ostrakon-kit = {{ path = '{0}/core/kit', features = ['voter', 'blocking', 'store'] }}\n",
        today.display()
    );
    let mut add = |name: &str, source: &str| -> PathBuf {
        let source = sources.join(source);
        manifest += &format!("[[bin]]\nname = '{name}'\npath = '{}'\n", source.display());
        directory.join("target/debug").join(name)
    };
    let firmware = Firmware {
        elector: add("elector", "core/examples/no_network.rs"),
        voter: add("voter", "core/examples/two_controllers.rs"),
        store: add("store", STORE_EXAMPLE),
    };

    fs::create_dir_all(&directory)
        .and_then(|()| fs::write(directory.join("Cargo.toml"), manifest))
        .and_then(|()| fs::copy(today.join("Cargo.lock"), directory.join("Cargo.lock")))
        .during("writing a package of the examples")?;
    let mut command = cargo("build --offline --target-dir target");
    succeed(
        command
            .current_dir(&directory)
            .env("RUSTFLAGS", "--cap-lints=allow"),
    )?;
    Ok(firmware)
}
