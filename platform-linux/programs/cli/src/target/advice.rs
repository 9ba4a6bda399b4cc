//! Completes the commands that a message advises, so that they run as printed.
//!
//! Messages come from libraries and from other hosts, which do not know what the operator calls the
//! volume. They write a command in backticks without it, as in `ostrakon kv verify`, or with a placeholder.
//! A mere mention of a command leaves out the word `ostrakon`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use clap::{Command, CommandFactory};
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_linux_shim::untrusted::{printable, shell_word};
use ostrakon_offline::store::growth::VOLUME_GIB_MAX;
use ostrakon_offline::{StoreHead, Volume, witness};
use ostrakon_sys::runtime::RuntimeDir;

use super::configured::{Configured, file_of, is_shadowed};
use super::line::{Line, Operand};
use crate::Cli;

const OPENING: &str = "`ostrakon ";
const PLACEHOLDERS: [&str; 3] = ["NAME", "DEVICE", "SERVICE"];

/// The message may be about a device that hangs.
const READ_TIME: Duration = Duration::from_secs(2);

static SUBJECT: OnceLock<Subject> = OnceLock::new();

/// [`Subject::complete`] needs the whole command line. Through this pointer, only a program that sets a subject
/// links it.
static COMPLETE: OnceLock<fn(&Subject, &str) -> String> = OnceLock::new();

/// The volume of a command line, and its `--copy`.
#[derive(Debug)]
pub(crate) enum Subject {
    /// A NAME if there is such a configuration, and otherwise a device.
    Argument(PathBuf, Option<PathBuf>),
    Device(PathBuf, Option<PathBuf>),
}

/// Sets the volume that this process's messages are about.
pub(crate) fn set_subject(subject: Subject) {
    SUBJECT.get_or_init(|| subject);
    COMPLETE.get_or_init(|| Subject::complete);
}

/// Completes a message about the volume on the command line.
pub(crate) fn complete(message: &str) -> String {
    match (SUBJECT.get(), COMPLETE.get()) {
        (Some(subject), Some(complete)) => complete(subject, message),
        _ => message.to_owned(),
    }
}

/// The witness of the replica on the command line, from its configuration or from a local voter's record.
pub(crate) fn witness() -> Option<PathBuf> {
    let names = SUBJECT.get()?.names()?;
    names.replica.map(|_| names.device)
}

/// Completes a message about this NAME or device.
pub(crate) fn complete_for(argument: &str, message: &str) -> String {
    Subject::Argument(argument.into(), None).complete(message)
}

impl Subject {
    pub(super) fn complete(&self, message: &str) -> String {
        if !message.contains(OPENING) {
            return message.to_owned();
        }
        let Some(names) = self.names() else {
            return message.to_owned();
        };

        let root = Cli::command();
        let mut text = String::new();
        let mut rest: &str = message;
        while let Some((before, after)) = rest.split_once(OPENING)
            && let Some((command, after)) = after.split_once('`')
        {
            let completed = names.complete(&root, command);
            text.extend([before, OPENING, completed.as_deref().unwrap_or(command), "`"]);
            rest = after;
        }
        text + rest
    }

    fn names(&self) -> Option<VolumeNames> {
        let (Self::Argument(path, given) | Self::Device(path, given)) = self;
        let Some(file) = file_of(path) else {
            return Some(VolumeNames::of_device(path.clone(), given.clone()));
        };
        // The device's name is also that of a configuration. With `./`, the advised command means the file.
        if matches!(self, Self::Device(..)) {
            return Some(VolumeNames::of_device(Path::new(".").join(path), given.clone()));
        }

        let configured = Configured::resolve(path).ok()?;
        let replica = given.clone().or_else(|| configured.replica());
        let name = if is_shadowed(path) { file } else { path.clone() };
        // The NAME stands for the volume only if `--copy` has not chosen another replica.
        Some(VolumeNames {
            configuration: (replica == configured.replica()).then_some(name),
            device: configured.device,
            replica,
        })
    }
}

