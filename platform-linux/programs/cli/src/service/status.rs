//! `ostrakon status` for one configuration, or for all in /etc/ostrakon.
//! `health` produces each report. This file adds `--watch`, `--require-successor` and the exit code.

use std::path::Path;
use std::time::Duration;

use ostrakon_linux_shim::untrusted::{printable, printable_json};
use ostrakon_placement::ClusterView;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::file::CONFIG_DIR;
use super::health::{Verdict, service_document};
use super::unit_file::UnitFile;
use crate::{Exit, show};

/// How long `--require-successor` waits for hosts to finish their self-checks.
const SELF_CHECK_TIME: ostrakon_core::Duration = ostrakon_core::Duration::from_secs(10);

const UNKNOWN: &str = "unknown: see the error message";

/// The options of the command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StatusOptions {
    pub(crate) json: bool,
    /// Repeats the status after this pause.
    pub(crate) pause: Option<Duration>,
    pub(crate) requires_successor: bool,
}

/// The status of one service, or of several.
struct Status {
    text: String,
    document: Value,
    exit: Exit,
}

/// The JSON for a cluster that cannot be checked. The cause is on stderr.
fn unknown_document() -> Value {
    service_document(Verdict::Unknown, UNKNOWN, &[], &ClusterView::default(), None)
}

/// Prints the status of one service.
pub(crate) fn run(service: &Path, options: StatusOptions) -> Result<Exit, Exit> {
    let cluster = Cluster::of(service)?;
    repeat(options, || query(&cluster, options)).inspect_err(|_| {
        if options.json {
            show::print_line(&unknown_document().to_string());
        } else if cluster.device != service {
            let name = printable(&cluster.name);
            show::print_line(&format!(
                "{name}: {UNKNOWN}. The cluster may still be serving: check from another host"
            ));
        }
    })
}

/// The names of the services and units in a directory.
fn services_in(directory: &Path) -> std::io::Result<Vec<String>> {
    let files = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        files => files?.collect::<Result<_, _>>()?,
    };

    let names = files.iter().filter_map(|file| {
        let path = file.path();
        let name = file.file_name();
        let name = name.to_str()?;
        let stem = match name.strip_suffix(".conf") {
            Some(stem) if UnitFile::find(path.as_os_str()).is_ok() => stem,
            _ => name.strip_suffix(".toml")?,
        };
        Some(stem.to_owned())
    });

    let mut names: Vec<_> = names
        // `NAME.host.toml` is this host's overlay of `NAME.toml`, not another service.
        .filter(|name| !name.ends_with(".host") && !name.starts_with('.'))
        .collect();
    names.sort();
    names.dedup();
    Ok(names)
}

/// Prints the status of each service configured on this host. An error for one does not hide the others.
pub(crate) fn list(options: StatusOptions) -> Result<Exit, Exit> {
    let names = services_in(Path::new(CONFIG_DIR));
    let names =
        names.map_err(|error| Exit::Failed.because(format_args!("{CONFIG_DIR} cannot be read: {error}")))?;
    let clusters: Vec<_> = names
        .iter()
        .map(|name| (name, Cluster::of(Path::new(name))))
        .collect();

    repeat(options, || {
        let mut texts = Vec::new();
        let mut documents = serde_json::Map::new();
        let mut exit = Exit::Done;
        for (name, cluster) in &clusters {
            let status = match cluster
                .as_ref()
                .map_err(|&exit| exit)
                .and_then(|cluster| query(cluster, options))
            {
                Ok(Some(status)) => status,
                Ok(None) => return Ok(None),
                Err(exit) => Status {
                    text: printable(format!("{name}: {UNKNOWN}")),
                    document: unknown_document(),
                    exit,
                },
            };

            texts.push(status.text);
            documents.insert((*name).clone(), status.document);
            if exit == Exit::Done {
                exit = status.exit;
            }
        }

        if names.is_empty() {
            texts.push(format!("This host has no service file in {CONFIG_DIR}"));
        }
        Ok(Some(Status {
            text: texts.join("\n\n"),
            document: json!({ "services": documents }),
            exit,
        }))
    })
}

/// Prints the status once, or repeatedly with `--watch`. `poll` returns `None` after a signal.
fn repeat(options: StatusOptions, poll: impl Fn() -> Result<Option<Status>, Exit>) -> Result<Exit, Exit> {
    while let Some(status) = poll()? {
        let printed = match (options.json, options.pause) {
            (true, _) => show::print_line(&printable_json(&status.document.to_string())),
            (false, None) => show::print_text(&status.text),
            (false, Some(_)) => show::redraw_screen(&status.text),
        };
        if printed != Exit::Done {
            return Ok(printed);
        }

        match options.pause {
            Some(pause) if !show::reader_is_gone() => std::thread::sleep(pause),
            _ => return Ok(status.exit),
        }
    }

    // Interrupted. That is how --watch ends, but a monitor that timed out must not see success.
    Ok(if options.requires_successor || options.pause.is_none() {
        Exit::Failed
    } else {
        Exit::Done
    })
}

fn query(cluster: &Cluster, options: StatusOptions) -> Result<Option<Status>, Exit> {
    let mut health = cluster.health()?;
    let is_decided = |view: &ClusterView<'_>| {
        view.is_leader_stopping() || !view.hosts.iter().any(|host| host.is_checking())
    };
    if options.requires_successor && !is_decided(&health.view()) {
        let waited = cluster.status_client().await_view(SELF_CHECK_TIME, is_decided);
        waited.map_err(|why| Exit::Failed.because(why))?;
        health = cluster.health()?;
    }

    let lacks_successor = options.requires_successor && health.view().successors().is_empty();
    let mut text = health.text();
    if lacks_successor {
        text += "\n\nNo host is known to be able to take over";
    }

    Ok((!cluster.was_interrupted()).then(|| Status {
        text,
        document: health.document(),
        exit: if health.works() && !lacks_successor {
            Exit::Done
        } else {
            Exit::Down
        },
    }))
}

#[cfg(test)]
mod tests {
    use super::{Duration, Exit, StatusOptions, repeat};

    #[test]
    fn interrupted_status_is_a_success_only_with_watch() {
        for (pause, exit) in [(None, Exit::Failed), (Some(Duration::ZERO), Exit::Done)] {
            let options = StatusOptions {
                json: false,
                pause,
                requires_successor: false,
            };
            assert_eq!(repeat(options, || Ok(None)), Ok(exit));
        }
    }

    #[test]
    fn only_service_files_are_listed() {
        let folder = tempfile::tempdir().unwrap();
        for name in [
            "web.toml",
            "db.toml",
            "db.host.toml",
            "db.toml~",
            ".#db.toml",
            "fences",
        ] {
            std::fs::write(folder.path().join(name), "").unwrap();
        }
        assert_eq!(super::services_in(folder.path()).unwrap(), ["db", "web"]);
        assert!(
            super::services_in(&folder.path().join("none"))
                .unwrap()
                .is_empty()
        );
    }
}
