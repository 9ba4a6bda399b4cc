//! Which events of its keys a watch wants.

use crate::proto::Event;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Selection {
    pub(crate) puts: bool,
    pub(crate) deletions: bool,
    /// Whether events include `prev_kv`.
    pub(crate) previous: bool,
}

impl Selection {
    /// All events, without previous values.
    pub(super) const ALL: Self = Self {
        puts: true,
        deletions: true,
        previous: false,
    };

    pub(crate) const fn includes(self, event: &Event) -> bool {
        if event.is_deletion() {
            self.deletions
        } else {
            self.puts
        }
    }
}
