//! `ostrakon check`: runs the preflight checks of `setup`, and prints the findings as text or JSON.
//! Startup runs a subset of the same checks, and fails on a *refusal*, a fatal finding. `subject` adds
//! findings about the systemd unit's environment.

mod subject;
#[cfg(test)]
mod tests;

use std::ffi::OsString;

use ostrakon_daemon::setup::{
    Cause, Failure, FileUsage, Finding, Findings, GatewaySetup, Level, NeededFile, Options, OwnUnit, Setup,
    Topic, left_to_operator,
};
use ostrakon_linux_shim::untrusted::{printable, printable_json, printable_message};
use serde_json::{Value, json};

use self::subject::{Subject, split_program};
use super::daemon::Daemon;
use super::service::file::ServiceFile;
use super::service::plan;
use super::{Command, Exit, advice, etcd, show};

/// `typed` holds the arguments after `ostrakon check`.
pub(super) fn run(typed: &[OsString]) -> Result<Exit, Exit> {
    let subject = Subject::of(typed).map_err(|failure| refuse(&failure))?;

    let files = subject.file.paths().flat_map(std::path::absolute);
    let mut needs: Vec<_> = files
        .map(|path| NeededFile::new("the file", &path, FileUsage::Read))
        .collect();

    let (mut options, gateway) = match subject.daemon {
        Daemon::Etcd => {
            gateway_options(&subject, &mut needs).map(|(options, gateway)| (options, Some(gateway)))?
        }
        Daemon::Mount | Daemon::Run => (node_options(&subject)?, None),
    };
    options.managed_directories = subject
        .unit
        .iter()
        .flat_map(OwnUnit::managed_directories)
        .collect();
    options.hidden_directories = subject
        .unit
        .iter()
        .flat_map(OwnUnit::hidden_directories)
        .collect();

    let (setup, mut findings) = Setup::examine_all(options);
    if let Some(gateway) = gateway {
        gateway.examine(&setup.options, &mut findings);
    }
    if let Some(unit) = &subject.unit {
        unit.examine(&setup.options, needs, &subject.variables, &mut findings);
    }

    let report = Report {
        setup,
        findings,
        file: &subject.file,
    };
    // Only a `--json` on the command line counts. In a configuration it selects the event format.
    Ok(report.print(split_program(typed).0.iter().any(|word| word == "--json")))
}

fn node_options(subject: &Subject) -> Result<Options, Exit> {
    let arguments = [&["ostrakon".into(), "check".into()], &subject.arguments[..]].concat();
    let Command::Check(args) = super::parse(super::syntax(), &arguments, &subject.file)?.command else {
        unreachable!("the second word selects the command");
    };

    let options = match subject.daemon {
        Daemon::Run => args.options_of_run_or_mount(&subject.file),
        Daemon::Mount | Daemon::Etcd => args.options_of_run_or_mount(&ServiceFile::default()),
    };
    options.map_err(|why| refuse(&Cause::Options.because(why)))
}

/// Parses the options of `ostrakon etcd`, and adds the gateway's files and Unix sockets to `needs`.
fn gateway_options(subject: &Subject, needs: &mut Vec<NeededFile>) -> Result<(Options, GatewaySetup), Exit> {
    let parsed =
        etcd::parse(&subject.arguments, &subject.variables).map_err(|why| refuse(&subject.explain(why)))?;

    let settings = &parsed.settings;
    needs.extend(
        settings
            .files()
            .map(|(option, path)| NeededFile::new(option, path, FileUsage::Read)),
    );
    needs.extend(
        settings
            .listeners()
            .filter_map(|(option, url)| Some(NeededFile::new(option, url.path()?, FileUsage::Create))),
    );

    let gateway = GatewaySetup {
        listeners: settings
            .listeners()
            .filter_map(|(option, url)| Some((option, url.addr()?)))
            .collect(),
        files: etcd::check_gateway_files(&parsed, &subject.arguments, &subject.variables),
        clients: settings.clients(),
        limits: settings.chosen_limits(),
        notes: parsed.notes,
    };
    Ok((parsed.options, gateway))
}

/// Reports any command's unusable arguments, and returns the exit code. `check --json` also prints a JSON
/// report.
pub(super) fn refuse(Failure { cause, why }: &Failure) -> Exit {
    // The arguments could not be parsed, so look for `--json` in the raw command line.
    let mut words = std::env::args_os().skip(1).take_while(|word| word != "--");
    if words.next().is_some_and(|word| word == "check") && words.any(|word| word == "--json") {
        let finding = json!({
            "level": "refusal",
            "topic": Topic::Options,
            "message": why.to_string(),
            "remedy": "Correct the error, and check again",
            "hazard": null,
            "blocks_fail_over": true,
        });
        let document =
            json!({ "ok": false, "would_start": false, "plan": null, "findings": [finding], "confirm": [] });
        show::print_line(&printable_json(&document.to_string()));
    }
    Exit::from(*cause).because(why)
}

