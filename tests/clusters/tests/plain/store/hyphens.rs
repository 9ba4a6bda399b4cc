//! Keys and values that look like options.

use super::Site;

#[test]
fn key_or_value_with_leading_hyphen_is_never_silently_parsed_as_option() {
    let site = Site::of_size("8M");
    for word in [
        "-V",
        "-h",
        "--help",
        "--version",
        "-Very",
        "--json",
        "--timeout-ms=60000",
        "--",
    ] {
        site.stdout(0, &format!("kv put IMAGE -- key {word}"));
        for line in [
            "kv put IMAGE key WORD",
            "kv put IMAGE WORD key",
            "kv txn IMAGE --then put key WORD",
            "kv del IMAGE WORD",
            "kv get IMAGE WORD",
            "lock IMAGE WORD -- true",
        ] {
            site.stdout(2, &line.replace("WORD", word));
        }
        assert_eq!(site.stdout(0, "kv get IMAGE key"), word);
    }
    assert!(site.stdout(0, "kv put --help").contains("Usage"));
    assert!(site.feed("kv put IMAGE key --json", b"piped").status.success());
    assert_eq!(site.stdout(0, "kv get IMAGE key"), "piped");
    assert!(!site.feed("kv put IMAGE key --json", b"").stderr.is_empty());
}
