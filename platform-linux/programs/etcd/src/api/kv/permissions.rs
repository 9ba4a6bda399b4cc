//! Collects and checks the permissions that a transaction requires. As in etcd, both branches count,
//! whichever is taken.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::api::access::AuthContext;
use crate::api::lease;
use crate::auth::{RequiredPermission, Right};
use crate::error::Result;
use crate::proto::{RequestOp, TxnRequest};
use crate::store::{Lanes, lease_id};

#[derive(Default)]
pub(super) struct TxnPermissions {
    keys: Vec<RequiredPermission>,
    /// A put with a lease needs write permission on all keys of that lease.
    leases: BTreeSet<i64>,
}

impl TxnPermissions {
    pub(super) fn of(txn: &TxnRequest) -> Self {
        let mut needs = Self::default();
        needs.add_txn(txn);
        needs
    }

    fn add_txn(&mut self, txn: &TxnRequest) {
        self.keys.extend(
            txn.compare
                .iter()
                .map(|compare| Right::Read.on(&compare.key, &compare.range_end)),
        );
        for op in txn.success.iter().chain(&txn.failure) {
            self.add_op(op);
        }
    }

    fn add_op(&mut self, op: &RequestOp) {
        if let Some(range) = &op.request_range {
            self.keys.push(Right::Read.on(&range.key, &range.range_end));
        }
        if let Some(put) = &op.request_put {
            self.add_change(&put.key, &Bytes::new(), put.prev_kv);
            if put.lease != 0 {
                self.leases.insert(put.lease);
            }
        }
        if let Some(delete) = &op.request_delete_range {
            self.add_change(&delete.key, &delete.range_end, delete.prev_kv);
        }
        if let Some(nested) = &op.request_txn {
            self.add_txn(nested);
        }
    }

    fn add_change(&mut self, key: &Bytes, range_end: &Bytes, shows_previous: bool) {
        self.keys.push(Right::Write.on(key, range_end));
        if shows_previous {
            self.keys.push(Right::Read.on(key, range_end));
        }
    }

    pub(super) async fn demand(&self, context: &AuthContext) -> Result<()> {
        for need in &self.keys {
            context.rights().demand(need)?;
        }
        for &id in &self.leases {
            Box::pin(lease::demand_keys(
                context,
                Lanes::Ordinary,
                lease_id::in_store(id),
                Right::Write,
            ))
            .await?;
        }
        Ok(())
    }
}
