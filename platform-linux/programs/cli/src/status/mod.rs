//! `ostrakon status`. A configuration NAME is handled by `service::status`. For a DEVICE, this module
//! prints the cluster's health, followed by the on-disk state: superblock, clients, election log and
//! store.

mod application;
pub(super) mod corruption;
mod replicas;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ostrakon_core::store::SeatNumber;
use ostrakon_host::Fill;
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::untrusted::{printable, printable_json, printable_lines};
use ostrakon_offline::first_layout::FenceRing;
use ostrakon_offline::seats::Seats;
use ostrakon_offline::{Region, StoreHead, Volume};
use ostrakon_placement::roster::AdminClient;
use serde_json::{Value, json};

use self::corruption::DiskState;
use super::service::file::ServiceFile;
use super::service::health::{Health, Verdict};
use super::service::unit_file::UnitFile;
use super::{Exit, service, show};

/// Show the state of a service or volume.
///
/// The first line is the verdict: healthy, degraded (serving, but something needs attention), down, or
/// unknown (it could not be checked). A table of hosts and what to do follow.
///
/// For a service, the exit code is 0 while it is ready and passes its check, and otherwise 6. For a unit
/// such as ostrakon-etcd@NAME, it is 0 while the leader and its store are serving.
///
/// For a DEVICE, the on-disk state follows, and the verdict does not affect the exit code.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// A configuration name in /etc/ostrakon, a configuration file, a block device or an image file [default:
    /// all configurations in /etc/ostrakon]
    #[arg(value_name = "NAME|DEVICE")]
    device: Option<PathBuf>,
    /// Show the service that runs on DEVICE, if it has no service file
    #[arg(long)]
    service: bool,
    /// Also exit with 6 if no other host could take over
    #[arg(long)]
    require_successor: bool,
    /// Only read the DEVICE, and do not query its leader
    #[arg(long, requires = "device", conflicts_with_all = ["service", "require_successor"])]
    offline: bool,
    /// Print one JSON object instead of text
    #[arg(long)]
    json: bool,
    /// Repeat until interrupted
    #[arg(long)]
    watch: bool,
    /// Polling interval
    #[arg(long, value_name = "MS", default_value_t = 1_000, requires = "watch", value_parser = clap::value_parser!(u64).range(10..=86_400_000))]
    interval_ms: u64,
}

pub(super) fn run(args: &Args) -> Exit {
    let options = service::status::StatusOptions {
        json: args.json,
        pause: args.watch.then_some(Duration::from_millis(args.interval_ms)),
        requires_successor: args.require_successor,
    };
    let Some(device) = &args.device else {
        return service::status::list(options).unwrap_or_else(|exit| exit);
    };

    let name = device.as_os_str();
    let is_device = args.offline
        || matches!(
            (ServiceFile::find(name), UnitFile::find(name)),
            (Ok(None), Ok(None))
        );
    if args.service || args.require_successor || !is_device {
        return service::status::run(device, options).unwrap_or_else(|exit| exit);
    }

    loop {
        let begun = Instant::now();
        let volume = match Volume::open(device, Access::Read) {
            Ok(volume) => volume,
            Err(error) => {
                let why = ServiceFile::missing(device.as_os_str()).unwrap_or_else(|| error.to_string());
                if args.json {
                    print_unknown(device, &why);
                }
                return Exit::of(&error).because(why);
            }
        };

        let disk = DiskState::read(&volume);
        let mut status = gather(&volume, &disk, begun);
        let health = add_health(&mut status, volume, &disk, device, args.offline);
        let text = format!("{health}\n\nOn disk:\n{}", text(&status));

        let printed = match (args.json, args.watch) {
            (true, _) => show::print_line(&printable_json(&status.to_string())),
            (false, false) => show::print_text(&text),
            (false, true) => show::redraw_screen(&text),
        };
        match printed {
            Exit::Done if args.watch && !show::reader_is_gone() => {}
            exit => return exit,
        }
        std::thread::sleep(Duration::from_millis(args.interval_ms));
    }
}

