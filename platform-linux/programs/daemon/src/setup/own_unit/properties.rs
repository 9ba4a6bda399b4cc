//! The sandbox and environment settings of ostrakon's systemd unit, for `ostrakon check`.
//! They come from `systemctl show`, or else from the packaged unit file. Both consist of `KEY=VALUE` lines.

use std::path::Path;

use ostrakon_sys::root::{CommandOutput, Root};

const QUERY: &str = "--property=LoadState,User,Group,SupplementaryGroups,DynamicUser,PrivateUsers,RootDirectory,\
                     RootImage,WorkingDirectory,CapabilityBoundingSet,PrivateTmp,PrivateDevices,ProtectSystem,\
                     ProtectHome,ReadOnlyPaths,InaccessiblePaths,ReadWritePaths,BindPaths,BindReadOnlyPaths,\
                     TemporaryFileSystem,RuntimeDirectory,StateDirectory,CacheDirectory,LogsDirectory,\
                     ConfigurationDirectory,ProtectKernelTunables,ProtectControlGroups,MountAPIVFS,\
                     Environment,EnvironmentFiles";

pub(super) struct Properties(CommandOutput);

impl Properties {
    /// With all drop-ins. `None` if systemd does not run, or does not know the unit.
    pub(super) fn of_unit(root: &Root, name: &str) -> Option<Self> {
        let shown = root.query("systemctl", &["show", QUERY, "--", name]).ok()?;
        (shown.value("LoadState") == "loaded").then_some(Self(shown))
    }

    pub(super) fn of_text(unit_file: &str) -> Self {
        Self(CommandOutput(unit_file.to_owned()))
    }

    /// Empty if the setting is missing.
    pub(super) fn value(&self, setting: &'static str) -> &str {
        self.0.value(setting)
    }

    pub(super) fn is_present(&self, setting: &'static str) -> bool {
        self.0.values(setting).next().is_some()
    }

    pub(super) fn is_on(&self, setting: &'static str) -> bool {
        !["", "no"].contains(&self.value(setting))
    }

    pub(super) fn list(&self, setting: &'static str) -> impl Iterator<Item = String> {
        self.0.values(setting).filter_map(shlex::split).flatten()
    }

    /// Each `EnvironmentFile=`, and whether it may be missing.
    pub(super) fn environment_files(&self) -> impl Iterator<Item = (&Path, bool)> {
        let entries = self.0.values("EnvironmentFiles");
        entries
            .filter_map(|entry| entry.rsplit_once(" (ignore_errors="))
            .map(|(path, rest)| (Path::new(path), rest.starts_with("yes")))
    }
}
