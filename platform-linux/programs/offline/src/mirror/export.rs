//! Exports a replica's keys to a file, before a resync overwrites writes that the other replica has lost to a
//! forced promotion or to corruption (rule C21 in `docs/internals/two-copies.md`). The operator can recover
//! those writes from the file.
//!
//! The files lie beside the replica's undo file. Each is complete once it has its final name, and nothing
//! here deletes a complete one.

use std::fs::{self, DirBuilder};
use std::io::{self, BufWriter};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use ostrakon_core::BlockNo;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_mirror::{ExportName, Verification};
use ostrakon_sys::durable::sync_with_name;

use super::{MirrorError, Result, UndoStorage};
use crate::archive::{Gaps, Leases, Users, Writer};
use crate::store::{Salvage, Source, StoreError, online};
use crate::{OfflineError, Volume};

const COMPLETE: &str = ".jsonl";
const UNFINISHED: &str = ".part";

/// Opens a replica for reading. A voter keeps using a file that was moved or deleted, so a path does not suffice.
type OpenReplica<'a> = &'a dyn Fn() -> std::result::Result<Volume, OfflineError>;

/// Executes [`Output::Verify`](ostrakon_mirror::Output::Verify), which decides whether the peer is exported.
pub fn verify_replica(replica: &Path, open: OpenReplica<'_>, first_checkpoint: u64) -> Verification {
    let scan = || find_corrupt_page(open, first_checkpoint);

    // Try twice, because a scan fails if the store grows while it runs.
    match scan().or_else(|_| scan()) {
        Ok(corrupt) => corrupt.map_or(Verification::Intact, Verification::Corrupt),
        Err(error) => {
            log_error(format_args!(
                "cannot verify {}, so the other replica is not overwritten without an export: {error}",
                replica.display()
            ));
            Verification::Failed
        }
    }
}

fn find_corrupt_page(open: OpenReplica<'_>, first_checkpoint: u64) -> Result<Option<BlockNo>> {
    let volume = open()?;
    let source = Source::open(&volume)?;
    Ok(online::find_corrupt_page(&source, first_checkpoint)?)
}

/// The exports beside one path of the undo file.
#[derive(PartialEq, Eq)]
struct ExportDirectory {
    path: PathBuf,
    prefix: String,
}

impl ExportDirectory {
    fn beside(undo_file: PathBuf) -> Self {
        let path = std::path::absolute(&undo_file).unwrap_or(undo_file);
        Self {
            path: path.parent().unwrap_or(&path).to_owned(),
            prefix: format!("{}.abandoned-", path.file_stem().unwrap_or_default().display()),
        }
    }

    fn ending_in(&self, suffix: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let is_wanted = |entry: &fs::DirEntry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            name.starts_with(&self.prefix) && name.ends_with(suffix) && entry.path().is_file()
        };
        entries.filter(is_wanted).map(|entry| entry.path()).collect()
    }
}

/// The exports of one replica. All methods block if their filesystem hangs.
pub struct Exports<'a>(pub &'a UndoStorage);

impl Exports<'_> {
    fn directory(&self) -> ExportDirectory {
        ExportDirectory::beside(self.0.file.new_path())
    }

    /// Includes the files from before `--undo-dir` was set.
    fn ending_in(&self, suffix: &str) -> Vec<PathBuf> {
        let mut directories = vec![
            self.directory(),
            ExportDirectory::beside(self.0.file.default_path()),
        ];
        directories.dedup();
        (directories.iter())
            .flat_map(|directory| directory.ending_in(suffix))
            .collect()
    }

    /// The complete exports, the newest first.
    pub fn list(&self) -> Vec<PathBuf> {
        let mut paths = self.ending_in(COMPLETE);
        paths.sort_by_cached_key(|path| {
            std::cmp::Reverse(path.metadata().and_then(|metadata| metadata.modified()).ok())
        });
        paths
    }

    pub fn path(&self, name: ExportName) -> PathBuf {
        let ExportName { revision, id, .. } = name;
        let ExportDirectory { path, prefix } = self.directory();
        path.join(format!("{prefix}{revision}-{id:016x}{COMPLETE}"))
    }

    /// Durably writes what `kv export --salvage` would, with mode 600.
    pub fn write(&self, name: ExportName, open: OpenReplica<'_>) -> Result<()> {
        let failed = |error: io::Error| MirrorError::refused(error.to_string());
        let path = self.path(name);
        if path.is_file() {
            // An earlier process may have died before the name was durable.
            return (fs::File::open(&path).and_then(|file| sync_with_name(&file, &path))).map_err(failed);
        }
        self.0.require_suitable_directory()?;

        let directory = self.directory();
        for unfinished in self.ending_in(UNFINISHED) {
            // It only wastes space.
            let _ = fs::remove_file(unfinished);
        }
        (DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory.path))
        .map_err(failed)?;
        let mut builder = tempfile::Builder::new();
        let file = builder
            .prefix(&directory.prefix)
            .suffix(UNFINISHED)
            .tempfile_in(&directory.path)
            .map_err(failed)?;

        let volume = open()?;
        let mut writer = Writer::new(BufWriter::new(file.as_file()));
        let gaps = match Source::open(&volume).and_then(|source| Salvage::scan(source, &mut |_, _| {})) {
            Ok(salvage) => {
                salvage.write(&mut writer, failed)?;
                salvage.gaps()?
            }
            // No tool can read a key from it, so waiting would only keep the store degraded.
            Err(StoreError::NoStore | StoreError::NoLabel | StoreError::Unrecoverable(_)) => {
                log_error(format_args!(
                    "{} is too corrupt to be salvaged, so its export has no keys",
                    self.0.replica.display()
                ));
                writer
                    .begin(name.revision, &Users::default(), &Leases::new())
                    .map_err(failed)?;
                // The true number is unknown. Any number above 0 marks the export as incomplete.
                Gaps {
                    lost_blocks: 1,
                    ..Gaps::default()
                }
            }
            Err(error) => return Err(error.into()),
        };

        let written = writer.finish(Gaps {
            may_be_out_of_date: true,
            ..gaps
        });
        // Sync, rename, then sync the name. A file with the final name counts as complete above, so a crash
        // must not leave a partial one. And once this returns, the resync may destroy the original.
        written
            .and_then(|out| out.into_inner()?.sync_all())
            .map_err(failed)?;
        let file = file.persist(&path).map_err(|error| failed(error.error))?;
        sync_with_name(&file, &path).map_err(failed)
    }
}