/// A monitor needs a verdict even if the device cannot be read.
fn print_unknown(device: &Path, why: &str) {
    let status = json!({
        "device": device.display().to_string(),
        "verdict": Verdict::Unknown.to_string(),
        "summary": why,
    });
    show::print_line(&printable_json(&status.to_string()));
}

/// Adds the verdict and the leader's report to the document, and returns them as text.
fn add_health(
    status: &mut Value,
    volume: Volume,
    disk: &DiskState,
    device: &Path,
    is_offline: bool,
) -> String {
    let name = device.display().to_string();
    let file = ServiceFile::default();
    // `live` says only that the superblock names a leader that is not known to have stopped.
    let is_live = status["server"]["live"] == true;
    let has_leader = (is_live && status["server_addr"].is_string()) || volume.mirror().is_some();
    let health = if is_offline {
        Err("the leader was not queried (--offline)".to_owned())
    } else if is_live && status["clients_max"] == 0 {
        Err("firmware electors have no network, and cannot be queried".to_owned())
    } else if is_live && volume.has_serial_leader() {
        Err("a firmware pair with a serial link cannot be queried. To read its keys, use `kv get` with --offline"
            .to_owned())
    } else {
        Health::check(
            &name,
            &file,
            volume,
            disk,
            &AdminClient::of(device).with_prompt_reply(),
        )
        .map_err(|why| format!("the leader cannot be queried: {}", printable(why)))
    };

    let (verdict, text, leader) = match health {
        Ok(health) => {
            let mut document = health.document();
            document["details"] = json!(health.details());
            (health.verdict(), health.text(), document)
        }
        Err(why) => {
            let text = format!("{}: {}\nCluster: {why}", printable(&name), Verdict::Unknown);
            (Verdict::Unknown, text, json!({ "summary": why }))
        }
    };

    status["verdict"] = json!(verdict.to_string());
    if has_leader && !is_offline {
        status["leader"] = leader;
    }
    text
}

/// The status as a JSON document. The text is made from it, so the two cannot differ.
fn gather(volume: &Volume, disk: &DiskState, begun: Instant) -> Value {
    let state = volume.state();
    let region = Region::read(volume);
    let table = &disk.table;
    let clients: Vec<Value> = table
        .records(state.unmount_barrier)
        .map(|record| show::client(&record))
        .collect();
    let log = region.live_entries(volume.view().silent_up_to());
    let store = disk.head.as_ref();
    let damaged = region.damaged().chain(table.damaged());
    let mut damaged: Vec<Value> = damaged
        .chain(store.into_iter().flat_map(StoreHead::damaged))
        .map(|(at, damage)| json!({ "block": at.0, "reason": damage.to_string() }))
        .collect();
    damaged.extend_from_slice(disk.store_damage(volume));

    json!({
        "device": volume.device().path().display().to_string(),
        "volume": state.volume.to_string(),
        "format_version": state.geometry.format.version(),
        "voters_max": state.geometry.format.voters_max(),
        "region_blocks": state.geometry.format.region_blocks(),
        "seal_blocks": state.geometry.format.seal_blocks(),
        "super_seq": state.seq,
        "super_copies": show::copies(volume.view().copies),
        "quorum_count": state.quorum_count,
        "server": state.server.map(|server| json!({
            "term": server.term.0,
            "rid": server.rid.to_string(),
            "live": volume.view().live_server().is_some(),
        })),
        "server_addr": state.server_addr.map(|addr| addr.to_string()),
        "silent_up_to": show::mark(state.silent_up_to),
        "unmount_barrier": state.unmount_barrier,
        "clients_max": state.geometry.clients_max,
        "clients": clients,
        "clients_lost_blocks": table.lost().count(),
        "voters_seen": region.voters().values().map(show::quorum_head).collect::<Vec<_>>(),
        "log": log.values().map(show::log_entry).collect::<Vec<_>>(),
        "carried_by": region.carriers(log.keys().next_back().copied()),
        "store": store.map(|store| json!({
            "label": store.layout().as_ref().map(show::store_label),
            "root": store.newest_root().as_ref().map(show::store_root),
        })),
        "application": application::document(volume),
        "seats": Seats::owners(volume).ok().flatten().map(|owners| SeatNumber::ALL.map(|seat| show::seat(seat, owners))),
        "mirror": replicas::document(volume),
        "fences": FenceRing::read(volume).records.iter().map(|(_, record)| show::fence_record(record)).collect::<Vec<_>>(),
        "damaged": damaged,
        "read_ms": begun.elapsed().as_secs_f64() * 1_000.0,
    })
}

