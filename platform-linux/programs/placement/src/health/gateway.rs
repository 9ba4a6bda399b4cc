//! The state of the etcd gateway, which its supervisor shares with the voter's health monitor.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use crate::roster::ClientAccess;

const REPORT_BYTES_MAX: usize = 64 << 10;

/// The byte that the gateway sends to its voter every second. It may arrive in the middle of a line of JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Heartbeat {
    /// It takes calls.
    Serves = 1,
    /// It refuses calls, because the store has an unfinished import.
    AwaitsImport = 2,
}

/// Which clients a gateway admits. It sends this as a line of JSON after each change.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GatewayReport {
    pub access: ClientAccess,
    /// Why no client can connect with TLS.
    pub fault: Option<String>,
    /// Findings that only degrade the verdict.
    pub risks: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GatewayFault {
    /// It has exited, and its replacement is not ready.
    Down,
    /// Its heartbeats have stopped.
    Frozen,
}

#[derive(Clone, Debug, Default)]
pub struct GatewayHealth(Arc<Mutex<Shared>>);

#[derive(Debug, Default)]
struct Shared {
    fault: Option<GatewayFault>,
    report: Option<Arc<GatewayReport>>,
    incomplete_line: Vec<u8>,
    awaits_import: bool,
}

impl GatewayHealth {
    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set(&self, fault: Option<GatewayFault>) {
        self.shared().fault = fault;
    }

    /// Handles bytes from the gateway's socket.
    pub fn receive(&self, bytes: &[u8]) {
        for &byte in bytes {
            if byte == Heartbeat::Serves as u8 || byte == Heartbeat::AwaitsImport as u8 {
                self.shared().awaits_import = byte == Heartbeat::AwaitsImport as u8;
            } else if byte == b'\n' {
                let line = std::mem::take(&mut self.shared().incomplete_line);
                if let Ok(report) = serde_json::from_slice(&line) {
                    self.shared().report = Some(Arc::new(report));
                }
            } else if self.shared().incomplete_line.len() < REPORT_BYTES_MAX {
                self.shared().incomplete_line.push(byte);
            }
        }
    }

    pub(super) fn awaits_import(&self) -> bool {
        self.shared().awaits_import
    }

    pub(super) fn report(&self) -> Option<Arc<GatewayReport>> {
        self.shared().report.clone()
    }

    /// The cause and the remedy, if the gateway has failed.
    pub fn fault(&self) -> Option<&'static str> {
        Some(match self.shared().fault? {
            GatewayFault::Down => {
                "the etcd gateway is down, so its host serves no clients. Its voter keeps restarting it: \
                 `journalctl -u 'ostrakon*'` there shows the cause"
            }
            GatewayFault::Frozen => {
                "the etcd gateway does not respond, so its host serves no clients. Its voter will restart it"
            }
        })
    }
}
