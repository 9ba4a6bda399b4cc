//! Checks layering within a crate: a module and its tests may import only from lower layers.

/// The layers of one module's children, lowest first.
struct Hierarchy {
    /// The directory of the crate's sources, and the path of that module in the crate.
    sources: &'static str,
    within: &'static [&'static str],
    /// Only modules in the lowest layer may import one another.
    layers: &'static [&'static [&'static str]],
}

const HIERARCHIES: [Hierarchy; 6] = [
    Hierarchy {
        sources: "platform-linux/shim/src/",
        within: &[],
        layers: &[
            &["sys", "clock", "stderr_log", "entropy", "machine", "untrusted"],
            &["disk", "net"],
            &["lib"],
        ],
    },
    Hierarchy {
        sources: "platform-linux/programs/daemon/src/",
        within: &[],
        layers: &[&["report"], &["setup"], &["node"], &["lib"]],
    },
    Hierarchy {
        sources: "platform-linux/programs/etcd/src/",
        within: &[],
        layers: &[
            &["error", "limits", "log", "meters", "proto", "tls"],
            &["store", "wire"],
            &["snapshot"],
            &["auth", "compaction", "watch"],
            &["api"],
            &["http"],
            &["copy", "serve"],
            &["lib"],
        ],
    },
    Hierarchy {
        sources: "core/mirror/src/",
        within: &[],
        layers: &[
            &["regions", "rules"],
            &["history"],
            &["blocks", "report", "version"],
            &["rank", "message", "stall"],
            &["io", "verdict"],
            &["export", "link", "replica", "tunnel", "witness"],
            &["follower", "node", "shadow"],
            &["leader"],
            &["mirror"],
            &["lib"],
        ],
    },
    Hierarchy {
        sources: "core/testkit/src/",
        within: &[],
        layers: &[
            &["setup"],
            &["world"],
            &["boot"],
            &["hardware"],
            &["pair"],
            &["medium", "power_cuts"],
            &["lib"],
        ],
    },
    Hierarchy {
        sources: "core/src/",
        within: &["store"],
        layers: &[
            &["counters", "large_only", "ledger", "limits", "rules"],
            &["lane_set", "protocol", "tree"],
            &["client", "disk"],
            &["data"],
            &["serve"],
            &["growth", "maintenance", "startup"],
        ],
    },
];

/// `memory.rs` and `serve/` import each other (slots and `Areas`). Both belong to the store's top layer.
const EXEMPT_FILE: &str = "core/src/store/memory.rs";

/// Returns the layering violations in one source file.
pub(super) fn check(name: &str, text: &str) -> Vec<String> {
    if name == EXEMPT_FILE {
        return Vec::new();
    }

    HIERARCHIES
        .iter()
        .filter_map(|hierarchy| hierarchy.check(name, text))
        .flatten()
        .collect()
}

impl Hierarchy {
    fn layer_of(&self, module: &str) -> Option<usize> {
        self.layers.iter().position(|layer| layer.contains(&module))
    }

    fn check(&self, name: &str, text: &str) -> Option<Vec<String>> {
        let file = name.strip_prefix(self.sources)?.strip_suffix(".rs")?;
        let module: Vec<_> = file.trim_end_matches("/mod").split('/').collect();
        let own = *module.strip_prefix(self.within)?.first()?;
        let Some(layer) = self.layer_of(own) else {
            return Some(vec![format!(
                "{name}: {own} has no layer; give it one in {}",
                file!()
            )]);
        };

        let code: String = text
            .split_inclusive('\n')
            .filter(|line| !line.trim_start().starts_with("//"))
            .collect();
        let paths = paths(&code, &module);
        let imported = paths
            .iter()
            .filter_map(|path| path.strip_prefix(self.within)?.first());
        // `max(1)` lets the modules of layer 0 import one another.
        let too_high = imported.filter(|&&other| {
            other != own && self.layer_of(other).is_some_and(|other| other >= layer.max(1))
        });

        Some(
            too_high
                .map(|other| format!("{name}: {own} imports {other}, expected only lower layers"))
                .collect(),
        )
    }
}

/// Resolves `crate` and `super` paths from the crate root. A `use` group yields one path per name.
fn paths<'a>(code: &'a str, module: &[&'a str]) -> Vec<Vec<&'a str>> {
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let starts = code.match_indices("crate::").chain(code.match_indices("super::"));

    let mut paths = Vec::new();
    for (at, _) in starts.filter(|&(at, _)| !code[..at].ends_with("::")) {
        let rest = code[at..].trim_start_matches(|letter| is_word(letter) || letter == ':');
        let mut path = module.to_vec();
        for word in code[at..code.len() - rest.len()].split_terminator("::") {
            match word {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                word => path.push(word),
            }
        }

        let list = rest
            .strip_prefix('{')
            .and_then(|list| list.split(';').next())
            .unwrap_or_default();
        paths.extend(list.split(',').filter_map(|item| {
            Some([&path[..], &[item.trim().split(|letter| !is_word(letter)).next()?]].concat())
        }));
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_import_from_same_or_higher_layer() {
        let count = |name: &str, text| check(name, text).len();
        let auth = |text| count("platform-linux/programs/etcd/src/auth/token/mod.rs", text);
        assert_eq!(
            auth("use crate::{log, store::Store};\n/// [`crate::api`]\nuse super::api;"),
            0
        );
        for text in [
            "crate::watch::run()",
            "use crate::{\n log,\n api::Api,\n};",
            "use super::super::http;",
        ] {
            assert_eq!(auth(text), 1, "{text}");
        }
        assert_eq!(count("core/src/store/disk/mod.rs", "use super::data::Data;"), 1);
        assert_eq!(
            count(
                "platform-linux/programs/etcd/src/api/mod.rs",
                "use crate::http::Port;"
            ),
            1
        );
        assert_eq!(count("platform-linux/shim/src/unlisted.rs", ""), 1);
    }
}
