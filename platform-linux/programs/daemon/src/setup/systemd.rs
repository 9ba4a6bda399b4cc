//! Asks systemd what can start a unit.

use ostrakon_sys::root::{CommandOutput, Root};

/// The properties that list the units which can start a unit.
pub(super) const STARTERS: [&str; 7] = [
    "TriggeredBy",
    "WantedBy",
    "RequiredBy",
    "UpheldBy",
    "BoundBy",
    "OnFailureOf",
    "OnSuccessOf",
];

/// The argument of `systemctl show` for these properties and the [`STARTERS`].
pub(super) fn with_starters(properties: &str) -> String {
    format!("--property={properties},{}", STARTERS.join(","))
}

/// The units that these properties list.
pub(super) fn units(shown: &CommandOutput, keys: &[&'static str]) -> String {
    keys.iter()
        .flat_map(|key| shown.value(key).split_whitespace())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Whether `starter` is active, or can become so without an operator. systemd also lists a disabled socket
/// or timer, as long as it is loaded.
pub(super) fn may_run(root: &Root, starter: &str) -> Result<bool, String> {
    let properties = with_starters("ActiveState,UnitFileState");
    let shown = root.query("systemctl", &["show", &properties, "--", starter])?;
    let is_stopped = ["inactive", "failed"].contains(&shown.value("ActiveState"));
    let stays_stopped = match shown.value("UnitFileState") {
        "masked" => true,
        "disabled" | "static" => units(&shown, &STARTERS).is_empty(),
        _ => false,
    };
    Ok(!(is_stopped && stays_stopped))
}

/// The mount units that a file or a generator defines. systemd also makes up one for each mount that it sees.
pub(super) fn defined_mounts(root: &Root) -> Result<Vec<CommandOutput>, String> {
    let properties = with_starters("Id,LoadState,FragmentPath,What,Where");
    let shown = root.query_briefly("systemctl", &["show", "--all", &properties, "--", "*.mount"])?;
    let all = shown.0.split("\n\n").map(|unit| CommandOutput(unit.to_owned()));
    Ok(all
        .filter(|unit| unit.value("LoadState") == "loaded" && !unit.value("FragmentPath").is_empty())
        .collect())
}
