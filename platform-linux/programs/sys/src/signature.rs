//! Identifies the filesystem or volume manager on a disk from the magic numbers in its first blocks, like
//! a small blkid(8). The preflight checks use it to warn about unsuitable contents.

/// Superblock offsets, in bytes.
const EXT4: usize = 1024;
const BTRFS: usize = 64 << 10;
const RAID_1_2: usize = 4096;

const RAID_MAGIC: [u8; 4] = 0xa92b_4efc_u32.to_le_bytes();

// Bits of `s_feature_compat`, and of `s_feature_incompat`.
const HAS_JOURNAL: u64 = 0x4;
const FAST_COMMIT: u64 = 0x400;
const MMP: u64 = 0x100;
const JOURNAL_DEVICE: u64 = 0x8;

/// The superblock of RAID metadata 0.90 is in the last whole unit of this size.
const RAID_0_90_UNIT: u64 = 64 << 10;

/// Where RAID metadata 1.0 and 0.90 have their superblocks, on a disk of this size.
pub const fn raid_offsets_at_end(disk_bytes: u64) -> [u64; 2] {
    [
        disk_bytes.saturating_sub(8192) / 4096 * 4096,
        (disk_bytes / RAID_0_90_UNIT).saturating_sub(1) * RAID_0_90_UNIT,
    ]
}

pub fn is_raid_superblock(block: &[u8]) -> bool {
    block.starts_with(&RAID_MAGIC)
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Signature {
    Ext4(Ext4),
    Xfs {
        external_log: bool,
    },
    Btrfs {
        id: [u8; 16],
        devices: u64,
    },
    /// A physical volume.
    Lvm,
    /// A member of an md RAID.
    Raid,
    Zeros,
    Unknown,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ext4 {
    pub fast_commit: bool,
    /// Multiple mount protection.
    pub mmp: bool,
    external_journal: bool,
}

impl Signature {
    pub fn of(head: &[u8]) -> Self {
        let from = |offset| head.get(offset..).unwrap_or_default();
        let has = |offset: usize, bytes: &[u8]| from(offset).starts_with(bytes);
        let number = |offset| {
            from(offset)
                .first_chunk()
                .map_or(0, |&bytes| u64::from(u32::from_le_bytes(bytes)))
        };

        if has(0, &RAID_MAGIC) || has(RAID_1_2, &RAID_MAGIC) {
            Self::Raid
        } else if has(512, b"LABELONE") {
            Self::Lvm
        } else if has(0, b"XFSB") {
            // `sb_logstart`
            Self::Xfs {
                external_log: has(48, &[0; 8]),
            }
        } else if has(BTRFS + 0x40, b"_BHRfS_M") {
            Self::Btrfs {
                id: from(BTRFS + 0x20).first_chunk().copied().unwrap_or_default(),
                devices: number(BTRFS + 0x88),
            }
        } else if has(EXT4 + 0x38, &[0x53, 0xef]) && number(EXT4 + 0x60) & JOURNAL_DEVICE == 0 {
            let [compatible, incompatible, journal_inode] = [0x5c, 0x60, 0xe0].map(|at| number(EXT4 + at));
            Self::Ext4(Ext4 {
                fast_commit: compatible & FAST_COMMIT != 0,
                mmp: incompatible & MMP != 0,
                external_journal: compatible & HAS_JOURNAL != 0 && journal_inode == 0,
            })
        } else if head.iter().all(|&byte| byte == 0) {
            Self::Zeros
        } else {
            Self::Unknown
        }
    }

    /// The types as which a filesystem may be mounted, the usual one first.
    pub const fn types(&self) -> &'static [&'static str] {
        match self {
            Self::Ext4(_) => &["ext4", "ext3", "ext2"],
            Self::Xfs { .. } => &["xfs"],
            Self::Btrfs { .. } => &["btrfs"],
            _ => &[],
        }
    }

    /// Whether a filesystem has its journal on another device.
    pub const fn has_external_journal(&self) -> bool {
        matches!(
            self,
            Self::Xfs { external_log: true }
                | Self::Ext4(Ext4 {
                    external_journal: true,
                    ..
                })
        )
    }
}
