//! What scripts and programs in C rely on, as one *fact* a line. `interface.txt` lists the facts that the previous
//! release has shown to its users, and they must hold today.
//!
//! With `OSTRAKON_RECORD=1`, the test lists those that this tree shows instead.

mod c_header;
mod command_line;
mod tour;

use std::collections::BTreeSet;

use ostrakon_harness::promises;
use serde_json::Value;

/// A unit test of `ostrakon-linux` checks the events.
const KINDS: [&str; 7] = ["c", "command", "exit", "json", "key", "metric", "variable"];

#[derive(Default)]
struct Facts(BTreeSet<String>);

impl Facts {
    fn add(&mut self, fact: String) {
        self.0.insert(fact);
    }

    /// Adds the path and the type of each field. Of a field that is null, only the path is known.
    fn add_fields(&mut self, path: &str, value: &Value) {
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    self.add_fields(&format!("{path}.{name}"), value);
                }
            }
            Value::Array(items) => {
                for item in items {
                    self.add_fields(&format!("{path}[]"), item);
                }
            }
            Value::Null => {}
            Value::Bool(_) => return self.add(format!("{path}: bool")),
            Value::Number(_) => return self.add(format!("{path}: number")),
            Value::String(_) => return self.add(format!("{path}: string")),
        }
        self.add(path.trim_end().to_owned());
    }

    /// A fact without a type holds for a field of any type.
    fn holds(&self, fact: &str) -> bool {
        ["", ": bool", ": number", ": string"]
            .iter()
            .any(|kind| self.0.contains(&format!("{fact}{kind}")))
    }
}

#[test]
fn released_interfaces_are_unchanged() {
    let mut today = Facts::default();
    for collect in [command_line::collect, tour::collect, c_header::collect] {
        collect(&mut today);
    }

    if promises::is_recording() {
        promises::record(&KINDS, today.0.iter().cloned(), &command_line::help()).unwrap();
    }

    let promised = promises::promised(&KINDS).unwrap();
    let lost = promised.into_iter().filter(|fact| !today.holds(fact)).collect();
    if let Err(failure) = promises::judge(&KINDS, &lost) {
        panic!("{failure}");
    }
}
