//! Asks LVM whether a data disk's volumes activate at boot, and which disks their group has.
//!
//! Each report uses `--readonly`. Without it, LVM may repair the metadata of a group that another host is using.

use std::collections::BTreeSet;

use ostrakon_linux_shim::untrusted::shell_line;
use ostrakon_sys::block_device::BlockDevice;
use ostrakon_sys::root::{CommandOutput, Root};

use crate::setup::Hazard;
use crate::setup::finding::TopicFindings;

/// One row of `lvs` or `pvs`.
struct Volume {
    group: String,
    /// Empty for a physical volume.
    name: String,
    /// Those of the group and of the volume.
    tags: Vec<String>,
    /// Whether no flag of the group or of the volume keeps it from autoactivation.
    may_activate: bool,
}

/// `selection` is a device, a group or `--select`. Each row has a value for each field.
fn report(
    root: &Root,
    command: &str,
    fields: &[&str],
    selection: &[&str],
) -> Result<Vec<Vec<String>>, String> {
    let options = [
        "--readonly",
        "--foreign",
        "--noheadings",
        "--binary",
        "--separator",
        "|",
        "-o",
    ];
    let list = fields.join(",");
    let answer = root.query_briefly("lvm", &[&[command], &options[..], &[&list], selection].concat())?;

    let row = |line: &str| {
        let values: Vec<_> = line.split('|').map(|value| value.trim().to_owned()).collect();
        if values.len() != fields.len() {
            return Err(format!("{command} has printed {line:?}; expected {list}"));
        }
        Ok(values)
    };
    answer.0.lines().map(row).collect()
}

fn volumes(root: &Root, command: &str, selection: &str) -> Result<Vec<Volume>, String> {
    let (common, flags): (&[&str], &[&str]) = match command {
        "lvs" => (
            &["vg_name", "vg_tags", "lv_name", "lv_tags", "skip_activation"],
            &["vg_autoactivation", "autoactivation"],
        ),
        _ => (&["vg_name", "vg_tags"], &["vg_autoactivation"]),
    };
    // Before 2.03.12, LVM has no such flags.
    let rows = report(root, command, &[common, flags].concat(), &[selection]).or_else(|why| {
        match root.query_briefly("lvm", &["vgchange", "--longhelp"]) {
            Ok(help) if !help.0.contains("--setautoactivation") => {
                report(root, command, common, &[selection])
            }
            _ => Err(why),
        }
    })?;

    let volume = |row: Vec<String>| {
        let value = |index: usize| row[..common.len()].get(index).cloned().unwrap_or_default();
        let tags = [value(1), value(3)].join(",");
        Volume {
            group: value(0),
            name: value(2),
            tags: tags
                .split(',')
                .filter(|tag| !tag.is_empty())
                .map(str::to_owned)
                .collect(),
            may_activate: value(4) != "1" && row[common.len()..].iter().all(|flag| flag != "0"),
        }
    };
    Ok(rows.into_iter().map(volume).collect())
}

/// This host's limits on activation. A volume must pass both lists.
struct Lists {
    settings: CommandOutput,
    host_tags: Vec<String>,
}

impl Lists {
    fn ask(root: &Root) -> Result<Self, String> {
        let tags = root.query_briefly("lvm", &["tags"])?;
        Ok(Self {
            settings: root.query_briefly("lvm", &["config"])?,
            host_tags: tags.0.split_whitespace().map(str::to_owned).collect(),
        })
    }

    fn admit(&self, volume: &Volume) -> bool {
        let has_host_tag = volume.tags.iter().any(|tag| self.host_tags.contains(tag));
        let matches = |entry: &str| match (entry.strip_prefix('@'), entry.split_once('/')) {
            (Some("*"), _) => has_host_tag,
            (Some(tag), _) => volume.tags.iter().any(|own| own == tag),
            (None, Some((group, name))) => group == volume.group && name == volume.name,
            (None, None) => entry == volume.group,
        };
        // The entries are quoted, and contain no quotes.
        let is_listed = |key| {
            let list = self.settings.values(key).next()?;
            Some(list.split('"').skip(1).step_by(2).any(matches))
        };

        is_listed("volume_list").unwrap_or(self.host_tags.is_empty() || has_host_tag)
            && is_listed("auto_activation_volume_list").unwrap_or(true)
    }
}

