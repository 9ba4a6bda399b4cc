//! Loads private copies of the firmware's shared object.

use std::error::Error as _;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use libloading::os::unix::{Library, RTLD_LAZY, RTLD_LOCAL, RTLD_NOW};
use rustix::fs::{MemfdFlags, memfd_create};

const BUILD_ADVICE: &str = "Expected a shared object for this host that defines ostrakon_sim_main and all your \
    drivers, built with this release's headers. Use ostrakon_add_pair_test in CMake, or the flags of `pkg-config \
    ostrakon-sim`";

pub(super) type Entry = unsafe extern "C" fn() -> i32;

/// The content of the shared object.
pub(crate) struct Image {
    name: String,
    bytes: Vec<u8>,
}

/// A copy with statics of its own. The loader would share those of a file that it already knows.
pub(super) struct Loaded {
    pub(super) entry: Entry,
    library: Library,
    /// The loader also knows a library by its path, so this descriptor must outlive it.
    file: File,
}

impl Image {
    /// Reads the file, and checks that it loads and unloads.
    pub(crate) fn open(path: &Path) -> Result<Self, String> {
        let name = path.display().to_string();
        let bytes = fs::read(path).map_err(|error| format!("cannot read {name}: {error}"))?;
        let image = Self { name, bytes };

        let Loaded { library, file, .. } = image.load()?;
        drop(library);
        // SAFETY: with this flag, no code is loaded or run.
        let remains = unsafe { Library::open(Some(path_of(&file)), libc::RTLD_NOLOAD | RTLD_LAZY) };
        if remains.is_ok() {
            return Err(format!(
                "{} cannot be unloaded, so a boot would find the statics of an earlier one.\n{BUILD_ADVICE}",
                image.name
            ));
        }
        Ok(image)
    }

    pub(super) fn load(&self) -> Result<Loaded, String> {
        let file = self.copy();
        let file = file.map_err(|error| format!("cannot copy {}: {error}", self.name))?;
        let path = path_of(&file);

        let explain = |error: libloading::Error| {
            let reason = error.source().map_or(error.to_string(), ToString::to_string);
            let reason = reason.replace(&format!("{}: ", path.display()), "");
            format!("cannot load {}: {reason}.\n{BUILD_ADVICE}", self.name)
        };
        // SAFETY: the user has asked to run this code.
        let library = unsafe { Library::open(Some(&path), RTLD_NOW | RTLD_LOCAL) }.map_err(explain)?;
        // SAFETY: the header declares this type.
        let entry = *unsafe { library.get::<Entry>(c"ostrakon_sim_main") }.map_err(explain)?;
        Ok(Loaded { entry, library, file })
    }

    fn copy(&self) -> io::Result<File> {
        let mut file = File::from(memfd_create("firmware", MemfdFlags::CLOEXEC)?);
        file.write_all(&self.bytes)?;
        Ok(file)
    }
}

/// A debugger opens this path too, so it must not say `self`.
fn path_of(file: &File) -> PathBuf {
    let own = Path::new("/proc/self");
    let process = own.canonicalize().unwrap_or_else(|_| own.to_owned());
    process.join(format!("fd/{}", file.as_raw_fd()))
}
