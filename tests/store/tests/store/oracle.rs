//! The store as a plain map that keeps every version. It shares no code with the store.

use std::collections::BTreeMap;

use ostrakon_core::store::*;
use ostrakon_store_tests::responses::{Line, abbreviate, item_line};

#[derive(Clone, Default)]
struct Version {
    created: u64,
    modified: u64,
    /// 0 for a deletion.
    version: u64,
    lease: LeaseId,
    value: Vec<u8>,
}

impl Version {
    fn line(&self, role: Role, key: &[u8], has_value: bool) -> Line {
        let Self {
            created,
            modified,
            version,
            lease,
            ..
        } = *self;
        let item = Item {
            role,
            key,
            created,
            modified,
            version,
            lease,
            value_bytes: 0,
            value: &[],
        };
        format!(
            "{} {}",
            item_line(&item),
            abbreviate(if has_value { &self.value } else { &[] })
        )
    }

    fn meets(&self, compare: &Compare<'_>) -> bool {
        let order = match compare.field {
            Field::Version(number) => self.version.cmp(&number),
            Field::Created(revision) => self.created.cmp(&revision),
            Field::Modified(revision) => self.modified.cmp(&revision),
            Field::Lease(lease) => self.lease.cmp(&lease),
            Field::Value(_) if self.version == 0 => return false,
            Field::Value(value) => self.value[..].cmp(value),
        };
        match compare.relation {
            Relation::Equal => order.is_eq(),
            Relation::NotEqual => order.is_ne(),
            Relation::Less => order.is_lt(),
            Relation::Greater => order.is_gt(),
        }
    }
}

fn has(keys: Keys<'_>, key: &[u8]) -> bool {
    match keys {
        Keys::One(one) => key == one,
        Keys::Prefix(prefix) => key.starts_with(prefix),
        Keys::Between(start, end) => start <= key && key < end,
        Keys::From(start) => start <= key,
    }
}

pub(crate) struct Oracle {
    pub(crate) revision: u64,
    versions: BTreeMap<Vec<u8>, Vec<Version>>,
    /// Each change: its key, and the index of its version.
    changes: Vec<(Vec<u8>, usize)>,
}

impl Oracle {
    pub(crate) const fn new() -> Self {
        Self {
            revision: 1,
            versions: BTreeMap::new(),
            changes: Vec::new(),
        }
    }

    fn read<'a>(&'a self, keys: Keys<'a>, revision: u64) -> impl Iterator<Item = (&'a [u8], &'a Version)> {
        let (Keys::One(start) | Keys::Prefix(start) | Keys::Between(start, _) | Keys::From(start)) = keys;
        let within = self
            .versions
            .range(start.to_vec()..)
            .take_while(move |(key, _)| has(keys, key));
        within.filter_map(move |(key, versions)| {
            let version = versions
                .iter()
                .rfind(|version| revision == 0 || version.modified <= revision)?;
            (version.version > 0).then_some((&key[..], version))
        })
    }

    pub(crate) fn holds(&self, compare: &Compare<'_>) -> bool {
        let mut found = self.read(compare.keys, 0).peekable();
        match found.peek() {
            None => Version::default().meets(compare),
            Some(_) => found.all(|(_, version)| version.meets(compare)),
        }
    }

    fn change(&mut self, key: &[u8], version: Version) {
        let versions = self.versions.entry(key.to_vec()).or_default();
        let modified = self.revision + 1;
        self.changes.push((key.to_vec(), versions.len()));
        versions.push(Version { modified, ..version });
    }

    /// Makes a new revision if anything has changed since there were this many changes.
    fn commit(&mut self, changes: usize) {
        self.revision += u64::from(self.changes.len() > changes);
    }

    /// Executes a list of operations, and returns its response.
    pub(crate) fn execute(&mut self, ops: &[Op<'_>]) -> Vec<Line> {
        let changes = self.changes.len();
        let mut lines = Vec::new();
        for op in ops {
            let revision = if let Op::Range(range) = op {
                range.revision
            } else {
                0
            };
            let found: Vec<_> = self
                .read(op.keys(), revision)
                .map(|(key, version)| (key.to_vec(), version.clone()))
                .collect();
            let mut count = found.len();
            let mut more = false;
            if let Op::Put { previous: true, .. } | Op::Delete { previous: true, .. } = op {
                lines.extend(
                    found
                        .iter()
                        .map(|(key, version)| version.line(Role::Previous, key, true)),
                );
            }
            match *op {
                Op::Range(Range { limit, detail, .. }) => {
                    if limit > 0 && count > limit as usize {
                        (count, more) = (limit as usize, true);
                    }
                    if detail != Detail::Count {
                        for (key, version) in &found[..count] {
                            lines.push(version.line(Role::Found, key, detail == Detail::Values));
                        }
                    }
                }
                Op::Put {
                    key, value, lease, ..
                } => {
                    let (created, version) = found
                        .first()
                        .map_or((self.revision + 1, 1), |(_, old)| (old.created, old.version + 1));
                    self.change(
                        key,
                        Version {
                            created,
                            modified: 0,
                            version,
                            lease,
                            value: value.to_vec(),
                        },
                    );
                    count = 1;
                }
                Op::Delete { .. } => {
                    for (key, _) in &found {
                        self.change(key, Version::default());
                    }
                }
            }
            lines.push(format!("done {count} {more}"));
        }
        self.commit(changes);
        lines
    }

    pub(crate) fn keys_of(&self, lease: LeaseId) -> Vec<Vec<u8>> {
        let attached = self
            .read(Keys::From(&[]), 0)
            .filter(|(_, version)| version.lease == lease);
        attached.map(|(key, _)| key.to_vec()).collect()
    }

    pub(crate) fn revoke(&mut self, lease: LeaseId) {
        let changes = self.changes.len();
        for key in &self.keys_of(lease) {
            self.change(key, Version::default());
        }
        self.commit(changes);
    }

    /// The response of a watch, up to this revision.
    pub(crate) fn watch(&self, watch: &Watch<'_>, through: u64) -> Vec<Line> {
        let mut lines = Vec::new();
        for (key, index) in self.changes.iter().filter(|(key, _)| has(watch.keys, key)) {
            let old = self.versions[key][..*index].last();
            let new = &self.versions[key][*index];
            if (watch.from..=through).contains(&new.modified) {
                let old = old.filter(|old| watch.previous && old.version > 0);
                lines.extend(old.map(|old| old.line(Role::Previous, key, true)));
                lines.push(new.line(if new.version > 0 { Role::Put } else { Role::Deleted }, key, true));
            }
        }
        lines
    }
}
