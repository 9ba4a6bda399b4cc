//! The drivers that the examples of the firmware guides call. The examples are only compiled.

#![no_std]
#![allow(missing_docs)]

use ostrakon_kit::{DiskError, Event};

pub fn sectors() -> u64 {
    4096
}

pub fn read(_: u64, _: &mut [u8], _: u64) -> Result<(), DiskError> {
    Err(DiskError::Failed)
}

pub fn write(_: u64, _: &[u8], _: u64) -> Result<(), DiskError> {
    Err(DiskError::Failed)
}

pub fn flush(_: u64) -> Result<(), DiskError> {
    Err(DiskError::Failed)
}

pub fn true_random(_: &mut [u8]) -> bool {
    false
}

pub fn slot() -> u8 {
    b'A'
}

pub fn reset_slot(_: u8) -> bool {
    false
}

pub fn set_active(active: bool) -> bool {
    active
}

pub fn wait_for_interrupt(_: u64) {}

pub fn counter() -> u64 {
    0
}

pub fn needs_settings() -> bool {
    false
}

pub fn edited_settings() -> Option<&'static [u8]> {
    None
}

pub fn log(_: &Event) {}

#[derive(Default)]
pub struct Settings {}

impl Settings {
    pub fn set(&mut self, _: &[u8], _: Option<&[u8]>) {}
}

pub fn apply_settings(_: &Settings) {}

pub fn apply(_: &[u8], _: Option<&[u8]>) {}

pub fn log_error(_: impl core::fmt::Display) {}
