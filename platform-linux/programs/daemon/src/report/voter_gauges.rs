//! The Prometheus metrics of a voter: standbys, failed components, store usage and replica state.
//! `metrics` feeds them the node's events, and writes them out.

use std::collections::BTreeSet;

use ostrakon_host::{Copies, Fill, HostEvent, Notice, Part};

#[derive(Debug, Default)]
pub(super) struct VoterGauges {
    impaired: BTreeSet<Part>,
    /// This host's self-check has found that it could not take over.
    is_unfit: bool,
    successors: usize,
    pub(super) has_outage: bool,
    /// Revisions less than five minutes old that were compacted for lack of space.
    young_revisions_dropped: u64,
    /// `None` on a volume with one disk.
    replicas: Option<Copies>,
    /// `None` unless the store serves on this host.
    pub(super) fill: Option<Fill>,
}

impl VoterGauges {
    pub(super) fn update(&mut self, event: &HostEvent) {
        let HostEvent::Notice(notice) = event else { return };
        match notice {
            Notice::Impaired(part, Some(_)) => drop(self.impaired.insert(*part)),
            Notice::Impaired(part, None) => drop(self.impaired.remove(part)),
            Notice::Fitness(reasons) => self.is_unfit = !reasons.is_empty(),
            Notice::Successors(nodes) => self.successors = nodes.len(),
            Notice::HistoryDropped(revisions) => self.young_revisions_dropped += revisions,
            Notice::Copies(copies) => self.replicas = Some(copies.as_ref().clone()),
            _ => {}
        }
    }

    /// The name, help text and value of each gauge. Without a leader connection, `successors` is 0.
    pub(super) fn gauges(&self, connected: bool, leads: bool) -> Vec<(&'static str, &'static str, u64)> {
        let mut gauges = vec![
            (
                "successors",
                "Hosts that could take over if the leader died now.",
                if connected { self.successors as u64 } else { 0 },
            ),
            (
                "unfit",
                "Whether this standby's setup would keep it from taking over.",
                (self.is_unfit && !leads).into(),
            ),
            (
                "outage",
                "Whether the leader's store or application, or every etcd gateway, serves no clients.",
                (self.has_outage && connected).into(),
            ),
            (
                "store_full",
                "Whether the store on this leader is full and rejects puts.",
                self.fill.is_some_and(|fill| leads && fill.is_full).into(),
            ),
        ];

        if let Some(fill) = self.fill
            && leads
        {
            gauges.extend([
                (
                    "store_used_bytes",
                    "Bytes that count against the quota.",
                    fill.used_bytes,
                ),
                (
                    "store_limit_bytes",
                    "Store quota in bytes, above which puts are rejected.",
                    fill.used_bytes_max,
                ),
            ]);
        }

        if let Some(copies) = &self.replicas {
            // The alert rules take 0 for no resync.
            let resynced = copies
                .swept_percent
                .map_or(if copies.count == 2 { 100 } else { 0 }, |percent| percent.max(1));
            gauges.extend([
                (
                    "copies",
                    "Up-to-date replicas of the store, as seen from this host.",
                    copies.count.into(),
                ),
                ("swept_percent", "Resync progress in percent.", resynced.into()),
                (
                    "healed_blocks",
                    "Corrupt blocks that this node has repaired from the other replica.",
                    copies.healed_blocks,
                ),
            ]);
        }
        gauges
    }

    pub(super) fn counters(&self, labels: &str) -> String {
        const NAME: &str = "ostrakon_store_young_revisions_dropped_total";
        format!(
            "# HELP {NAME} Revisions less than five minutes old that were dropped for lack of space.\n# TYPE \
             {NAME} counter\n{NAME}{{{labels}}} {}\n",
            self.young_revisions_dropped
        )
    }

    /// The `ostrakon_impaired` gauge, with one series per monitored component.
    pub(super) fn impairments(&self, labels: &str) -> String {
        let head = "# HELP ostrakon_impaired Whether this component of the host is impaired.\n# TYPE \
            ostrakon_impaired gauge\n";
        let parts = Part::WATCHED
            .into_iter()
            .filter(|part| self.replicas.is_some() || !part.is_of_mirror());
        let series = parts.map(|part| {
            let value = u8::from(self.impaired.contains(&part));
            format!("ostrakon_impaired{{{labels},part=\"{}\"}} {value}\n", part.name())
        });
        head.to_owned() + &series.into_iter().collect::<String>()
    }
}
