//! Lists the filesystems that the host mounts automatically, from fstab(5) and enabled systemd mount
//! units. The preflight checks use it.

use std::path::{Path, PathBuf};

use super::mount_table::unescape;
use super::root::{CommandOutput, Root};

pub const NFS: [&str; 2] = ["nfs", "nfs4"];
const OTHER_SHARES: [&str; 5] = ["cifs", "smb3", "ceph", "glusterfs", "fuse.glusterfs"];

pub fn is_share(kind: &str) -> bool {
    NFS.contains(&kind) || OTHER_SHARES.contains(&kind)
}

/// A configured filesystem.
pub struct BootMount {
    /// A path, or a tag such as `UUID=`.
    pub source: String,
    pub directory: PathBuf,
    pub origin: Origin,
    /// The filesystem type.
    pub kind: String,
    /// Whether it is mounted at boot, or on first use.
    pub is_automatic: bool,
    pub is_automount: bool,
    /// How long systemd waits for the mount, if that is configured.
    pub timeout: Option<String>,
    options: String,
}

impl BootMount {
    pub fn is_background(&self) -> bool {
        self.options
            .split(',')
            .rfind(|option| ["bg", "fg"].contains(option))
            == Some("bg")
    }

    /// The value of a mount option, which is empty for a flag.
    pub fn option(&self, name: &str) -> Option<&str> {
        option(&self.options, name)
    }
}

fn option<'a>(list: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = list
        .split(',')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.rfind(|pair| pair.0 == name).map(|pair| pair.1)
}

pub enum Origin {
    /// This line of `/etc/fstab`.
    Line(usize),
    Unit(String),
}

pub fn all(root: &Root) -> Vec<BootMount> {
    with_manual_shares(root)
        .into_iter()
        .filter(|mount| mount.is_automatic)
        .collect()
}

/// Also lists the network filesystems with `noauto`.
pub fn with_manual_shares(root: &Root) -> Vec<BootMount> {
    let table = root.text("/etc/fstab");
    let lines = table.lines().zip(1..).filter_map(from_fstab_line);

    let is_list = |directory: &PathBuf| {
        directory
            .extension()
            .is_some_and(|end| end == "wants" || end == "requires")
    };
    let lists = root.entries("/etc/systemd/system").into_iter().filter(is_list);
    let units = lists.flat_map(|list| root.entries(list));

    lines
        .chain(units.filter_map(|link| from_unit(root, link)))
        .collect()
}

fn from_fstab_line((line, number): (&str, usize)) -> Option<BootMount> {
    let mut fields = line.split_whitespace();
    let source = fields.next().filter(|first| !first.starts_with('#'))?;
    let directory = fields.next()?;
    let [kind, list] = [(); 2].map(|()| fields.next().unwrap_or_default());

    let mut options = list.split(',');
    // With these options, systemd ignores `noauto`.
    let pulls = [
        "x-systemd.automount",
        "x-systemd.wanted-by",
        "x-systemd.required-by",
    ];
    let is_pulled = options
        .clone()
        .any(|option| pulls.iter().any(|name| option.starts_with(name)));
    let is_auto = options.rfind(|option| ["auto", "noauto"].contains(option)) != Some("noauto");

    (is_auto || is_pulled || is_share(kind)).then(|| BootMount {
        is_automatic: is_auto || is_pulled,
        source: unescape(source.as_bytes()).to_string_lossy().into_owned(),
        directory: unescape(directory.as_bytes()),
        origin: Origin::Line(number),
        kind: kind.to_owned(),
        is_automount: option(list, "x-systemd.automount").is_some(),
        timeout: option(list, "x-systemd.mount-timeout").map(str::to_owned),
        options: list.to_owned(),
    })
}

fn from_unit(root: &Root, link: PathBuf) -> Option<BootMount> {
    if link
        .extension()
        .is_none_or(|end| end != "mount" && end != "automount")
    {
        return None;
    }

    let unit = CommandOutput(root.text(link.canonicalize().ok()?.with_extension("mount")));
    Some(BootMount {
        is_automatic: true,
        source: unit.values("What").last()?.to_owned(),
        directory: unit.value("Where").into(),
        kind: unit.value("Type").to_owned(),
        is_automount: link.extension()? == "automount",
        timeout: unit.values("TimeoutSec").last().map(str::to_owned),
        options: unit.value("Options").to_owned(),
        origin: Origin::Unit(link.file_name()?.to_string_lossy().into_owned()),
    })
}

/// The name of the mount unit for an absolute path, escaped as systemd.unit(5) describes.
pub fn mount_unit(directory: &Path) -> String {
    let relative: PathBuf = directory.components().skip(1).collect();
    let bytes = relative.as_os_str().as_encoded_bytes();
    let escaped = bytes.iter().enumerate().map(|(index, &byte)| escape(index, byte));
    escaped.collect::<String>() + ".mount"
}

fn escape(index: usize, byte: u8) -> String {
    match byte {
        b'/' => "-".to_owned(),
        b'.' if index > 0 => ".".to_owned(),
        b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' | b'_' | b':' => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    }
}
