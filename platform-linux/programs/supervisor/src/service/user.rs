//! Runs a service's program and health check as another user. Accounts are resolved with `getent` and
//! `id`, because a static build cannot query a directory service through NSS.

use std::ffi::OsStr;
use std::process::{Command, Stdio};
use std::time::Duration;

use ostrakon_sys::problem::Problem;
use ostrakon_sys::{child, kernel};
use rustix::process::{Gid, Uid};
use serde::{Deserialize, Serialize};

use super::launch::helper_command;
use crate::ProcessSettings;

/// How long a directory service may take to answer.
const LOOKUP_TIME: Duration = Duration::from_secs(60);

/// An account of this host.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct User {
    /// The name of the account.
    pub name: String,
    pub uid: u32,
    gid: String,
    home: String,
}

impl User {
    /// Looks an account up, by its name or number.
    ///
    /// # Errors
    /// If there is no such account.
    pub fn find(name: &str) -> Result<Self, Problem> {
        match lookup("getent", "passwd", name)?.split(':').collect::<Vec<_>>()[..] {
            [name, _, uid, gid, _, home, ..] => Ok(Self {
                name: name.to_owned(),
                uid: number(uid)?,
                gid: gid.to_owned(),
                home: home.to_owned(),
            }),
            _ => Err(Problem::new(
                "this host has no such user",
                "Add it, with the same UID on every host",
            )),
        }
    }

    /// This user, or else the present one, with another main group.
    pub fn with_group(user: Option<Self>, group: &str) -> Result<Self, Problem> {
        let gid = find_group(group)?;
        let user = user.map_or_else(|| Self::find(&rustix::process::getuid().as_raw().to_string()), Ok)?;
        Ok(Self {
            gid: gid.as_raw().to_string(),
            ..user
        })
    }

    pub(crate) const fn is_root(&self) -> bool {
        self.uid == 0
    }

    /// The command of a program or a check. It runs as this user, or as the present one.
    pub(super) fn command(user: Option<&Self>, program: impl AsRef<OsStr>) -> Result<Command, String> {
        let process = ProcessSettings::inherited();
        let mut command = process.command(program.as_ref());
        command
            .stdin(Stdio::null())
            .env_remove(super::SERVICE_VARIABLE)
            .env_remove(super::STAMP_VARIABLE);

        if let Some(user) = user {
            // A tool such as setpriv would load the program's LD_PRELOAD while it is still root.
            kernel::as_user(
                &mut command,
                Uid::from_raw(user.uid),
                Gid::from_raw(number(&user.gid)?),
                user.groups()?,
            )
            .envs([
                ("HOME", &user.home),
                ("USER", &user.name),
                ("LOGNAME", &user.name),
            ])
            .envs(process.environment)
            .current_dir("/");
        }
        Ok(command)
    }

    fn groups(&self) -> Result<Vec<Gid>, String> {
        let groups = lookup("id", "-G", &self.name)?;
        if groups.is_empty() {
            return Err(format!("this host has no user {}", self.name));
        }
        groups
            .split_whitespace()
            .map(|gid| number(gid).map(Gid::from_raw))
            .collect()
    }
}

/// Looks a group up, by its name or number.
pub fn find_group(group: &str) -> Result<Gid, Problem> {
    let found = lookup("getent", "group", group)?;
    let gid = found.split(':').nth(2);
    let gid = gid.ok_or_else(|| {
        Problem::new(
            "this host has no such group",
            "Add it, with the same GID on every host",
        )
    })?;
    Ok(Gid::from_raw(number(gid)?))
}

/// Empty if there is no such name.
fn lookup(program: &str, what: &str, name: &str) -> Result<String, String> {
    let mut command = helper_command(program);
    command.args([what, "--", name]);
    let output =
        child::run(command, "", LOOKUP_TIME).map_err(|error| format!("{program} cannot be run: {error}"))?;
    output
        .status
        .ok_or(format!("{program} took longer than {LOOKUP_TIME:?}"))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Parses a uid or gid. Rejects `u32::MAX`, which the kernel takes as "unchanged", and so as root.
fn number(text: &str) -> Result<u32, String> {
    let number = text.parse().ok().filter(|&number| number != u32::MAX);
    number.ok_or(format!("found {text:?}, expected a numeric UID or GID"))
}
