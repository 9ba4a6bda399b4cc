//! `ostrakon dump`: decodes a volume's metadata blocks for debugging, without writing or joining the
//! cluster. Each part is built as JSON, and the text output is derived from that.

use std::path::PathBuf;

use clap::ValueEnum;
use ostrakon_core::SuperBlock;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::store::{HeadBlock, SeatNumber};
use ostrakon_linux_shim::disk::{Access, AlignedBuffer, DeviceFile};
use ostrakon_linux_shim::untrusted::printable_json;
use ostrakon_offline::first_layout::FenceRing;
use ostrakon_offline::seats::Seats;
use ostrakon_offline::store::{Source, StoreError};
use ostrakon_offline::{
    CopyState, OfflineError, Region, RegionState, StoreHead, Table, TableState, Volume, checksum,
};
use serde_json::{Map, Value, json};

use super::{Exit, show};

/// Decode a volume's blocks and explain invalid ones.
///
/// Both copies of a redundant block are shown. The volume key is never shown.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Block device or image file
    device: PathBuf,
    /// Part of the volume to show [default: all]
    part: Option<Part>,
    /// Print one JSON object instead of text
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug)]
enum Part {
    /// Both copies of the superblock
    Super,
    /// The quorum region: votes and election logs
    Quorum,
    /// Both copies of the client table, which lists the registered nodes
    Clients,
    /// The store's label, epoch records and checkpoint records, if the volume has a store
    Store,
    /// Each seat's epoch records and ownership blocks, on a --no-fence volume
    Seats,
    /// Fence records that remain after an upgrade from the first on-disk format
    #[value(hide = true)]
    Fences,
}

pub(super) fn run(args: &Args) -> Exit {
    if let Err(error) = ostrakon_offline::witness::probe_if_known(&args.device) {
        return Exit::Failed.because(error);
    }
    if let Err(exit) = super::hung_devices::refuse(&args.device, super::hung_devices::DIAGNOSIS_TIMEOUT) {
        return exit;
    }

    let mut device = match DeviceFile::open(&args.device, Access::Read) {
        Ok(device) => device,
        Err(error) => return Exit::Failed.because(error),
    };
    // A replica or witness keeps its superblocks after the mirror's labels, so reads must be remapped.
    device.set_mirrored(ostrakon_offline::mirror::identify(&device).map(|(identity, _)| identity.volume));

    let wanted = |part| args.part.is_none_or(|only| only == part);
    let mut parts = Map::new();
    if wanted(Part::Super) {
        parts.insert("super".to_owned(), superblock_copies(&device));
    }

    // The superblock holds the location of the other parts.
    let error = match Volume::on(device) {
        Ok(volume) => {
            if wanted(Part::Quorum) {
                parts.insert("quorum".to_owned(), quorum(&Region::read(&volume)));
            }
            if wanted(Part::Clients) {
                parts.insert("clients".to_owned(), clients(&Table::read(&volume)));
            }
            if wanted(Part::Store)
                && let Some(head) = StoreHead::read(&volume)
            {
                parts.insert("store".to_owned(), store(&head));
            }
            if wanted(Part::Seats)
                && volume.state().geometry.has_seats()
                && let Ok(seats) = seats(&volume)
            {
                parts.insert("seats".to_owned(), seats);
            }
            // Only upgraded volumes have fence records, so the text output omits them unless asked.
            if args.part == Some(Part::Fences) || (args.part.is_none() && args.json) {
                parts.insert("fences".to_owned(), fences(&FenceRing::read(&volume)));
            }
            None
        }
        Err(error) if error.needs_upgrade() => return Exit::of(&error).because(error),
        Err(error) => Some(error),
    };

    let printed = if args.json {
        show::print_line(&printable_json(&Value::Object(parts).to_string()))
    } else {
        show::print_text(&text(&parts))
    };
    exit_status(args, printed, error)
}

/// Chooses the exit code. `error` is why the volume did not open, in which case only the superblock
/// copies were dumped.
fn exit_status(args: &Args, printed: Exit, error: Option<OfflineError>) -> Exit {
    match error {
        Some(error) => Exit::of(&error).because(match args.part {
            Some(Part::Super) => error.to_string(),
            _ => format!("{error}: the rest of the volume cannot be located without a usable superblock"),
        }),
        None => printed,
    }
}

fn superblock_copies(device: &DeviceFile) -> Value {
    let copies = SUPER_COPIES.iter().map(|&at| {
        let mut buffer = AlignedBuffer::blocks(1);
        let decoded = device
            .read_at(at, buffer.bytes_mut())
            .map_err(|error| format!("unreadable: {error}"))
            .and_then(|()| {
                SuperBlock::decode(buffer.bytes(), at, None, checksum).map_err(|error| error.to_string())
            });
        match decoded {
            Ok(state) => with_block(at.0, show::superblock(&state)),
            Err(reason) => json!({ "block": at.0, "invalid": reason }),
        }
    });
    copies.collect()
}

