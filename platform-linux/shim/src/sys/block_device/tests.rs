//! Tests with a directory in place of sysfs.

use std::fs;
use std::os::unix::fs::symlink;

use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

use super::*;

impl BlockDevice {
    fn write(&self, attribute: &str, value: impl AsRef<[u8]>) {
        let file = self.0.join(attribute);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, [value.as_ref(), b"\n"].concat()).unwrap();
    }

    fn link_from(&self, folder: PathBuf, name: String) {
        fs::create_dir_all(&folder).unwrap();
        symlink(&self.0, folder.join(name)).unwrap();
    }
}

impl Sysfs {
    fn add(&self, name: &str, minor: u32, below: &[&BlockDevice]) -> BlockDevice {
        let new = BlockDevice(self.0.join("devices").join(name));
        new.write("dev", format!("8:{minor}"));
        new.link_from(self.0.join("dev/block"), format!("8:{minor}"));
        if name.contains('/') {
            new.write("partition", "1");
        } else {
            new.link_from(self.0.join("block"), new.name());
        }
        for lower in below {
            new.link_from(lower.0.join("holders"), new.name());
            lower.link_from(new.0.join("slaves"), lower.name());
        }
        self.device((8, minor))
    }
}

#[test]
fn traverses_partition_and_multipath_stack_both_ways() {
    let folder = tempfile::tempdir().unwrap();
    let sys = Sysfs::at(folder.path());
    let [a, b, disk, used, free] = [
        ("sda", 0),
        ("sdb", 1),
        ("sdc", 2),
        ("sdc/sdc1", 3),
        ("sdc/sdc2", 4),
    ]
    .map(|(name, minor)| sys.add(name, minor, &[]));
    let multipath = sys.add("dm-0", 5, &[&b, &a]);
    multipath.write("dm/uuid", "mpath-1");
    let volume = sys.add("dm-1", 6, &[&multipath, &used]);
    let names = |all: Vec<BlockDevice>| all.iter().map(BlockDevice::name).collect::<Vec<_>>().join(" ");

    assert_eq!(names(a.with_all_above()), "dm-1 dm-0 sda");
    assert_eq!(disk.uppermost(), [(8, 4), (8, 6)].into());
    assert!(
        volume.is_stacked_on(&a)
            && volume.is_stacked_on(&disk)
            && !volume.is_stacked_on(&free)
            && !disk.is_stacked_on(&used)
    );
    let carried = sys
        .numbers()
        .filter(|&number| disk.underlies_any(&[number].into()));
    assert_eq!(
        carried.map(|number| number.1).collect::<BTreeSet<_>>(),
        [2, 3, 4, 6].into()
    );
    assert_eq!(
        [volume.below(), volume.paths(), multipath.paths()].map(names),
        ["dm-0 sdc1", "", "sda sdb"]
    );
    assert_eq!(
        (b.multipath_above(), used.multipath_above()),
        (Some(multipath), None)
    );
    assert_eq!(
        sys.short_path(&used.whole_disk()),
        folder.path().join("block/sdc")
    );

    // A layer that is just vanishing must not hide the device below it.
    fs::remove_dir_all(volume.sysfs_dir()).unwrap();
    assert_eq!(disk.uppermost(), [(8, 3), (8, 4)].into());
}

#[test]
#[ignore = "needs root"]
fn loop_device_is_found_whatever_the_name_of_its_node() {
    let folder = tempfile::tempdir().unwrap();
    let sys = Sysfs::at(folder.path());
    let node = folder.path().join(OsStr::from_bytes(b"M\xfcller "));
    if let Err(why) = mknodat(CWD, &node, FileType::BlockDevice, Mode::empty(), makedev(8, 1)) {
        return ostrakon_harness::skipped::note("a loop device on a node", &why.to_string());
    }
    let [disk, _part, other, upper] = [("sda", 0), ("sda/sda1", 1), ("sdb", 2), ("loop0", 3)]
        .map(|(name, minor)| sys.add(name, minor, &[]));
    upper.write("loop/backing_file", node.as_os_str().as_bytes());
    assert!(upper.has_host_local_state());
    assert_eq!((sys.loops_on(&disk), sys.loops_on(&other)), (vec![upper], vec![]));
}

#[test]
fn finds_encryption_at_any_depth_of_the_stack() {
    let folder = tempfile::tempdir().unwrap();
    let sys = Sysfs::at(folder.path());
    let [first, second] = [("sda", 0), ("sdb", 1)].map(|(name, minor)| sys.add(name, minor, &[]));
    let luks = sys.add("dm-0", 2, &[&first]);
    luks.write("dm/uuid", "CRYPT-LUKS2-0123-data");
    let integrity = sys.add("dm-1", 3, &[&second]);
    integrity.write("dm/uuid", "CRYPT-INTEGRITY-checked");
    let raid = sys.add("md0", 4, &[&luks]);
    let partition = sys.add("md0/md0p1", 5, &[]);
    let spanning = sys.add("dm-2", 6, &[&luks, &integrity]);

    for (device, expected) in [
        (first, Encryption::Absent),
        (integrity, Encryption::Absent),
        (luks, Encryption::Complete),
        (raid, Encryption::Complete),
        (partition, Encryption::Complete),
        (spanning, Encryption::Partial),
    ] {
        assert_eq!(device.encryption(), expected, "{}", device.name());
    }
}

#[test]
fn reserved_lvm_strings_count_only_in_the_name_of_a_logical_volume() {
    for (uuid, name, is_part) in [
        ("LVM-a-tdata", "vg-pool_tdata", true),
        ("LVM-a", "my--vg-my--data_rimage_0", true),
        ("LVM-a", "vg_vdata-quorum", false),
        ("LVM-a", "vg-old--tdata", false),
        ("mpath-36", "ora_tdata01", false),
        ("mpath-36", "db-ora_tdata01", false),
        ("mpath-36", "db-pvmove0", false),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let device = BlockDevice(folder.path().to_owned());
        device.write("dm/uuid", uuid);
        device.write("dm/name", name);

        assert_eq!(device.has_host_local_state(), is_part, "{name}");
        assert_eq!(device.writes_in_background(), is_part, "{name}");
    }
}
