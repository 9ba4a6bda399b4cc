//! The first phase of `kv import`: detects the input format, spools all keys to temporary files, and
//! checks that they would fit into an empty store. Nothing is written to the store yet.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::os::fd::AsFd;

use ostrakon_core::store::tools::{LEASE_CHARGE, Packing, put_charge};
use ostrakon_host::kv::LeaseId;
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_offline::archive::Leases;
use ostrakon_offline::compression::decompressor;

use super::capacity::StoreSize;
use super::etcd::{ChildInput, RunningEtcd};
use super::mark::Fingerprint;
use super::reader::{self, Item, Origin};
use super::repeats::Repeats;
use super::spool::{self, KeyIndex, Spool, Values};
use super::{Args, capacity, etcd, refused};
use crate::Exit;
use crate::kv::session::CommandError;

/// Input larger than this multiple of the store's capacity is no longer spooled. A stream is rejected at
/// once, because it may be endless.
/// The margin allows for duplicate and skipped leased keys, which need no space.
const INPUT_PER_CAPACITY_MAX: u64 = 2;

/// Leases are kept in memory, and take so little space that a large store would never stop an endless stream.
const STREAM_LEASES_MAX: usize = 500_000;

const READ_BYTES: usize = 256 << 10;

/// How many leading bytes identify the file type.
const HEAD_BYTES: u64 = 20;

/// The magic number of bbolt, etcd's snapshot format, and its offset.
const SNAPSHOT_MAGIC: &[u8] = b"\xed\xda\x0c\xed";
const SNAPSHOT_MAGIC_AT: usize = 16;

/// Accumulates the input while it is read.
pub(super) struct Input {
    size: StoreSize,
    spool: Spool,
    /// Two measures of the space that the input needs, with its duplicates.
    packing: Packing,
    charged_bytes: u64,
    /// Detects a stream that repeats its keys endlessly. `None` if the input is certain to end.
    repeats: Option<Repeats>,
    leases: Leases,
    /// The CRC-32C of the keys and values so far.
    checksum: u32,
}

/// The whole input.
pub(super) struct Content {
    pub(super) origin: Origin,
    pub(super) index: KeyIndex,
    pub(super) values: Values,
    pub(super) fingerprint: Fingerprint,
    pub(super) running_etcd: Option<RunningEtcd>,
    /// Whether the import may use the store's reserved space. It may if the store has no other keys,
    /// because the capacity check was then exact.
    pub(super) may_use_reserve: bool,
    pub(super) over_quota: Option<capacity::OverQuota>,
    pub(super) leases: Leases,
}

impl Input {
    fn new(size: StoreSize) -> Result<Self, CommandError> {
        Ok(Self {
            size,
            spool: Spool::new().map_err(spool::failed)?,
            packing: Packing::default(),
            charged_bytes: 0,
            repeats: None,
            leases: Leases::new(),
            checksum: 0,
        })
    }

    /// Validates and spools one key. `created` is its create revision in the source, and `None` if the input
    /// lacks leases. A leased key is then skipped.
    pub(super) fn add(
        &mut self,
        key: &[u8],
        value: &[u8],
        lease: LeaseId,
        created: Option<u64>,
    ) -> Result<(), CommandError> {
        self.packing.add(key.len(), 0, value.len() as u32);
        self.charged_bytes += put_charge(key.len(), value.len() as u32, lease);
        if !self.admit(key, value)? {
            return Ok(());
        }

        for bytes in [&(key.len() as u64).to_le_bytes()[..], key, value] {
            self.checksum = crc32c::crc32c_append(self.checksum, bytes);
        }
        if lease != LeaseId::NONE && created.is_none() {
            return self.spool.skip(key, lease).map_err(spool::failed);
        }
        capacity::check_put(key, value, self.size)?;
        let added = self.spool.add(key, value, lease, created.unwrap_or(0));
        added.map_err(spool::failed)
    }

    pub(super) fn add_lease(&mut self, id: LeaseId, time_ms: u64) -> Result<(), CommandError> {
        if self.repeats.is_some() && self.leases.len() == STREAM_LEASES_MAX {
            return Err(refused(format!(
                "the input has more than {STREAM_LEASES_MAX} leases, which is the limit for a stream. Save it \
                 as a file, and import that"
            )));
        }

        self.packing.add(0, 0, 0);
        self.charged_bytes += LEASE_CHARGE;
        if self.admit(&id.0.to_le_bytes(), &[])? {
            self.leases.insert(id, time_ms);
        }
        Ok(())
    }

