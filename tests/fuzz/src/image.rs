//! Fuzzes whole devices: damaged, with forged blocks and correct checksums, or cut short. A node
//! must never panic. If the damage is within the limits of the design, the node must serve, and
//! must have its predecessor fenced.

use arbitrary::{Result, Unstructured};
use ostrakon_core::Duration;
use ostrakon_core::bounds::TORN_MAX;

use crate::cluster::{server, start};
use crate::volume;

/// Virtual time within which the node of an intact volume serves.
const TIME_LIMIT: Duration = Duration::from_secs(120);

/// Corrupts a device and mounts it.
pub fn run(u: &mut Unstructured<'_>) -> Result<()> {
    let (left, leader) = volume::after_leader_crash();
    let (mut device, leader) = if u.ratio(3, 4)? {
        (left.clone(), Some(*leader))
    } else {
        (volume::fresh(1), None)
    };
    let corruption = volume::corrupt(&mut device, u)?;
    let survivable = !corruption.exceeds_limits && corruption.region <= TORN_MAX && corruption.supers <= 1;
    let mut cluster = start(device, 1, 1, *u.choose(&[64, 7, 1])?, None);
    cluster.run_until(TIME_LIMIT, |cluster| {
        server(cluster).is_some() || cluster.nodes[0].has_ended()
    });
    if survivable {
        assert!(
            server(&cluster).is_some(),
            "{corruption:?} kept the volume from being served"
        );
        if let Some(leader) = leader {
            assert!(
                cluster.hosts[0].fenced.contains(&leader),
                "{corruption:?} hid the dead leader"
            );
        }
    }
    Ok(())
}
