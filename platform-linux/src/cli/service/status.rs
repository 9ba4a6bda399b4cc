//! `ostrakon status` of a service.

use std::path::Path;
use std::time::Duration;

use ostrakon_core::format::LogEntry;
use ostrakon_core::format::ids::VolumeId;
use ostrakon_core::platform::time;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::commands::ARRIVAL_TIME;
use super::file::FOLDER;
use super::unit_file::UnitFile;
use super::voters;
use crate::cli::{Exit, show};
use crate::clock;
use crate::disk::Access;
use crate::offline::Region;
use crate::placement::roster::Roster;
use crate::placement::{Activity, Bulletin, Edition, HostReport};
use crate::runtime::RuntimeDir;
use crate::untrusted::{printable, printable_json, shell_word};

/// How long `--require-successor` waits for hosts that are examining themselves.
const EXAMINATION_TIME: time::Duration = time::Duration::from_secs(10);

/// The options of the command.
#[derive(Clone, Copy, Debug)]
pub(in crate::cli) struct View {
    pub(in crate::cli) json: bool,
    /// Repeats the status after this pause.
    pub(in crate::cli) pause: Option<Duration>,
    pub(in crate::cli) requires_successor: bool,
}

/// The status of one service, or of several.
struct Status {
    text: String,
    document: Value,
    exit: Exit,
}

/// Prints the status of one service.
pub(in crate::cli) fn run(service: &Path, view: View) -> Result<Exit, Exit> {
    let cluster = Cluster::of(service)?;
    repeat(view, || ask(&cluster, view))
}

/// The names of the services and units in a folder.
fn services_in(folder: &Path) -> std::io::Result<Vec<String>> {
    let files = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        files => files?.collect::<Result<_, _>>()?,
    };
    let names = files.iter().filter_map(|file| {
        let (path, name) = (file.path(), file.file_name());
        let is_of_unit = || UnitFile::find(path.as_os_str()).is_ok();
        let of_unit = name.to_str()?.strip_suffix(".conf").filter(|_| is_of_unit());
        Some(of_unit.or(name.to_str()?.strip_suffix(".toml"))?.to_owned())
    });
    let mut names = Vec::from_iter(names.filter(|name| !name.ends_with(".host") && !name.starts_with('.')));
    names.sort();
    names.dedup();
    Ok(names)
}

/// Prints the status of each service of this host. One that cannot be asked hides no other.
pub(in crate::cli) fn list(view: View) -> Result<Exit, Exit> {
    let names = services_in(Path::new(FOLDER));
    let names =
        names.map_err(|error| Exit::Failed.because(format_args!("{FOLDER} cannot be read: {error}")))?;
    let clusters = Vec::from_iter(names.iter().map(|name| (name, Cluster::of(Path::new(name)))));
    repeat(view, || {
        let (mut texts, mut documents, mut exit) = (Vec::new(), serde_json::Map::new(), Exit::Done);
        for (name, cluster) in &clusters {
            let status = match cluster
                .as_ref()
                .map_err(|&exit| exit)
                .and_then(|cluster| ask(cluster, view))
            {
                Ok(Some(status)) => status,
                Ok(None) => return Ok(None),
                Err(exit) => {
                    let summary = "unknown: see the error message";
                    Status {
                        text: printable(format!("{name}: {summary}")),
                        document: document(summary, None, &[]),
                        exit,
                    }
                }
            };
            texts.push(status.text);
            documents.insert((*name).clone(), status.document);
            if exit == Exit::Done {
                exit = status.exit;
            }
        }
        texts.extend(
            names
                .is_empty()
                .then(|| format!("This host has no service file in {FOLDER}")),
        );
        Ok(Some(Status {
            text: texts.join("\n"),
            document: json!({ "services": documents }),
            exit,
        }))
    })
}

/// `look` returns `None` after a signal.
fn repeat(view: View, look: impl Fn() -> Result<Option<Status>, Exit>) -> Result<Exit, Exit> {
    while let Some(status) = look()? {
        let printed = show::print_line(&match (view.json, view.pause) {
            (true, _) => printable_json(&status.document.to_string()),
            (false, None) => status.text,
            (false, Some(_)) => show::whole_screen(&status.text),
        });
        match view.pause {
            _ if printed != Exit::Done => return Ok(printed),
            Some(pause) if !show::reader_is_gone() => std::thread::sleep(pause),
            _ => return Ok(status.exit),
        }
    }
    // A monitor that ends this command at a time-out must not read success.
    Ok(if view.requires_successor {
        Exit::Failed
    } else {
        Exit::Done
    })
}

const NO_SUCCESSOR: &str = "\nNo host is known to be able to take over";

