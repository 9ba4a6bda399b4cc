//! Chooses the directory for temporary files at startup, because a minimal or read-only container has no
//! usable `/tmp`.

use std::path::Path;

use rustix::fs::Access;

use crate::machine;

/// Selects the first writable directory for this process, unless `TMPDIR` names one.
pub(crate) fn select() {
    if std::env::var_os("TMPDIR").is_some_and(|named| !named.is_empty()) {
        return;
    }

    let state = machine::state_dir().join("ostrakon");
    let candidates: [&Path; 4] = ["/tmp".as_ref(), "/var/tmp".as_ref(), &state, "/dev/shm".as_ref()];
    let is_writable = |path: &&Path| rustix::fs::access(*path, Access::WRITE_OK | Access::EXEC_OK).is_ok();
    if let Some(directory) = candidates.into_iter().find(is_writable) {
        // This fails only if a directory was selected before.
        let _ = tempfile::env::override_temp_dir(directory);
    }
}
