//! Resolves fstab-style device names, such as `UUID=` and `LABEL=`, to device paths. It uses udev's
//! symlinks, or blkid(8) on a host without udev.

use std::fmt::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::child;
use super::mount_table::unescape;

const TAGS: [&str; 5] = ["ID", "LABEL", "PARTLABEL", "PARTUUID", "UUID"];

/// Exists if udev runs.
pub const UDEV: &str = "/run/udev/control";

/// Timeout for blkid's scan of all disks.
const SEARCH_TIME: Duration = Duration::from_secs(10);

/// The path for a tagged name. The device need not exist yet. An untagged name is returned unchanged.
///
/// # Errors
/// A message for the operator, if a host without udev has several such devices.
pub fn resolve(name: &str) -> Result<String, String> {
    let Some((tag, value)) = split(name) else {
        return Ok(name.to_owned());
    };

    let link = link(tag, &value);
    // Only udev knows which of several paths to one disk is the right one.
    if Path::new(UDEV).exists() || Path::new(&link).exists() {
        return Ok(link);
    }

    let mut blkid = Command::new("blkid");
    blkid.args([
        "-c",
        "/dev/null",
        "-o",
        "device",
        "-t",
        &format!("{tag}=\"{value}\""),
    ]);
    let found = child::run(blkid, "", SEARCH_TIME)
        .ok()
        .filter(child::Output::is_success);
    let found = found.map(|output| output.stdout).unwrap_or_default();

    match String::from_utf8_lossy(&found).lines().collect::<Vec<_>>()[..] {
        [] => Ok(link),
        [device] => Ok(device.to_owned()),
        ref all => Err(format!(
            "{name} is on {}; expected one device. Specify it by path",
            all.join(" and ")
        )),
    }
}

pub fn split(name: &str) -> Option<(&str, String)> {
    let (tag, value) = name.split_once('=').filter(|(tag, _)| TAGS.contains(tag))?;
    let unquoted = ['"', '\'']
        .into_iter()
        .find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    let value = unescape(unquoted.unwrap_or(value).as_bytes());
    Some((tag, value.to_str()?.to_owned()))
}

/// The path of udev's symlink for this tag, with udev's escaping.
pub fn link(tag: &str, value: &str) -> String {
    let mut link = format!("/dev/disk/by-{}/", tag.to_lowercase());
    for letter in value.chars() {
        if !letter.is_ascii() || letter.is_ascii_alphanumeric() || "#+-.:=@_".contains(letter) {
            link.push(letter);
        } else {
            let _ = write!(link, "\\x{:02x}", u32::from(letter));
        }
    }
    link
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_tag_resolves_to_udev_link() {
        for (name, path) in [
            ("UUID=0b-1f", "by-uuid/0b-1f"),
            ("PARTUUID=\"0b-01\"", "by-partuuid/0b-01"),
            ("LABEL='für a/b'", r"by-label/für\x20a\x2fb"),
            (r"LABEL=a\040b", r"by-label/a\x20b"),
        ] {
            let (tag, value) = split(name).unwrap();
            assert_eq!(link(tag, &value), format!("/dev/disk/{path}"));
        }
        assert_eq!(resolve("/dev/a=b").unwrap(), "/dev/a=b");
    }
}
