//! A durable application that the daemon runs in place of the store.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::durable::{Application, Server, Spec};

use crate::offline::Volume;
use crate::offline::reserved::{check_blank, check_owner};
use crate::placement::ApplicationServer;
use crate::setup::{Cause, Failure};

#[derive(Clone, Copy)]
pub(crate) struct OwnApplication {
    pub(crate) spec: Spec,
    pub(crate) logic: &'static dyn Application,
}

impl OwnApplication {
    /// Refuses an unsuitable volume now, rather than at the next failover.
    pub(super) fn server_for(self, volume: &Volume) -> Result<ApplicationServer, Failure> {
        check_owner(volume, self.spec.label()).map_err(|why| Cause::Unusable.because(why))?;
        let geometry = volume.state().geometry;
        let needed = geometry.reserved.0 + self.spec.disk_blocks(geometry.clients_max);
        if geometry.total_blocks() < needed {
            let [found, needed] =
                [geometry.total_blocks(), needed].map(|blocks| blocks * BLOCK_BYTES as u64 / 1024);
            return Err(Cause::Unusable.because(format_args!(
                "the volume has {found} KiB, but needs {needed} KiB for {} with {} clients. Enlarge it with `ostrakon grow`",
                self.spec.label(),
                geometry.clients_max
            )));
        }
        check_blank(volume, &self.spec).map_err(|why| Cause::Unusable.because(why))?;
        Ok(Server::new(
            self.spec,
            self.logic,
            vec![0; self.spec.memory_bytes(geometry.clients_max)],
        ))
    }
}
