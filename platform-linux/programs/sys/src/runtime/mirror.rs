//! Records the paths of the witness disk and of this host's replicas in the runtime directory. A voter
//! writes them, so that local commands and the etcd gateway can find the leader through either path.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use ostrakon_core::store::SeatNumber;
use ostrakon_linux_shim::machine::fnv1a;

use super::{RuntimeDir, write_note};

/// The devices of one mirror.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MirrorPaths {
    pub witness: PathBuf,
    /// A test setup on one machine has two.
    pub replicas: Vec<PathBuf>,
}

/// The mirrors in the configurations that this process has read.
static CONFIGURED: Mutex<Vec<MirrorPaths>> = Mutex::new(Vec::new());

/// Stands in for a voter's record within this process. After a reboot there is none until the voter starts.
pub fn assume_mirror(witness: &Path, replica: &Path) {
    if let (Ok(witness), Ok(mut mirrors)) = (std::path::absolute(witness), CONFIGURED.lock()) {
        mirrors.retain(|mirror| mirror.witness != witness);
        let replicas = vec![replica.to_owned()];
        mirrors.push(MirrorPaths { witness, replicas });
    }
}

fn configured_mirror(witness: &Path) -> Option<MirrorPaths> {
    let witness = std::path::absolute(witness).ok()?;
    CONFIGURED
        .lock()
        .ok()?
        .iter()
        .find(|mirror| mirror.witness == witness)
        .cloned()
}

/// The record's name, derived without accessing the file, which may hang.
fn name(path: &Path, seat: SeatNumber) -> (String, u64) {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    (
        format!("mirror{seat}"),
        fnv1a(path.as_os_str().as_encoded_bytes()),
    )
}

impl RuntimeDir {
    pub fn note_mirror(&self, witness: &Path, replica: &Path, seat: SeatNumber) -> io::Result<()> {
        let text = serde_json::to_string(&[std::path::absolute(witness)?, std::path::absolute(replica)?])?;
        [witness, replica].into_iter().try_for_each(|path| {
            let (kind, hash) = name(path, seat);
            write_note(&self.disk_note(&kind, hash)?, &text)
        })
    }

    /// Drops the records of a device that has become an ordinary volume.
    pub fn forget_mirror(&self, device: &Path) {
        for (kind, hash) in SeatNumber::ALL.map(|seat| name(device, seat)) {
            // Usually there is none.
            let _ = std::fs::remove_file(self.disk_note_path(&kind, hash));
        }
    }

    /// The replicas on this host. `None` unless one of its voters has used this path as the witness.
    pub fn replicas_of(&self, witness: &Path) -> Option<Vec<PathBuf>> {
        let noted = self.mirror_of(witness)?;
        (std::path::absolute(witness).ok()? == noted.witness).then_some(noted.replicas)
    }

    /// `None` unless a voter on this host has used this path as a witness or a replica, or it is a
    /// configured witness.
    pub fn mirror_of(&self, path: &Path) -> Option<MirrorPaths> {
        let notes = SeatNumber::ALL.into_iter().filter_map(|seat| {
            let (kind, hash) = name(path, seat);
            let text = std::fs::read(self.disk_note_path(&kind, hash)).ok()?;
            serde_json::from_slice::<(PathBuf, PathBuf)>(&text).ok()
        });
        let (mut witnesses, replicas): (Vec<_>, _) = notes.unzip();
        match witnesses.pop() {
            Some(witness) if self.distrust().is_none() => Some(MirrorPaths { witness, replicas }),
            _ => configured_mirror(path),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_mirror_by_witness_or_replica_path() {
        let folder = tempfile::tempdir().unwrap();
        let runtime = RuntimeDir::at(folder.path());
        let witness = Path::new("/nas/w");
        let copy = Path::new("/var/c");
        assert_eq!(runtime.mirror_of(witness), None);
        runtime.note_mirror(witness, copy, SeatNumber::Two).unwrap();
        let both = MirrorPaths {
            witness: witness.into(),
            replicas: vec![copy.into()],
        };
        assert_eq!(
            [witness, copy].map(|path| runtime.mirror_of(path)),
            [Some(both.clone()), Some(both)]
        );
        assert_eq!(runtime.mirror_of(Path::new("/nas/other")), None);
        runtime.forget_mirror(witness);
        assert_eq!(runtime.replicas_of(witness), None);
    }
}
