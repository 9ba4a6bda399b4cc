//! Runs checks with the groups and capabilities of a systemd unit that runs as root.
//! Linux credentials are per thread, so the rest of `ostrakon check` keeps its privileges.

use ostrakon_supervisor::service::find_group;
use ostrakon_sys::problem::Problem;
use rustix::process::{self, Gid};
use rustix::thread::{self, CapabilitySet};

use super::properties::Properties;

pub(super) struct Credentials {
    pub(super) group: Gid,
    supplementary_groups: Vec<Gid>,
    capabilities: CapabilitySet,
}

impl Credentials {
    /// # Errors
    /// A setting names a group that this host does not have. systemd then refuses to start the unit.
    pub(super) fn of(properties: &Properties) -> Result<Self, Problem> {
        let capability = |name: String| CapabilitySet::from_name(name.to_uppercase().strip_prefix("CAP_")?);

        Ok(Self {
            group: groups(properties, "Group")?.pop().unwrap_or(Gid::ROOT),
            supplementary_groups: groups(properties, "SupplementaryGroups")?,
            capabilities: if properties.is_present("CapabilityBoundingSet") {
                properties
                    .list("CapabilityBoundingSet")
                    .filter_map(capability)
                    .collect()
            } else {
                CapabilitySet::all()
            },
        })
    }

    /// Runs `work` in a thread with these credentials. The threads and programs that it starts inherit
    /// them. `None` if this process may not assume them.
    pub(super) fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Option<T> {
        let restricted = || self.assume().ok().map(|()| work());
        std::thread::scope(|scope| {
            let spawned = std::thread::Builder::new().spawn_scoped(scope, restricted);
            spawned.ok()?.join().ok()?
        })
    }

    /// The groups come first, because changing them needs a capability.
    fn assume(&self) -> rustix::io::Result<()> {
        // A user namespace may forbid even a call that changes nothing.
        if process::getgroups()? != self.supplementary_groups {
            thread::set_thread_groups(&self.supplementary_groups)?;
        }
        thread::set_thread_res_gid(self.group, self.group, self.group)?;

        let mut sets = thread::capabilities(None)?;
        sets.effective &= self.capabilities;
        sets.permitted &= self.capabilities;
        // Otherwise root regains all capabilities on exec.
        thread::set_no_new_privs(true)?;
        thread::set_capabilities(None, sets)
    }
}

/// The groups that a setting lists by number or name.
fn groups(properties: &Properties, setting: &'static str) -> Result<Vec<Gid>, Problem> {
    let find = |name: String| match name.parse::<u32>() {
        Ok(number) if number != u32::MAX => Ok(Gid::from_raw(number)),
        _ => find_group(&name).map_err(|why| why.after(format_args!("{setting}={name}: "))),
    };
    properties.list(setting).map(find).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_groups_and_capabilities_from_systemctl() {
        let of = |settings: &str| Credentials::of(&Properties::of_text(settings));
        let packaged = of(include_str!("../../../../../packaging/ostrakon-etcd@.service")).unwrap();
        assert_eq!(
            (packaged.capabilities.iter().count(), packaged.group),
            (4, Gid::ROOT)
        );
        let shown =
            of("CapabilityBoundingSet=cap_dac_override\nGroup=7\nSupplementaryGroups=root 4711").unwrap();
        assert_eq!(
            (shown.capabilities, shown.group),
            (CapabilitySet::DAC_OVERRIDE, Gid::from_raw(7))
        );
        assert_eq!(shown.supplementary_groups, [Gid::ROOT, Gid::from_raw(4711)]);
        assert!(of("SupplementaryGroups=no-such-group").is_err());
    }
}
