//! How a host file overrides the shared file, and the command line both.
//!
//! A value or a list replaces the earlier one. An entry of a table replaces only the entry with its name:
//! a service that lost the others, such as its data directory, would write to the local disk.

use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::{ServiceFile, Setting};
use crate::etcd;

/// The options whose values are the entries of a table.
const TABLE_OPTIONS: [&str; 4] = ["address", "environment", "filesystem", "ocf-parameter"];

/// What identifies an entry of a table.
#[derive(PartialEq, Eq, Hash)]
enum EntryName {
    Variable(String),
    Parameter(String),
    MountPoint(PathBuf),
    Address(IpAddr),
}

impl Setting {
    /// `None` for a malformed entry, which clap refuses later.
    fn entry_name(&self) -> Option<EntryName> {
        let value = self.value.as_deref()?;
        Some(match &*self.option {
            "environment" => EntryName::Variable(value.split_once('=')?.0.to_owned()),
            "ocf-parameter" => EntryName::Parameter(value.split_once('=')?.0.to_owned()),
            "address" => EntryName::Address(value.split(['/', '@']).next()?.parse().ok()?),
            "filesystem" => {
                // The device may contain = too, as in UUID=.
                let (_, below_root) = value.split(',').next()?.split_once("=/")?;
                EntryName::MountPoint(Path::new("/").join(below_root))
            }
            _ => return None,
        })
    }

    fn is_table_entry(&self) -> bool {
        self.value.is_some() && TABLE_OPTIONS.contains(&&*self.option)
    }
}

impl ServiceFile {
    /// Adds settings that take precedence.
    pub(super) fn overlay(&mut self, settings: Vec<Setting>) {
        let replaced: HashSet<&str> = settings
            .iter()
            .filter(|setting| !setting.is_table_entry())
            .map(|setting| &*setting.option)
            .collect();
        self.settings.retain(|old| !replaced.contains(&*old.option));

        // An entry keeps its position, because filesystems are mounted in order. If a name is repeated, the
        // last entry is the effective one.
        let mut positions: HashMap<EntryName, usize> = (self.settings.iter().enumerate())
            .filter_map(|(position, old)| Some((old.entry_name()?, position)))
            .collect();
        for setting in settings.into_iter().filter(|setting| !setting.is_off) {
            match setting.entry_name().and_then(|name| positions.remove(&name)) {
                Some(position) => self.settings[position] = setting,
                None => self.settings.push(setting),
            }
        }
    }

    /// Overlays the table entries among these command-line options, and returns the other words.
    pub(super) fn take_table_entries(&mut self, options: &[OsString]) -> Vec<OsString> {
        let mut entries = Vec::new();
        let mut others = Vec::new();
        let mut words = options.iter().peekable();

        while let Some(word) = words.next() {
            let Some(option) = etcd::option_name(word).filter(|name| TABLE_OPTIONS.contains(name)) else {
                others.push(word.clone());
                continue;
            };
            let is_value = |next: &&OsString| next.to_str().is_some_and(|next| !next.starts_with('-'));
            let value = match word.to_str().map(|word| word.split_once('=')) {
                Some(Some((_, value))) => Some(value),
                Some(None) => words.next_if(is_value).and_then(|next| next.to_str()),
                None => None,
            };
            match value {
                Some(value) => entries.push(Setting {
                    option: option.to_owned(),
                    value: Some(value.to_owned()),
                    origin: "the command line".to_owned(),
                    is_off: false,
                }),
                // clap explains the mistake.
                None => others.push(word.clone()),
            }
        }

        self.overlay(entries);
        others
    }
}
