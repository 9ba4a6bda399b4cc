//! Keys and values that look like options, or are missing.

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
}

#[test]
fn empty_input_is_no_value() {
    let site = Site::of_size("8M");
    site.stdout(0, "kv put IMAGE key old");

    for line in [
        "kv put IMAGE key",
        "kv put IMAGE key --json",
        "kv txn IMAGE --then put-stdin key",
    ] {
        let output = site.feed(line, b"");
        assert_eq!(output.status.code(), Some(2), "{line}: {output:?}");
    }
    assert_eq!(site.stdout(0, "kv get IMAGE key"), "old");

    site.fixture.expect(0, &["kv", "put", "IMAGE", "key", ""]);
    assert_eq!(site.stdout(0, "kv get IMAGE key"), "");
}