fn text(status: &Value) -> String {
    let mut lines = vec![
        format!(
            "volume        {} on {}",
            string_of(&status["volume"]),
            string_of(&status["device"])
        ),
        format!("server        {}", server_line(status)),
        if status["mirror"].is_object() {
            format!(
                "fence         none: this is a {}",
                string_of(&status["mirror"]["device_is"])
            )
        } else {
            match status["seats"] {
                // Once a leader has recorded itself in the superblock, `silent_up_to` lies just below its
                // ballot and names no node, so its term is not shown.
                Value::Null if status["server"]["live"] == true => {
                    "silent        earlier leaders can no longer write".to_owned()
                }
                Value::Null => format!(
                    "silent        leaders up to term {} can no longer write",
                    status["silent_up_to"]["term"]
                ),
                _ => "fence         none: only the two voters with a seat can lead".to_owned(),
            }
        },
        format!("votes needed  {}", status["quorum_count"]),
        format!("barrier       {}", status["unmount_barrier"]),
        format!(
            "superblock    update {}, redundant blocks: {}",
            status["super_seq"],
            string_of(&status["super_copies"])
        ),
        format!(
            "mounted       {} of {}",
            items(&status["clients"]).len(),
            status["clients_max"]
        ),
    ];
    lines.extend(items(&status["clients"]).iter().map(client_line));

    lines.push(format!(
        "voters seen   {}, past or present",
        items(&status["voters_seen"]).len()
    ));
    lines.extend(items(&status["voters_seen"]).iter().map(|voter| {
        format!(
            "  {}  term {}, {}, write {}",
            string_of(&voter["rid"]),
            voter["term"],
            string_of(&voter["kind"]),
            voter["write_nr"]
        )
    }));

    let needed = match status["seats"] {
        Value::Null => format!(", and {} are needed to seal it", status["seal_blocks"]),
        _ => String::new(),
    };
    lines.push(format!(
        "election log  leaders: {}; the latest is recorded in {} of {} blocks{needed}",
        items(&status["log"]).len(),
        status["carried_by"],
        status["region_blocks"]
    ));
    lines.extend(
        items(&status["log"])
            .iter()
            .map(|entry| entry_line(entry, status)),
    );

    lines.extend(items(&status["seats"]).iter().map(|seat| seat_line(seat, status)));
    lines.extend(replicas::lines(&status["mirror"]));
    let has_store = status["mirror"]["device_is"] != "witness";
    if has_store && let Some(line) = store_line(&status["store"]) {
        lines.push(format!("store         {line}"));
    }
    lines.extend(application::lines(&status["application"]));
    lines.extend(usage_warning(&status["store"]));

    lines.push(format!(
        "disk          on-disk state read in {:.1} ms",
        status["read_ms"].as_f64().unwrap_or_default()
    ));
    for damaged in items(&status["damaged"]) {
        lines.push(format!(
            "damaged       block {}: {}",
            damaged["block"],
            string_of(&damaged["reason"])
        ));
    }
    if status["clients_lost_blocks"] != json!(0) {
        lines.push(format!(
            "lost          {} blocks of the client table have no valid copy: the nodes listed in them are \
             unknown",
            status["clients_lost_blocks"]
        ));
    }
    printable_lines(lines)
}