fn ask_voters(cluster: &Cluster, view: View) -> Result<Option<Status>, Exit> {
    if view.requires_successor {
        let has_examined = |roster: &Roster| roster.voters.values().all(|voter| !voter.examines);
        let waited = cluster.caller().look_until(EXAMINATION_TIME, has_examined);
        waited.map_err(|why| Exit::Failed.because(why))?;
    }
    let outlook = voters::look(cluster)?;
    let lacks_successor = view.requires_successor && outlook.successors().is_empty();
    Ok((!cluster.was_interrupted()).then(|| Status {
        text: outlook.text(&cluster.name) + if lacks_successor { NO_SUCCESSOR } else { "" },
        document: outlook.document(),
        exit: if outlook.works() && !lacks_successor {
            Exit::Done
        } else {
            Exit::Down
        },
    }))
}

fn ask(cluster: &Cluster, view: View) -> Result<Option<Status>, Exit> {
    if !cluster.has_service {
        return ask_voters(cluster, view);
    }
    if view.requires_successor {
        cluster.await_edition(ARRIVAL_TIME, |edition| {
            !edition.successors(cluster.quorum.get()).is_empty()
        })?;
    }
    let edition = cluster.await_edition(EXAMINATION_TIME, |edition| {
        !view.requires_successor || edition.annex.profiles.values().all(|host| !host.examines)
    })?;
    let edition = edition.as_ref();
    let summary = match edition {
        _ if cluster.was_interrupted() => return Ok(None),
        Some(edition) => summary(edition),
        None => without_server(cluster)?,
    };
    let successors = edition.map_or(Vec::new(), |edition| edition.successors(cluster.quorum.get()));
    let mut text = text(cluster, &summary, edition);
    let lacks_successor = view.requires_successor && successors.is_empty();
    text.extend(lacks_successor.then_some(NO_SUCCESSOR));
    Ok(Some(Status {
        text,
        document: document(&summary, edition, &successors),
        exit: match edition {
            Some(edition) if works(&edition.bulletin) && !lacks_successor => Exit::Done,
            _ => Exit::Down,
        },
    }))
}

pub(super) fn works(bulletin: &Bulletin) -> bool {
    bulletin.leading().is_some_and(|host| host.activity.works())
}

/// Where the service runs, or why it does not.
pub(super) fn summary(edition: &Edition) -> String {
    let bulletin = &edition.bulletin;
    let host = bulletin.leading().cloned().unwrap_or_default();
    let heir = bulletin.heir().and_then(|heir| bulletin.hosts.get(&heir));
    let by_hand = bulletin.mounted_by_hand();
    let mut text = match (&host.activity, &host.obstacle) {
        (Activity::Idle, _) if bulletin.directives.maintenance || by_hand.is_some() => "stopped".to_owned(),
        (Activity::Idle, Some(_)) if heir.is_none() => "stopped, because no host may run it".to_owned(),
        (Activity::Idle, _) => "about to start".to_owned(),
        (Activity::Settling, _) => format!("about to start on {}, which {}", host.node, host.activity),
        (activity, _) => format!("on {} for {}: {activity}", host.node, age(host.since_ms)),
    };
    let mut others = bulletin.hosts.iter().filter(|&(&id, _)| id != bulletin.leader);
    let is_alone = host.activity != Activity::Idle
        && others.all(|(&id, other)| other.obstacle.is_some() || edition.unfit(id).is_some());
    text.extend(is_alone.then_some("; no other host can take over"));
    text.extend(heir.map(|heir| format!("; moves to {}", heir.node)));
    text.extend(bulletin.directives.maintenance.then_some("; in maintenance"));
    text.extend(by_hand.map(|host| format!("; {}", hand_mount(host))));
    printable(text)
}

pub(super) fn hand_mount(host: &HostReport) -> String {
    printable(format!(
        "{} has mounted the data by hand: unmount it there",
        host.node
    ))
}

/// Only the device can tell why no server answers.
pub(super) fn without_server(cluster: &Cluster) -> Result<String, Exit> {
    let volume = cluster.open(Access::Read)?;
    let (state, view) = (volume.state(), volume.view());
    let unsilenced = Region::read(&volume).live_entries(view.silent_up_to());
    let mut victims = unsilenced.values().filter(|entry| !entry.fence_confirmed);
    if let Some(failure) = victims.find_map(|victim| fence_failure(cluster, state.volume, victim)) {
        return Ok(failure);
    }
    Ok(match (view.live_server(), state.server_addr) {
        (Some(_), Some(addr)) if unsilenced.len() > 1 => format!(
            "unknown: the leader at {addr} does not answer, and this or another host is taking over. If that takes \
             long, run `ostrakon status` on each host"
        ),
        (Some(_), Some(addr)) => format!(
            "unknown: the leader at {addr} does not answer here, or runs no service. If it is dead, another host must \
             fence it. If that takes long, look for fence_failed in the logs"
        ),
        _ => format!(
            "stopped, because no host leads. That needs {} of the hosts, and one with a network link. Their logs say more",
            state.quorum_count
        ),
    })
}

