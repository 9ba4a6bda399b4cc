//! What programs rely on, as one *fact* a line. Each file in `interface/` lists the facts of a
//! release, and all of them must hold today.
//!
//! For a new release, `OSTRAKON_RELEASE=0.3.0 cargo test -p ostrakon-released` lists the facts that it adds.

mod c_header;
mod command_line;
mod events;
mod tour;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::Value;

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
    for collect in [
        command_line::collect,
        events::collect,
        tour::collect,
        c_header::collect,
    ] {
        collect(&mut today);
    }
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("interface");
    let lists = fs::read_dir(&dir)
        .unwrap()
        .map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap());
    let lists: String = lists.into_iter().collect();
    let released: BTreeSet<_> = lists.lines().collect();
    if let Ok(version) = std::env::var("OSTRAKON_RELEASE") {
        let added = today.0.iter().filter(|fact| !released.contains(fact.as_str()));
        let path = dir.join(format!("{version}.txt"));
        let earlier = fs::read_to_string(&path).unwrap_or_default();
        fs::write(path, added.fold(earlier, |text, fact| text + fact + "\n")).unwrap();
    }
    assert!(!released.is_empty());
    let lost: Vec<_> = released.into_iter().filter(|fact| !today.holds(fact)).collect();
    assert!(
        lost.is_empty(),
        "released, but gone or changed:\n{}",
        lost.join("\n")
    );
}
