//! The Prometheus gauges of a host that runs a service: ready, healthy and in maintenance.
//! `metrics` feeds them the node's events, and writes them out.

use ostrakon_core::Event;
use ostrakon_host::{HostEvent, Notice};
use ostrakon_supervisor::{Condition, RunnerEvent};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Health {
    NotReady,
    Good,
    /// The service was ready, and its last check has failed.
    Failing,
}

#[derive(Debug)]
pub(super) struct ServiceGauges {
    /// A bare program has no readiness signal, so it counts as ready while it runs.
    is_ready_at_start: bool,
    health: Health,
    maintenance: bool,
}

impl ServiceGauges {
    pub(super) const fn new(is_ready_at_start: bool) -> Self {
        Self {
            is_ready_at_start,
            health: Health::NotReady,
            maintenance: false,
        }
    }

    pub(super) fn update(&mut self, event: &HostEvent) {
        match event {
            HostEvent::Notice(Notice::Program(event)) => self.health = self.health_after(event),
            HostEvent::Notice(Notice::Maintenance(on)) => self.maintenance = *on,
            HostEvent::Mount(Event::Unmounted(_)) => self.health = Health::NotReady,
            _ => {}
        }
    }

    /// The process ends.
    pub(super) const fn end(&mut self) {
        self.health = Health::NotReady;
        self.maintenance = false;
    }

    fn health_after(&self, event: &RunnerEvent) -> Health {
        match event {
            RunnerEvent::Started(..) if self.is_ready_at_start => Health::Good,
            RunnerEvent::Condition(Condition::Healthy) => Health::Good,
            RunnerEvent::Condition(Condition::Failing(_) | Condition::Failed(_))
                if self.health == Health::Good =>
            {
                Health::Failing
            }
            RunnerEvent::Condition(_) | RunnerEvent::Stamp(_) | RunnerEvent::Limited(_) => self.health,
            RunnerEvent::Started(..)
            | RunnerEvent::Stopping(_)
            | RunnerEvent::Ended(_)
            | RunnerEvent::Lingering(_)
            | RunnerEvent::Unmounting(_)
            | RunnerEvent::Gone(_)
            | RunnerEvent::Failed(_) => Health::NotReady,
        }
    }

    /// The name, help and value of each gauge.
    pub(super) fn gauges(&self) -> [(&'static str, &'static str, u64); 3] {
        [
            (
                "service_ready",
                "Whether the service is running and ready on this host.",
                (self.health != Health::NotReady).into(),
            ),
            (
                "service_healthy",
                "Whether the service is ready on this host, and passed its last health check.",
                (self.health == Health::Good).into(),
            ),
            (
                "maintenance",
                "Whether the service is in maintenance.",
                self.maintenance.into(),
            ),
        ]
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_supervisor::End;

    use super::*;

    #[test]
    fn ready_and_healthy_gauges_follow_checks() {
        let mut service = ServiceGauges::new(false);
        let failing = || RunnerEvent::Condition(Condition::Failing(String::new()));
        for (event, expected) in [
            (failing(), (0, 0)),
            (RunnerEvent::Condition(Condition::Healthy), (1, 1)),
            (failing(), (1, 0)),
            (RunnerEvent::Gone(End::InTime), (0, 0)),
        ] {
            service.update(&HostEvent::Notice(Notice::Program(event)));
            let [ready, healthy, ..] = service.gauges();
            assert_eq!((ready.2, healthy.2), expected);
        }
    }
}
