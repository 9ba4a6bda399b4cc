//! `queueing-share IMAGE DIRECTORY MARK` shows a file as `DIRECTORY/image`, through FUSE.
//!
//! While the file `MARK` exists, it acts like NFS with a queued direct write of a dead process: a buffered read
//! waits, and is reported as the event `held`.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyEntry, ReplyOpen, ReplyWrite, Request, WriteFlags,
};

const IMAGE: INodeNo = INodeNo(2);

struct Share {
    image: File,
    bytes: u64,
    mark: PathBuf,
}

impl Share {
    fn attributes(&self, ino: INodeNo) -> FileAttr {
        FileAttr {
            ino,
            size: self.bytes,
            blocks: self.bytes / 512,
            atime: SystemTime::UNIX_EPOCH,
            mtime: SystemTime::UNIX_EPOCH,
            ctime: SystemTime::UNIX_EPOCH,
            crtime: SystemTime::UNIX_EPOCH,
            kind: if ino == IMAGE {
                FileType::RegularFile
            } else {
                FileType::Directory
            },
            perm: 0o700,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }
}

impl Filesystem for Share {
    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if name == "image" {
            reply.entry(&Duration::ZERO, &self.attributes(IMAGE), Generation(0));
        } else {
            reply.error(Errno::ENOENT);
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&Duration::ZERO, &self.attributes(ino));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut bytes = vec![0; size as usize];
        let length = self
            .image
            .read_at(&mut bytes, offset)
            .expect("the image is readable");
        if flags.0 & libc::O_DIRECT != 0 || !self.mark.exists() {
            return reply.data(&bytes[..length]);
        }

        println!(r#"{{"event": "held"}}"#);
        let mark = self.mark.clone();
        std::thread::spawn(move || {
            while mark.exists() {
                std::thread::sleep(Duration::from_millis(10));
            }
            reply.data(&bytes[..length]);
        });
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.image
            .write_all_at(data, offset)
            .expect("the image is writable");
        reply.written(data.len() as u32);
    }
}

fn main() -> std::io::Result<()> {
    let arguments: Vec<_> = std::env::args().collect();
    let image = File::options().read(true).write(true).open(&arguments[1])?;
    let share = Share {
        bytes: image.metadata()?.len(),
        image,
        mark: PathBuf::from(&arguments[3]),
    };

    let session = fuser::spawn_mount(share, &arguments[2], &Config::default())?;
    println!(r#"{{"event": "mounted"}}"#);
    session.join()
}