struct Report<'a> {
    setup: Setup,
    findings: Findings,
    file: &'a ServiceFile,
}

impl Report<'_> {
    fn print(&self, as_json: bool) -> Exit {
        let printed = show::print_text(&if as_json {
            printable_json(&self.json().to_string())
        } else {
            self.text()
        });
        self.verdict().map_or(printed, |(exit, why)| exit.because(why))
    }

    /// Why the setup cannot work, if so. A refusal gets the exit code that a real start would return.
    fn verdict(&self) -> Option<(Exit, String)> {
        if let Err(refusal) = self.findings.accept() {
            return Some((refusal.cause.into(), self.file.locate(refusal.why).to_string()));
        }

        // Startup would succeed, but `check` still fails if a finding prevents a failover.
        let first = self
            .findings
            .iter()
            .find(|finding| finding.level == Level::NoFailover)?;
        Some((
            Exit::Failed,
            format!(
                "this host would start, but failover would not work: {}",
                printable(&first.text)
            ),
        ))
    }

    /// What `run` would do, unless it refuses.
    fn plan(&self) -> Option<String> {
        self.findings.accept().ok()?;
        let program = self.setup.program.as_ref()?;
        let service = self.setup.options.service.as_ref()?;
        Some(plan::describe(
            program,
            &service.policy,
            self.setup.options.fence_methods()?,
            &service.process,
        ))
    }

    /// A finding's message, with the location of the offending option in the configuration file.
    fn message(&self, finding: &Finding) -> String {
        let is_located = match finding.level {
            Level::Refusal(_) => true,
            Level::Warning | Level::Risk | Level::NoFailover => finding.culprit.is_some(),
            Level::Good => false,
        };
        let problem = finding.problem();
        advice::complete(&if is_located {
            self.file.locate(problem).text
        } else {
            problem.text
        })
    }

    fn text(&self) -> String {
        // The indentation matches the nine columns that the level takes below.
        const NEXT_LINE: &str = "\n         ";

        let mut text = String::new();
        for wanted in ["refusal", "warning"] {
            for finding in self
                .findings
                .iter()
                .filter(|finding| level_name(finding.level) == wanted)
            {
                let mark = if finding.level == Level::NoFailover {
                    "NO FAILOVER: "
                } else {
                    ""
                };
                text += &format!("{wanted:<9}{mark}{}", printable(self.message(finding)));
                text.extend(finding.advice().iter().map(|remedy| {
                    format!(
                        "{NEXT_LINE}-> {}",
                        printable_message(&advice::complete(remedy)).replace('\n', NEXT_LINE)
                    )
                }));
                text.push('\n');
            }
        }

        // The operator knows this host's settings, but not what the fence devices, the leader and systemd have answered.
        let (answers, others): (Vec<_>, Vec<_>) = (self.findings.iter())
            .filter(|finding| finding.level == Level::Good)
            .partition(|finding| {
                matches!(
                    finding.topic,
                    Topic::FenceStatus | Topic::SharedDisk | Topic::Copy | Topic::Unit
                )
            });
        for answer in answers {
            text += &format!("good     {}\n", printable(self.message(answer)));
        }
        text += &format!("good     {} more findings, which --json lists\n", others.len());
        text.extend(self.plan().map(|plan| format!("\n{plan}\n")));

        text += "\nOnly you can confirm:";
        text.extend(
            left_to_operator(&self.setup.options)
                .iter()
                .map(|statement| format!("\n  - {}", printable(advice::complete(statement)))),
        );
        text
    }

    fn json(&self) -> Value {
        let findings = self.findings.iter().map(|finding| {
            json!({
                "level": level_name(finding.level),
                "topic": finding.topic,
                "message": self.message(finding),
                "remedy": finding.advice().as_deref().map(advice::complete),
                "hazard": finding.hazard.map(|hazard| hazard.to_string()),
                "blocks_fail_over": finding.level.blocks_failover(),
            })
        });

        json!({
            "ok": self.verdict().is_none(),
            "would_start": self.findings.accept().is_ok(),
            "plan": self.plan(),
            "findings": findings.into_iter().collect::<Vec<_>>(),
            "confirm": left_to_operator(&self.setup.options),
        })
    }
}

const fn level_name(level: Level) -> &'static str {
    match level {
        Level::Good => "good",
        Level::Warning | Level::Risk | Level::NoFailover => "warning",
        Level::Refusal(_) => "refusal",
    }
}