/// The ways to name a volume on this host.
struct VolumeNames {
    configuration: Option<PathBuf>,
    device: PathBuf,
    replica: Option<PathBuf>,
}

impl VolumeNames {
    /// A local voter's record leads from a witness to its replica, and back.
    fn of_device(path: PathBuf, given: Option<PathBuf>) -> Self {
        let absolute = std::path::absolute(&path).unwrap_or_default();
        let (device, replica) = match RuntimeDir::default_dir().mirror_of(&path) {
            // In the first arm `path` is a replica, and in the second it is the witness of one replica.
            Some(noted) if given.is_none() && noted.witness != absolute => (noted.witness, Some(path)),
            Some(mut noted) if given.is_none() && noted.replicas.len() == 1 => (path, noted.replicas.pop()),
            _ => (path, given),
        };
        Self {
            configuration: None,
            device,
            replica,
        }
    }

    fn data(&self) -> &Path {
        self.replica.as_ref().unwrap_or(&self.device)
    }

    fn open(&self) -> Option<Volume> {
        witness::open(self.data(), READ_TIME).ok()
    }

    /// `None` if the command needs no volume, or has one.
    fn complete(&self, root: &Command, command: &str) -> Option<String> {
        let words: Vec<OsString> = command.split(' ').map(OsString::from).collect();
        let line: Line<'_> = Line::of(root, &words).filter(|line| !line.is_daemon() && !line.has("help"))?;

        let mut rest: Vec<String> = line
            .rest
            .iter()
            .map(|word| word.to_string_lossy().into_owned())
            .collect();
        match line.volume_index() {
            Some(index) if PLACEHOLDERS.contains(&&*rest[index]) => drop(rest.remove(index)),
            Some(_) => return None,
            None => {}
        }

        if let Some(size) = rest
            .iter_mut()
            .find(|word| *word == "SIZE" && line.command == "grow")
            && let Some(mib) = self.doubled_mib()
        {
            *size = format!("{mib}M");
        }

        // For `grow`, `--voters-are-stopped` selects the offline mode, so it is never added here: a message
        // that means that mode includes the option itself.
        let is_offline = line.option("voters-are-stopped").is_some()
            && line.command != "grow"
            && (line.command != "kv import" || line.has("offline"));
        let has_seats = || -> bool {
            self.open()
                .is_some_and(|volume| volume.state().geometry.has_seats())
        };
        if is_offline && !line.has("voters-are-stopped") && (line.operand() == Operand::Mirror || has_seats())
        {
            rest.push("--voters-are-stopped".to_owned());
        }

        rest.insert(0, printable(self.arguments(&line)));
        Some(format!("{} {}", line.command, rest.join(" ")))
    }

    /// The words that name the volume in this command.
    fn arguments(&self, line: &Line<'_>) -> String {
        let device = shell_word(&self.device);
        let needs_replica =
            line.operand() == Operand::Mirror || matches!(&*line.command, "upgrade" | "rekey");
        match (&self.configuration, &self.replica, line.operand()) {
            (Some(name), ..) => shell_word(name),
            (None, _, Operand::Data) => shell_word(self.data()),
            (None, Some(replica), _) if needs_replica => format!("{device} --copy {}", shell_word(replica)),
            (None, None, Operand::Mirror) => match self.open().and_then(|volume| volume.replica_label()) {
                Some(_) => format!("WITNESS --copy {device}"),
                None => format!("{device} --copy REPLICA"),
            },
            _ => device,
        }
    }

    /// Twice the volume's size, which is a step that pays for a new write-ahead log.
    fn doubled_mib(&self) -> Option<u64> {
        let volume = self.open()?;
        let geometry = volume.state().geometry;
        let blocks = geometry.reserved.0 + StoreHead::quick_layout(&volume)?.blocks();
        Some((2 * (blocks * BLOCK_BYTES as u64).div_ceil(1 << 20)).min(VOLUME_GIB_MAX << 10))
    }
}
