//! Reads all keys that a device still has, for `kv export --salvage` and for an abandoned replica's export.
//!
//! It repairs the store in memory only, and never writes to the device. So it also works on a failing disk,
//! and the original stays available for another attempt.

use std::io::{self, Write};

use ostrakon_core::store::tools::{Row, lease_rows};

use super::leaves::Leaves;
use super::survey::Progress;
use super::{Flaw, Inspection, Loss, Result, Source, StoreError};
use crate::archive::{Gaps, Leases, USERS_SLOT, Users, Writer};

/// A store as a repair would leave it.
pub struct Salvage<'a> {
    source: Source<'a>,
    found: Inspection,
}

impl<'a> Salvage<'a> {
    pub fn scan(mut source: Source<'a>, progress: Progress<'_>) -> Result<Self> {
        let found = Inspection::of(&mut source, progress)?;
        Ok(Self { source, found })
    }

    /// The corrupt blocks that held data.
    pub fn lost_blocks(&self) -> impl Iterator<Item = &Flaw> {
        self.found.lost_blocks()
    }

    /// The keys and changes that are lost besides those in the corrupt pages.
    pub fn lost_keys(&self) -> impl Iterator<Item = &Loss> {
        (self.found.losses().iter()).filter(|loss| {
            matches!(
                loss,
                Loss::Value(_) | Loss::LongKeys(_) | Loss::ChangesAfter(_) | Loss::SomeChangesAfter(_)
            )
        })
    }

    pub fn lost_users(&self) -> Option<&Loss> {
        (self.found.losses().iter())
            .find(|loss| matches!(loss, Loss::Private(USERS_SLOT) | Loss::PrivateValues))
    }

    pub fn users(&self) -> Result<Users> {
        let mut values = self.found.draft.private_values(&self.source)?.into_iter();
        Ok(Users {
            directory: values.find(|&(slot, _)| slot == USERS_SLOT).unwrap_or_default().1,
            is_enforced: self.found.draft.is_guarded(),
        })
    }

    pub fn leases(&self) -> Result<Leases> {
        let mut leases = Leases::new();
        let [first, last] = lease_rows();
        Leaves::new(&self.source, &self.found.draft).each_row(&first, &last, |key, value| {
            if let Some(Row::Lease(id, time_ms)) = Row::decode(key, value) {
                leases.insert(id, time_ms);
            }
        })?;
        Ok(leases)
    }

    /// The gaps that the store itself shows. It cannot tell whether its replica is current.
    pub fn gaps(&self) -> Result<Gaps> {
        Ok(Gaps {
            lost_blocks: self.lost_blocks().count() as u64,
            has_unfinished_import: self.found.draft.has_unfinished_import(&self.source)?,
            ..Gaps::default()
        })
    }

    /// Writes an export up to its last line. `failed` converts the writer's errors.
    pub fn write<E: From<StoreError>>(
        &self,
        writer: &mut Writer<impl Write>,
        failed: impl Fn(io::Error) -> E,
    ) -> Result<(), E> {
        writer
            .begin(self.found.draft.revision(), &self.users()?, &self.leases()?)
            .map_err(&failed)?;
        self.found.draft.each_key(&self.source, |item, value| {
            writer
                .add(item.key, value, item.lease, item.created)
                .map_err(&failed)
        })
    }
}