    /// Whether to keep the record that was just counted. The rest of an oversized file is only measured, so
    /// that the refusal can name a sufficient size.
    fn admit(&mut self, key: &[u8], value: &[u8]) -> Result<bool, CommandError> {
        let is_oversized = self.is_oversized();
        let Some(repeats) = &mut self.repeats else {
            return Ok(!is_oversized);
        };

        repeats.admit(key, value).map_err(refused)?;
        if is_oversized {
            return Err(refused(format!(
                "{}, and the input has not ended. To learn the size that the store needs, save the \
                 input as a file, and import that",
                self.size.comparison(self.packing.bytes(), 0)
            )));
        }
        Ok(true)
    }

    fn is_oversized(&self) -> bool {
        self.packing.bytes() > INPUT_PER_CAPACITY_MAX * self.size.layout.capacity_bytes()
    }
}

pub(super) fn read(args: &Args, size: StoreSize) -> Result<Content, CommandError> {
    let mut input = Input::new(size)?;

    let (origin, running_etcd) = match args.source.from_etcd {
        Some(_) => etcd::read_running(&mut input).map(|(origin, etcd)| (origin, Some(etcd)))?,
        None => (read_file(args, &mut input)?, None),
    };
    if input.is_oversized() {
        let needed = input.packing.bytes().max(input.charged_bytes);
        return Err(refused(size.shortage(needed, 0)));
    }

    let (mut index, values) = input.spool.finish().map_err(spool::failed)?;
    capacity::check_users(&origin.users, size.layout)?;
    let over_quota = capacity::check_empty_store(&mut index, input.leases.len(), &origin, size)?;
    Ok(Content {
        fingerprint: Fingerprint::new(index.count(), input.checksum, &input.leases),
        origin,
        index,
        values,
        running_etcd,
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
        // Standard input can be a file of which a part was consumed before this command started.
        let is_whole = has_end && (&file).stream_position().map_err(unreadable)? == HEAD_BYTES;
        return etcd::read_snapshot(
            if is_whole {
                ChildInput::File(file)
            } else {
                ChildInput::Stream(head, file)
            },
            input,
        );
    }

    input.repeats = (!has_end).then(Repeats::new);
    // The reader's callback can fail only with a string, so `stop` keeps the error with its exit code.
    let mut stop = None;
    let origin = reader::read(BufReader::with_capacity(READ_BYTES, head.chain(file)), |item| {
        let added = match item {
            Item::Key(record) => input.add(&record.key, &record.value, record.lease, record.created),
            Item::Lease { id, time_ms } => input.add_lease(id, time_ms),
        };
        added.map_err(|why| stop = Some(why)).map_err(|()| String::new())
    });
    origin.map_err(|why| {
        stop.unwrap_or(CommandError::Because(
            Exit::Failed,
            format!("cannot read the keys: {}", printable(why)),
        ))
    })
}

#[cfg(test)]
mod tests {
    use ostrakon_core::Geometry;
    use ostrakon_core::store::Layout;

    use super::*;

    #[test]
    fn stream_has_a_limit_on_leases_that_a_file_lacks() {
        const GIB_BLOCKS: u64 = 1 << 18;
        let size = StoreSize {
            layout: Layout::plan_large(GIB_BLOCKS, None).unwrap(),
            geometry: Geometry::plan(GIB_BLOCKS, 8).unwrap(),
        };
        let mut input = Input::new(size).unwrap();
        input.leases = (1..STREAM_LEASES_MAX as u64).map(|id| (LeaseId(id), 1)).collect();
        let [last, excess] = [0, 1].map(|more| LeaseId(STREAM_LEASES_MAX as u64 + more));

        input.repeats = Some(Repeats::new());
        assert!(input.add_lease(last, 1).is_ok());
        let refusal = input.add_lease(excess, 1);
        assert!(matches!(refusal, Err(CommandError::Because(Exit::Refused, _))));

        input.repeats = None;
        assert!(input.add_lease(excess, 1).is_ok());
    }
}
