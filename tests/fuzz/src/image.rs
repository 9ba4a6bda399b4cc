//! Fuzzes whole devices: damaged, with forged blocks and correct checksums, or cut short. A mount
//! must never panic. If the damage is within the limits of the design, the mount must serve, and
//! must have its predecessor fenced.

use arbitrary::{Result, Unstructured};
use ostrakon_core::Duration;
use ostrakon_core::bounds::TORN_MAX;

use crate::cluster::{server, start};
use crate::volume;

/// Virtual time within which the mount of an intact volume serves.
const PATIENCE: Duration = Duration::from_secs(120);

/// Damages a device and mounts it.
pub fn run(u: &mut Unstructured<'_>) -> Result<()> {
    let (left, leader) = volume::of_a_dead_leader();
    let (mut device, leader) = if u.ratio(3, 4)? {
        (left.clone(), Some(*leader))
    } else {
        (volume::fresh(1), None)
    };
    let harm = volume::harm(&mut device, u)?;
    let survivable = !harm.beyond && harm.region <= TORN_MAX && harm.supers <= 1;
    let mut cluster = start(device, 1, 1, *u.choose(&[64, 7, 1])?, None);
    cluster.run_until(PATIENCE, |cluster| {
        server(cluster).is_some() || cluster.nodes[0].has_ended()
    });
    if survivable {
        assert!(
            server(&cluster).is_some(),
            "{harm:?} kept the volume from being served"
        );
        if let Some(leader) = leader {
            assert!(
                cluster.hosts[0].fenced.contains(&leader),
                "{harm:?} made its dead leader forgotten"
            );
        }
    }
    Ok(())
}