fn quorum(region: &Region) -> Value {
    let numbered = (region.first.0..).zip(&region.blocks);
    let blocks = numbered.map(|(at, state)| match state {
        RegionState::Empty => json!({ "block": at, "empty": true }),
        RegionState::Written(head, log) => {
            let mut block = with_block(at, show::quorum_head(head));
            block["log"] = log.iter().map(show::log_entry).collect();
            block
        }
        RegionState::Damaged(damage) => json!({ "block": at, "invalid": damage.to_string() }),
    });
    blocks.collect()
}

fn clients(table: &Table) -> Value {
    table.blocks.iter().flat_map(table_copies).collect()
}

fn table_copies(block: &TableState) -> Vec<Value> {
    let copies = block.at.iter().zip(&block.copies).map(|(at, copy)| match copy {
        CopyState::Valid { seq, records } => json!({
            "block": at.0,
            "seq": seq,
            "records": records.iter().flatten().map(show::client).collect::<Vec<_>>(),
        }),
        CopyState::Damaged(damage) => json!({ "block": at.0, "invalid": damage.to_string() }),
    });
    copies.collect()
}

fn store(head: &StoreHead) -> Value {
    let blocks = head.blocks.iter().map(|(at, block)| {
        let content = match block {
            Ok(None) => json!({ "empty": true }),
            Ok(Some(HeadBlock::Label(layout))) => json!({ "label": show::store_label(layout) }),
            Ok(Some(HeadBlock::Marker(generation))) => json!({ "marker": { "generation": generation } }),
            Ok(Some(HeadBlock::Root(root))) => json!({ "root": show::store_root(root) }),
            Ok(Some(HeadBlock::Unknown)) => json!({ "invalid": "this release cannot read its fields" }),
            Err(damage) => json!({ "invalid": damage.to_string() }),
        };
        with_block(at.0, content)
    });
    blocks.collect()
}

/// The blocks of both seats, the two leader slots of a `--no-fence` volume.
fn seats(volume: &Volume) -> Result<Value, StoreError> {
    let source = Source::open(volume)?;
    let seats = Seats::read(&source)?;
    let mut blocks = Vec::new();
    for seat in SeatNumber::ALL {
        blocks.extend(seats.blocks(seat)?.into_iter().map(|(at, marker)| match marker {
            Some(marker) => json!({
                "block": at.0,
                "seat": seat.index() + 1,
                "number": marker.number,
                "addr": marker.host.map(|host| host.addr.to_string()),
            }),
            None => json!({ "block": at.0, "invalid": "not a valid seat block" }),
        }));
    }
    Ok(blocks.into())
}

fn fences(ring: &FenceRing) -> Value {
    ring.records
        .iter()
        .map(|(at, record)| with_block(at.0, show::fence_record(record)))
        .collect()
}

fn with_block(at: u64, mut value: Value) -> Value {
    value["block"] = json!(at);
    value
}

/// One line for each block. The text is made from the JSON document, so the two cannot differ.
fn text(parts: &Map<String, Value>) -> String {
    let mut lines = Vec::new();
    for (part, blocks) in parts {
        lines.push(format!("{part}:"));
        for block in blocks.as_array().into_iter().flatten() {
            lines.extend(block_lines(block));
        }
    }
    lines.join("\n")
}

fn block_lines(block: &Value) -> Vec<String> {
    let at = &block["block"];
    if let Some(reason) = block["invalid"].as_str() {
        return vec![format!("  block {at}: INVALID: {reason}")];
    }
    if block["empty"] == json!(true) {
        return vec![format!("  block {at}: empty")];
    }

    // These lists are left out of the block's line, and get one line per item below it.
    let nested = ["log", "records"];
    let mut lines = vec![format!(
        "  block {at}: {}",
        fields(block, &[&["block"][..], &nested].concat())
    )];
    for list in nested.iter().filter_map(|name| block[name].as_array()) {
        lines.extend(list.iter().map(|item| format!("    {}", fields(item, &[]))));
    }
    lines
}

/// Formats an object as `name=value` pairs, skipping nulls and the names in `without`.
fn fields(value: &Value, without: &[&str]) -> String {
    let pairs = value.as_object().into_iter().flatten();
    let shown = pairs
        .filter(|(name, value)| !without.contains(&name.as_str()) && !value.is_null())
        .map(|(name, value)| match value {
            Value::String(text) => format!("{name}={text}"),
            Value::Object(_) => format!("{name}=({})", fields(value, &[])),
            value => format!("{name}={value}"),
        });
    shown.collect::<Vec<_>>().join(" ")
}