fn fence_failure(cluster: &Cluster, volume: VolumeId, victim: &LogEntry) -> Option<String> {
    let ballot = victim.ballot;
    let why = RuntimeDir::default_dir().unfenced(volume, ballot)?;
    Some(printable(format!(
        "blocked, because this host cannot fence the leader at {}: {why}. Repair the fence. Or make sure that the \
         leader's host is off, and run `ostrakon fence {} {ballot} --confirmed`",
        victim.addr,
        shell_word(&cluster.name)
    )))
}

fn age(since_ms: u64) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_secs(
        clock::unix_ms().saturating_sub(since_ms) / 1000,
    ))
}

pub(super) fn text(cluster: &Cluster, summary: &str, edition: Option<&Edition>) -> String {
    let head = format!("{}: {summary}", cluster.name);
    let Some(edition) = edition else { return head };
    let mut hosts = Vec::from_iter(&edition.bulletin.hosts);
    hosts.sort_by_key(|&(_, host)| (host.rank, &host.node));
    let namesakes = |node: &str| hosts.iter().filter(|(_, host)| host.node == node).count();
    let present = hosts.iter().map(|&(&id, host)| {
        let differs = host
            .file_hash
            .zip(cluster.file.hash)
            .is_some_and(|(theirs, ours)| theirs != ours);
        let warnings = [
            (
                namesakes(&host.node) > 1,
                "; its name is not unique: set the key node",
            ),
            (
                host.is_unfenceable,
                "; it could not be fenced when it started: see its log",
            ),
            (
                differs,
                "; it started with another service file than this host has now",
            ),
        ];
        let impaired = edition.impaired(id).filter(|&why| edition.unfit(id) != Some(why));
        let impaired = impaired.map(|why| format!("; {why}"));
        let warnings = warnings
            .into_iter()
            .filter_map(|(holds, text)| holds.then_some(text));
        (
            &*host.node,
            host_line(host, edition.unfit(id)) + &impaired.unwrap_or_default() + &String::from_iter(warnings),
        )
    });
    let preferred = cluster.file.values("preferred-nodes");
    let absent = preferred.filter(|node| namesakes(node) == 0);
    let absent = absent.map(|node| {
        (
            node,
            "not heard: off, fenced, cut off, or without ostrakon".to_owned(),
        )
    });
    let rows = Vec::from_iter(present.chain(absent));
    let width = rows.iter().map(|(node, _)| node.len()).max().unwrap_or(0);
    let lines = rows
        .iter()
        .map(|(node, state)| printable(format!("  {node:width$}  {state}")));
    let (others, quorum) = (edition.other_votes(), cluster.quorum.get());
    let too_few = (1..quorum).contains(&others).then(|| {
        format!("If the leader dies or leaves, nobody can be elected: that needs {quorum} other hosts")
    });
    let disagreements = edition.disagreements().into_iter().map(|(key, hosts)| {
        let values = Vec::from_iter(hosts.iter().map(|(node, value)| format!("{node} has {value}")));
        printable(format!(
            "The hosts need the same {key}, but {}",
            values.join(", ")
        ))
    });
    Vec::from_iter(
        [head]
            .into_iter()
            .chain(lines)
            .chain(too_few)
            .chain(disagreements),
    )
    .join("\n")
}

fn host_line(host: &HostReport, unfit: Option<&str>) -> String {
    let mut text = match (&host.activity, &host.obstacle) {
        (Activity::Idle, None) => unfit.map_or("may take over".to_owned(), |why| {
            format!("cannot take over: {why}")
        }),
        (Activity::Idle, Some(obstacle)) => obstacle.to_string(),
        (activity, None) => activity.to_string(),
        (activity, Some(obstacle)) => format!("{activity}; {obstacle}"),
    };
    text.extend(host.pid.map(|pid| format!("; process {pid}")));
    text.extend(
        host.last_failure
            .as_ref()
            .map(|why| format!("; failures: {}, the last: {why}", host.failures)),
    );
    text
}

fn document(summary: &str, edition: Option<&Edition>, successors: &[String]) -> Value {
    let bulletin = edition.map(|edition| &edition.bulletin);
    let hosts = edition.into_iter().flat_map(|edition| {
        edition.bulletin.hosts.iter().map(|(&id, host)| {
            let mut host = json!(host);
            host["unfit"] = json!(edition.unfit(id));
            host["impaired"] = json!(edition.impaired(id));
            host["settings"] = json!(edition.annex.profiles.get(&id).map(|host| &host.settings));
            host
        })
    });
    let differing = edition
        .into_iter()
        .flat_map(|edition| edition.disagreements().into_keys());
    let running = bulletin
        .and_then(Bulletin::leading)
        .filter(|host| host.activity != Activity::Idle);
    json!({
        "summary": summary,
        "works": bulletin.is_some_and(works),
        "node": running.map(|host| &host.node),
        "since_ms": running.map(|host| host.since_ms),
        "maintenance": bulletin.map(|bulletin| bulletin.directives.maintenance),
        "hosts": Vec::from_iter(hosts),
        "successors": successors,
        "differing_settings": Vec::from_iter(differing),
    })
}

#[cfg(test)]
mod tests {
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