fn judge_activation(root: &Root, volumes: &[Volume], about: &mut TopicFindings<'_>) -> Result<(), String> {
    let Volume { group, .. } = volumes.first().ok_or("lvm lists no such volume")?;
    let flagged: Vec<_> = volumes.iter().filter(|volume| volume.may_activate).collect();
    let activates = !flagged.is_empty() && {
        let lists = Lists::ask(root)?;
        flagged.into_iter().any(|volume| lists.admit(volume))
    };

    if activates {
        let command = shell_line(&["vgchange", "--setautoactivation", "n", group]);
        about.hazard(
            Hazard::Autoactivation,
            format!(
                "the volume group {group} has autoactivation enabled, so a standby misses metadata changes, and \
                 could mount stale data"
            ),
            format!("Run `{command}`, and let the service activate the group: see docs/filesystems.md"),
        );
    } else {
        about.good(format!("the volume group {group} has autoactivation disabled"));
    }
    Ok(())
}

fn report_silence(node: &str, result: Result<(), String>, about: &mut TopicFindings<'_>) {
    if let Err(why) = result {
        about.unanswered(
            Hazard::Autoactivation,
            format!("whether LVM activates {node} at boot"),
            &why,
        );
    }
}

/// Checks a data disk that is a logical volume.
pub(super) fn logical_volume(root: &Root, node: &str, device: &BlockDevice, about: &mut TopicFindings<'_>) {
    // `lvs` takes no other link to a volume.
    let mapping = format!("/dev/mapper/{}", device.text("dm/name").unwrap_or_default());
    let result = volumes(root, "lvs", &mapping).and_then(|found| judge_activation(root, &found, about));
    report_silence(node, result, about);
}

/// Checks a data disk that is a physical volume. `listed` are all data disks.
pub(super) fn physical_volume(
    root: &Root,
    node: &str,
    listed: &BTreeSet<BlockDevice>,
    about: &mut TopicFindings<'_>,
) {
    let result = examine_group(root, node, listed, about);
    report_silence(node, result, about);
}

fn examine_group(
    root: &Root,
    node: &str,
    listed: &BTreeSet<BlockDevice>,
    about: &mut TopicFindings<'_>,
) -> Result<(), String> {
    let disk = volumes(root, "pvs", node)?.pop().ok_or("pvs does not list it")?;
    let group = disk.group.clone();
    if group.is_empty() {
        about.good(format!("{node} belongs to no volume group"));
        return Ok(());
    }

    // In a group without volumes, the group's own settings decide for the first one.
    let mut found = volumes(root, "lvs", &group)?;
    if found.is_empty() {
        found.push(disk);
    }
    judge_activation(root, &found, about)?;

    let is_listed = |member: BlockDevice| listed.iter().any(|disk| member.is_stacked_on(disk));
    for row in report(
        root,
        "pvs",
        &["pv_name"],
        &["--select", &format!("vg_name={group}")],
    )? {
        let member = &row[0];
        match root.disk(member).map(is_listed) {
            Some(true) => {}
            Some(false) => about.hazard(
                Hazard::UnlistedDevice,
                format!(
                    "the volume group {group} of {node} also has the disk {member}, which is not configured"
                ),
                "List each disk of the group with --disk",
            ),
            // A path may be late in a boot.
            None => about.unanswered(
                Hazard::UnlistedDevice,
                format!("whether all disks of the volume group {group} are configured"),
                "LVM does not see one of them",
            ),
        }
    }
    Ok(())
}
