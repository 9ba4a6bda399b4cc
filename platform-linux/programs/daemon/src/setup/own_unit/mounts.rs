//! Models the filesystem inside a unit's sandbox, for `ostrakon check`, by the rules of systemd.exec(5).
//!
//! Each setting adds mounts. The deepest mount above a path decides, except that nothing can be nested
//! in an inaccessible directory.

use std::path::{Path, PathBuf};

use super::files::{Resolved, resolve};
use super::properties::Properties;

const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];

/// The settings whose directories systemd creates before the start, each with their parent.
const MANAGED: [(&str, &str); 5] = [
    ("RuntimeDirectory", "/run"),
    ("StateDirectory", "/var/lib"),
    ("CacheDirectory", "/var/cache"),
    ("LogsDirectory", "/var/log"),
    ("ConfigurationDirectory", "/etc"),
];

/// How the unit sees the host's files below a mount. Of two mounts at one path, the later variant wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Visibility {
    /// `ProtectSystem=strict` leaves this directory to other settings.
    Exempt,
    /// Read-only according to the manual, but writable in some versions of systemd.
    Uncertain,
    /// Read-only by a `Protect…=` setting, which an explicit path overrides.
    Protected,
    Writable,
    ReadOnly,
    /// An empty directory that the unit can write to, by the named setting.
    Private(&'static str),
    /// An empty directory that it cannot write to.
    Empty(&'static str),
    /// The unit sees the files of another directory here.
    Replaced,
    Inaccessible(&'static str),
}

pub(super) struct Mounts {
    mounts: Vec<(PathBuf, Visibility)>,
    /// Paths without the prefix `-` that do not exist, each with its setting. systemd refuses to start.
    pub(super) missing: Vec<(&'static str, PathBuf)>,
}

/// The directories that systemd creates for the unit.
pub(super) fn managed_directories(properties: &Properties) -> Vec<PathBuf> {
    let directories = |(setting, parent): (&'static str, &'static str)| {
        // A second field names a symbolic link.
        let path = move |entry: String| Path::new(parent).join(entry.split(':').next().unwrap_or_default());
        properties.list(setting).map(path)
    };
    MANAGED.into_iter().flat_map(directories).collect()
}

impl Mounts {
    pub(super) fn of(properties: &Properties) -> Self {
        let mut mounts = Self {
            mounts: Vec::new(),
            missing: Vec::new(),
        };
        mounts.add_protections(properties);

        let managed = managed_directories(properties);
        for entry in properties.list("TemporaryFileSystem") {
            let (path, options) = entry.split_once(':').unwrap_or((&entry, ""));
            let kind = if options.split(',').any(|option| option == "ro") {
                Visibility::Empty
            } else {
                Visibility::Private
            };
            mounts.add(&[path], kind("TemporaryFileSystem="));
        }
        mounts.add(&managed, Visibility::Writable);

        // The bind mounts come first: only they can bring a path back into an empty directory.
        for (setting, visibility) in [
            ("BindPaths", Visibility::Writable),
            ("BindReadOnlyPaths", Visibility::ReadOnly),
            ("ReadWritePaths", Visibility::Writable),
            ("ReadOnlyPaths", Visibility::ReadOnly),
            (
                "InaccessiblePaths",
                Visibility::Inaccessible("InaccessiblePaths="),
            ),
        ] {
            for entry in properties.list(setting) {
                mounts.add_entry(setting, &entry, visibility, &managed);
            }
        }
        mounts
    }

    fn add_protections(&mut self, properties: &Properties) {
        match properties.value("ProtectSystem") {
            "strict" => {
                self.add(&["/"], Visibility::Protected);
                self.add(&["/dev", "/proc", "/sys"], Visibility::Exempt);
                self.add(&HOMES, Visibility::Exempt);
                // These imply MountAPIVFS=, with which systemd 252 leaves /run as it is.
                if ["ProtectKernelTunables", "ProtectControlGroups", "MountAPIVFS"]
                    .iter()
                    .any(|setting| properties.is_on(setting))
                {
                    self.add(&["/run"], Visibility::Uncertain);
                }
            }
            "full" => self.add(&["/usr", "/boot", "/efi", "/etc"], Visibility::Protected),
            "yes" => self.add(&["/usr", "/boot", "/efi"], Visibility::Protected),
            _ => {}
        }

        match properties.value("ProtectHome") {
            "read-only" => self.add(&HOMES, Visibility::Protected),
            "tmpfs" => self.add(&HOMES, Visibility::Empty("ProtectHome=")),
            "yes" => self.add(&HOMES, Visibility::Inaccessible("ProtectHome=")),
            _ => {}
        }

        if properties.is_on("PrivateTmp") {
            self.add(&["/tmp", "/var/tmp"], Visibility::Private("PrivateTmp="));
        }
        if properties.is_on("PrivateDevices") {
            self.add(&["/dev"], Visibility::Empty("PrivateDevices="));
            self.add(
                &["/dev/shm", "/dev/null", "/dev/stdout", "/dev/stderr"],
                Visibility::Exempt,
            );
        }
    }

    /// An entry is `[-][+]PATH`, and for a bind mount `[-]SOURCE[:TARGET[:OPTION]]`.
    fn add_entry(&mut self, setting: &'static str, entry: &str, visibility: Visibility, managed: &[PathBuf]) {
        let paths = entry.trim_start_matches(['-', '+']);
        let (source, target) = match paths.split_once(':') {
            Some((source, rest)) if setting.starts_with("Bind") => {
                let target = rest.split_once(':').map_or(rest, |(target, _)| target);
                (Path::new(source), Path::new(target))
            }
            _ => (Path::new(paths), Path::new(paths)),
        };

        // A path that systemd creates before the start does not count as missing.
        let is_missing = resolve(source).is_some_and(|found: Resolved| !found.exists)
            && !managed.iter().any(|directory| directory.starts_with(source));
        let is_hidden = matches!(
            self.visibility(source),
            Visibility::Private(_) | Visibility::Empty(_)
        );
        if is_hidden && !setting.starts_with("Bind") {
            return;
        }

        if !is_missing {
            self.add(
                &[target],
                if source == target {
                    visibility
                } else {
                    Visibility::Replaced
                },
            );
        } else if !entry.starts_with('-') {
            self.missing.push((setting, source.to_owned()));
        }
    }

    fn add(&mut self, paths: &[impl AsRef<Path>], visibility: Visibility) {
        for path in paths.iter().map(AsRef::as_ref) {
            let real = resolve(path).map_or_else(|| path.to_owned(), |found| found.path);
            self.mounts.push((real, visibility));
        }
    }

    /// `path` is absolute.
    pub(super) fn visibility(&self, path: &Path) -> Visibility {
        let above = self.mounts.iter().filter(|(mount, _)| path.starts_with(mount));
        above
            .max_by_key(|(mount, visibility)| precedence(mount, *visibility))
            .map_or(Visibility::Writable, |&(_, visibility)| visibility)
    }
}

/// Orders the mounts above a path: an inaccessible one wins, then the deepest, then the later variant.
fn precedence(mount: &Path, visibility: Visibility) -> (bool, usize, Visibility) {
    let is_inaccessible = matches!(visibility, Visibility::Inaccessible(_));
    (is_inaccessible, mount.components().count(), visibility)
}

#[cfg(test)]
mod tests {
    use super::Visibility::*;
    use super::*;

    #[test]
    fn deepest_sandbox_mount_determines_access_unless_parent_is_inaccessible() {
        for (settings, path, expected) in [
            ("ProtectSystem=full", "/etc/a.sock", Protected),
            ("ProtectSystem=yes", "/etc/a.sock", Writable),
            ("ProtectSystem=strict", "/var/lib/a/v.img", Protected),
            ("ProtectSystem=strict", "/dev/sda", Exempt),
            ("ProtectSystem=strict", "/run/a", Protected),
            (
                "ProtectSystem=strict\nProtectKernelTunables=yes",
                "/run/a",
                Uncertain,
            ),
            (
                "ProtectSystem=strict\nProtectHome=read-only",
                "/root/a",
                Protected,
            ),
            (
                "ProtectSystem=strict\nStateDirectory=b a:link",
                "/var/lib/a/v.img",
                Writable,
            ),
            (
                "ProtectSystem=strict\nStateDirectory=a",
                "/var/lib/a-mounts",
                Protected,
            ),
            (
                "ProtectSystem=strict\nLogsDirectory=a",
                "/var/log/a/events",
                Writable,
            ),
            (
                "ProtectHome=read-only\nReadWritePaths=/usr -/root",
                "/root/a",
                Writable,
            ),
            (
                "ReadWritePaths=/usr\nReadOnlyPaths=/usr/bin",
                "/usr/bin/a",
                ReadOnly,
            ),
            (
                "ReadWritePaths=/usr/bin\nReadOnlyPaths=/usr",
                "/usr/bin/a",
                Writable,
            ),
            (
                "ReadWritePaths=/usr/bin\nInaccessiblePaths=/usr",
                "/usr/bin/a",
                Inaccessible("InaccessiblePaths="),
            ),
            (
                "ProtectSystem=strict\nReadWritePaths=-/none/a",
                "/none/a/b",
                Protected,
            ),
            (
                "TemporaryFileSystem=/usr:ro",
                "/usr/bin/a",
                Empty("TemporaryFileSystem="),
            ),
            (
                "TemporaryFileSystem=/usr\nBindPaths=/usr/bin:/usr/bin:rbind",
                "/usr/bin/a",
                Writable,
            ),
            ("BindReadOnlyPaths=/usr/bin", "/usr/bin/a", ReadOnly),
            (
                "ProtectSystem=strict\nBindPaths=/usr/bin:/srv",
                "/usr/bin/a",
                Protected,
            ),
            ("BindPaths=/usr/bin:/srv", "/srv/a", Replaced),
            (
                "TemporaryFileSystem=/usr\nReadWritePaths=/usr/bin",
                "/usr/bin/a",
                Private("TemporaryFileSystem="),
            ),
            ("PrivateTmp=yes", "/var/tmp/key", Private("PrivateTmp=")),
            ("PrivateDevices=yes", "/dev/sda", Empty("PrivateDevices=")),
        ] {
            let mounts = Mounts::of(&Properties::of_text(settings));
            assert_eq!(mounts.visibility(path.as_ref()), expected, "{settings}");
            assert!(mounts.missing.is_empty(), "{settings}");
        }
    }

    #[test]
    fn listed_path_must_exist_unless_systemd_creates_it() {
        let settings = "ReadWritePaths=/none /var/lib/none\nStateDirectory=none/a";
        assert_eq!(
            Mounts::of(&Properties::of_text(settings)).missing,
            [("ReadWritePaths", "/none".into())]
        );
    }
}
