//! The first phase of `kv import`: detects the input format, spools all keys to temporary files, and
//! checks that they would fit into an empty store. Nothing is written to the store yet.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::os::fd::AsFd;

use ostrakon_core::store::Layout;
use ostrakon_core::store::tools::Packing;

use super::etcd::ChildInput;
use super::reader::{self, Origin};
use super::repeats::Repeats;
use super::spool::{self, KeyIndex, LeaseAttachment, Spool, Values};
use super::{Args, capacity, etcd, refused};
use crate::cli::Exit;
use crate::cli::kv::session::CommandError;
use crate::kv::LeaseId;
use crate::offline::compression::decompressor;
use crate::untrusted::printable;

/// Input larger than this multiple of the store's capacity is rejected early, because it may be endless.
/// The margin allows for duplicate and skipped leased keys, which need no space.
const INPUT_PER_CAPACITY_MAX: u64 = 2;

/// How many leading bytes identify the file type.
const HEAD_BYTES: u64 = 20;

/// The magic number of bbolt, etcd's snapshot format, and its offset.
const SNAPSHOT_MAGIC: &[u8] = b"\xed\xda\x0c\xed";
const SNAPSHOT_MAGIC_AT: usize = 16;

/// Accumulates the input while it is read.
pub(super) struct Input {
    layout: Layout,
    spool: Spool,
    size_estimate: Packing,
    /// `None` if the input is certain to end.
    repeats: Option<Repeats>,
    left_out: u64,
    pub(super) leases: BTreeMap<LeaseId, u64>,
}

/// The whole input.
pub(super) struct Content {
    pub(super) origin: Origin,
    pub(super) index: KeyIndex,
    pub(super) values: Values,
    /// Keys that are left out, because their lease is not copied.
    pub(super) left_out: u64,
    /// Whether the import may use the store's reserved space. It may if the store has no other keys,
    /// because the capacity check was then exact.
    pub(super) may_use_reserve: bool,
    pub(super) over_quota: Option<capacity::OverQuota>,
    /// The leases to grant, with their TTLs in milliseconds.
    pub(super) leases: BTreeMap<LeaseId, u64>,
}

impl Input {
    /// Validates and spools one key. A leased key without an `attachment` is skipped.
    pub(super) fn add(
        &mut self,
        key: &[u8],
        value: &[u8],
        lease: LeaseId,
        attachment: Option<LeaseAttachment>,
    ) -> Result<(), CommandError> {
        self.size_estimate.add(key.len(), 0, value.len() as u32);
        if let Some(repeats) = &mut self.repeats {
            repeats.admit(key, value).map_err(refused)?;
        }
        if self.size_estimate.bytes() > INPUT_PER_CAPACITY_MAX * self.layout.capacity_bytes() {
            return capacity::check_capacity(self.size_estimate.bytes(), self.layout.capacity_bytes());
        } else if lease != LeaseId::NONE && attachment.is_none() {
            self.left_out += 1;
            return Ok(());
        }
        capacity::check_put(key, value, self.layout)?;
        self.spool.add(key, value, attachment).map_err(spool::failed)
    }
}

pub(super) fn read(args: &Args, layout: Layout) -> Result<Content, CommandError> {
    let mut input = Input {
        layout,
        spool: Spool::new().map_err(spool::failed)?,
        size_estimate: Packing::default(),
        repeats: None,
        left_out: 0,
        leases: BTreeMap::new(),
    };
    let origin = match args.source.from_etcd {
        Some(_) => etcd::read(ChildInput::None, &mut input)?,
        None => read_file(args, &mut input)?,
    };
    let (mut index, values) = input.spool.finish().map_err(spool::failed)?;
    capacity::check_users(&origin.users, layout)?;
    let over_quota = capacity::check_empty_store(&mut index, input.leases.len(), &origin, layout)?;
    Ok(Content {
        origin,
        index,
        values,
        left_out: input.left_out,
        may_use_reserve: true,
        over_quota,
        leases: input.leases,
    })
}

fn read_file(args: &Args, input: &mut Input) -> Result<Origin, CommandError> {
    let (name, file) = match args.file.as_ref().filter(|path| path.as_os_str() != "-") {
        Some(path) => (path.display().to_string(), File::open(path)),
        None => (
            "standard input".to_owned(),
            io::stdin().as_fd().try_clone_to_owned().map(File::from),
        ),
    };
    let unreadable = |error| CommandError::failed(&name, &error);
    let file = file.map_err(unreadable)?;
    let mut head = Vec::new();
    (&file)
        .take(HEAD_BYTES)
        .read_to_end(&mut head)
        .map_err(unreadable)?;
    if let Some(unpack) = decompressor(&head) {
        let why = format!("{name} is compressed: run `{unpack} FILE | ostrakon kv import DEVICE`");
        return Err(CommandError::Because(Exit::Failed, why));
    }
    let has_end = file.metadata().map_err(unreadable)?.is_file();
    if head.get(SNAPSHOT_MAGIC_AT..) == Some(SNAPSHOT_MAGIC) {
        let is_whole = has_end && (&file).stream_position().map_err(unreadable)? == HEAD_BYTES;
        return etcd::read(
            if is_whole {
                ChildInput::File(file)
            } else {
                ChildInput::Stream(head, file)
            },
            input,
        );
    }
    input.repeats = (!has_end).then(Repeats::new);
    let mut stop = None;
    let origin = reader::read(BufReader::new(head.chain(file)), |record| {
        input
            .add(&record.key, &record.value, record.lease, None)
            .map_err(|why| stop = Some(why))
            .map_err(|()| String::new())
    });
    origin.map_err(|why| {
        stop.unwrap_or(CommandError::Because(
            Exit::Failed,
            format!("cannot read the keys: {}", printable(why)),
        ))
    })
}
