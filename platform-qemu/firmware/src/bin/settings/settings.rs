//! The application's settings. A watch changes a staged copy, which takes effect as a whole.

use crate::hardware;

type Value = heapless::Vec<u8, 32>;

/// `None` stands for the default.
#[derive(Default)]
pub(crate) struct Settings {
    fan: Option<Value>,
    password: Option<Value>,
}

impl Settings {
    /// Ignores a key that this firmware does not know. A value that is too long counts as the default.
    pub(crate) fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        let value = value.and_then(|value| Value::from_slice(value).ok());
        match key {
            b"cfg/fan" => self.fan = value,
            b"cfg/password" => self.password = value,
            _ => {}
        }
    }

    pub(crate) fn apply(&self) {
        hardware::apply(b"cfg/fan", self.fan.as_deref());
        hardware::apply(b"cfg/password", self.password.as_deref());
    }
}
