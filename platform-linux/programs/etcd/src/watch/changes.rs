//! Opens a watch on the store, and converts its responses to etcd events. Both the shared change feed and
//! the history scans read through it.

use ostrakon_host::kv::{self, Keys, Part, Request, Role, Watch};

use crate::limits::Account;
use crate::proto::{Event, EventType, KeyValue};
use crate::store::{InFlight, Lanes, Store, key_value};

#[allow(clippy::large_enum_variant)]
pub(super) enum Change {
    Event(Event),
    /// All events up to this revision have been delivered.
    Through(u64),
}

pub(super) struct Changes<'a> {
    in_flight: InFlight<'a>,
    /// The previous value of the next event.
    prev_kv: Option<KeyValue>,
}

impl<'a> Changes<'a> {
    pub(super) async fn begin(
        store: &'a Store,
        account: &'a Account,
        lanes: Lanes,
        watch: Watch<'_>,
    ) -> Self {
        let in_flight = store
            .begin(account, lanes, |store| store.send(&Request::Watch(watch)))
            .await;
        Self {
            in_flight,
            prev_kv: None,
        }
    }

    pub(super) async fn of_all_keys(store: &'a Store, account: &'a Account, from: u64) -> Self {
        let watch = Watch {
            keys: Keys::From(b""),
            from,
            previous: true,
        };
        Self::begin(store, account, Lanes::Feed, watch).await
    }

    /// Cancel-safe: nothing is lost if the future is dropped.
    pub(super) async fn next(&mut self) -> Result<Change, kv::Error> {
        loop {
            let (kind, entry) = match self.in_flight.next().await.ok_or(kv::Error::BadAnswer)?? {
                Part::Through(revision) => return Ok(Change::Through(revision)),
                Part::Entry(Role::Previous, entry) => {
                    self.prev_kv = Some(key_value(entry));
                    continue;
                }
                Part::Entry(Role::Put, entry) => (EventType::Put, entry),
                Part::Entry(Role::Deleted, entry) => (EventType::Delete, entry),
                _ => return Err(kv::Error::BadAnswer),
            };
            return Ok(Change::Event(Event {
                kind: kind.into(),
                kv: key_value(entry),
                prev_kv: self.prev_kv.take(),
            }));
        }
    }
}
