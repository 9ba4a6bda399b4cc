//! `ostrakon check`: prints the examination. It has no check of its own.

mod front;
#[cfg(test)]
mod tests;

use serde_json::{Value, json};

pub(super) use self::front::expand;
use super::service::file::ServiceFile;
use super::service::plan;
use super::{Exit, run, show};
use crate::setup::{Finding, Findings, Level, Setup, Topic, left_to_operator};
use crate::untrusted::{printable, printable_json};

pub(super) fn run(args: &run::Args, file: &ServiceFile) -> Exit {
    let options = match args.options_of_run_or_mount(file) {
        Ok(options) => options,
        Err(why) => return refuse_arguments(&why),
    };
    // The key of a service file is about events.
    let as_json = options.json && !file.has("json");
    let (setup, findings) = Setup::examine_all(options);
    let report = Report {
        setup,
        findings,
        file,
    };
    report.print(as_json)
}

/// Ends any command whose arguments are wrong. `check --json` still prints its document.
pub(super) fn refuse_arguments(why: &str) -> Exit {
    let mut words = std::env::args_os().skip(1).take_while(|word| word != "--");
    if words.next().is_some_and(|word| word == "check") && words.any(|word| word == "--json") {
        let finding = json!({
            "level": "refusal",
            "topic": Topic::Options,
            "message": why,
            "remedy": "Correct that, and check again",
            "blocks_fail_over": true,
        });
        let document =
            json!({ "ok": false, "would_start": false, "plan": null, "findings": [finding], "confirm": [] });
        show::print_line(&printable_json(&document.to_string()));
    }
    Exit::Usage.because(why)
}

struct Report<'a> {
    setup: Setup,
    findings: Findings,
    file: &'a ServiceFile,
}

impl Report<'_> {
    fn print(&self, as_json: bool) -> Exit {
        let printed = show::print_line(&match as_json {
            true => printable_json(&self.json().to_string()),
            false => self.text(),
        });
        self.verdict().map_or(printed, |(exit, why)| exit.because(why))
    }

    /// Why the set-up cannot work. A refusal has the exit code of a start.
    fn verdict(&self) -> Option<(Exit, String)> {
        if let Err(refusal) = self.findings.accept() {
            return Some((refusal.cause.into(), lines(&self.file.locate(&refusal.why), "\n")));
        }
        let first = self
            .findings
            .iter()
            .find(|finding| finding.level == Level::NoFailOver)?;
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
        let (program, service) = (self.setup.program.as_ref()?, self.setup.options.service.as_ref()?);
        Some(plan::describe(
            program,
            &service.policy,
            self.setup.options.silencing()?,
            &service.process,
        ))
    }

    /// The words of a finding, with the line of the service file that it objects to.
    fn message(&self, finding: &Finding) -> String {
        match finding.level {
            Level::Refusal(_) => self.file.locate(&finding.text),
            Level::Warning | Level::NoFailOver if finding.text.starts_with("--") => {
                self.file.locate(&finding.text)
            }
            _ => finding.text.clone(),
        }
    }

    fn text(&self) -> String {
        const NEXT_LINE: &str = "\n         ";
        let mut text = self.plan().map(|plan| plan + "\n\n").unwrap_or_default();
        // The worst findings come last, where the reader's eye is.
        for wanted in ["good", "warning", "refusal"] {
            for finding in self
                .findings
                .iter()
                .filter(|finding| word(finding.level) == wanted)
            {
                let mark = if finding.level == Level::NoFailOver {
                    "NO FAILOVER: "
                } else {
                    ""
                };
                text += &format!("{wanted:<9}{mark}{}", printable(self.message(finding)));
                text.extend(
                    finding
                        .remedy
                        .iter()
                        .map(|remedy| format!("{NEXT_LINE}-> {}", lines(remedy, NEXT_LINE))),
                );
                text.push('\n');
            }
        }
        text += "\nOnly you can confirm:";
        text.extend(
            left_to_operator(&self.setup.options)
                .iter()
                .map(|statement| format!("\n  - {statement}")),
        );
        text
    }

    fn json(&self) -> Value {
        let findings = self.findings.iter().map(|finding| {
            json!({
                "level": word(finding.level),
                "topic": finding.topic,
                "message": self.message(finding),
                "remedy": finding.remedy,
                "blocks_fail_over": finding.level.blocks_fail_over(),
            })
        });
        json!({
            "ok": self.verdict().is_none(),
            "would_start": self.findings.accept().is_ok(),
            "plan": self.plan(),
            "findings": Vec::from_iter(findings),
            "confirm": left_to_operator(&self.setup.options),
        })
    }
}

const fn word(level: Level) -> &'static str {
    match level {
        Level::Good => "good",
        Level::Warning | Level::NoFailOver => "warning",
        Level::Refusal(_) => "refusal",
    }
}

fn lines(text: &str, separator: &str) -> String {
    Vec::from_iter(text.lines().map(printable)).join(separator)
}