/// Warns if the store was nearly full at its last checkpoint. This works without a leader.
fn usage_warning(store: &Value) -> Option<String> {
    let fill = Fill::new(
        store["root"]["used_bytes"].as_u64()?,
        store["label"]["used_bytes_max"].as_u64()?,
    );
    (fill.percent() >= Fill::WARNING_PERCENT).then(|| {
        format!(
            "warning       the store is {}% full: see docs/runbooks/store.md#the-store-is-full",
            fill.percent()
        )
    })
}

fn server_line(status: &Value) -> String {
    let server = &status["server"];
    if server.is_null() {
        return "none has been elected yet".to_owned();
    }

    let who = format!("{} since term {}", string_of(&server["rid"]), server["term"]);
    match (server["live"] == json!(true), status["server_addr"].as_str()) {
        (true, Some(addr)) => format!("{who}, at {addr}"),
        (true, None) if status["clients_max"] == json!(0) => format!("{who}, an elector without a network"),
        (true, None) => format!("{who}, not listening yet"),
        (false, _) => format!("none; the last was {who}, which is no longer active"),
    }
}

fn seat_line(seat: &Value, status: &Value) -> String {
    let is_server = status["server"]["live"] == json!(true) && seat["addr"] == status["server_addr"];
    let role = if !is_server || seat["addr"].is_null() {
        ""
    } else {
        match status["leader"]["leader_answers"].as_bool() {
            Some(true) => ": the leader",
            Some(false) => ": the last leader, which does not respond",
            None => ": the last known leader",
        }
    };
    format!(
        "seat {}        {}{role}",
        seat["seat"],
        string_of(&seat["holder"])
    )
}

fn store_line(store: &Value) -> Option<String> {
    let label = store.get("label")?;
    let root = &store["root"];
    let kib = |bytes: &Value| bytes.as_u64().unwrap_or_default().div_ceil(1024);
    Some(match (label, root) {
        (Value::Null, _) => {
            super::advice::complete("its label cannot be used; `ostrakon kv verify` shows why")
        }
        (_, Value::Null) => "it has no valid checkpoint record".to_owned(),
        _ => format!(
            "{} KiB in format {}; limits: key {} bytes, request {} bytes, {} operations; \
             last checkpoint: {} of {} KiB used, revision {}, generation {}",
            kib(&label["size_bytes"]),
            label["version"],
            label["key_bytes_max"],
            label["request_bytes_max"],
            label["txn_ops_max"],
            kib(&root["used_bytes"]),
            kib(&label["used_bytes_max"]),
            root["revision"],
            root["generation"]
        ),
    })
}

fn client_line(client: &Value) -> String {
    let kind = if client["voter"] == json!(true) {
        "voter"
    } else {
        "client"
    };
    let evicted = if client["evicted"] == json!(true) {
        ", evicted"
    } else {
        ""
    };
    match client["addr"].as_str() {
        Some(addr) => format!("  {}  {kind}{evicted}, at {addr}", string_of(&client["rid"])),
        None => format!("  {}  {kind}{evicted}", string_of(&client["rid"])),
    }
}

/// A leader in the election log, and whether a successor must still make sure that it has stopped writing.
fn entry_line(entry: &Value, status: &Value) -> String {
    let is_server = ["rid", "term"]
        .iter()
        .all(|key| entry[key] == status["server"][key]);
    let state = if entry["fenced"] == json!(true) {
        "fenced"
    } else if is_server && items(&status["log"]).last() == Some(entry) {
        match status["leader"]["leader_answers"].as_bool() {
            Some(false) => "last leader, not responding",
            _ => "leads",
        }
    } else {
        "not fenced"
    };

    format!(
        "  {}  term {}, at {}: {state}",
        string_of(&entry["rid"]),
        entry["term"],
        string_of(&entry["addr"])
    )
}

fn string_of(value: &Value) -> &str {
    value.as_str().unwrap_or("?")
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
