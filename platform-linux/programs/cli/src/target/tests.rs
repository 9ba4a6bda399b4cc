use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use tempfile::NamedTempFile;

use super::advice::Subject;
use super::names::expand;

fn configuration() -> NamedTempFile {
    let file = NamedTempFile::with_suffix(".toml").unwrap();
    let keys = "device = '/no/w'\ncopy = '/no/r'\nserver-addr = '127.0.0.1:9'\nio-timeout = '9s'";
    fs::write(&file, keys).unwrap();
    file
}

#[test]
fn config_name_expands_to_missing_options() {
    let root = crate::command();
    let file = configuration();
    let name = file.path().to_str().unwrap();
    for (line, expected) in [
        (
            "kv put --timeout-ms 2000 --json @ @ b",
            "kv put --timeout-ms 2000 --json /no/w @ b",
        ),
        ("kv txn --if value @ = @ @", "kv txn --if value @ = @ /no/w"),
        ("kv txn --then get @ --json @", "kv txn --then get @ --json /no/w"),
        ("kv put -- @ --copy b", "kv put -- /no/w --copy b"),
        ("kv export --output @ @", "kv export --output @ /no/w"),
        ("kv export @ --salvage", "kv export /no/r --salvage"),
        ("kv get @ a --offline", "kv get /no/r a --offline"),
        ("status @ --offline", "status /no/w --offline"),
        ("mirror witness @", "mirror witness --copy=/no/r /no/w"),
        ("mirror witness --copy x @", "mirror witness --copy x /no/w"),
        (
            "seat @ 1",
            "seat --server-addr=127.0.0.1:9 --io-timeout-ms=9000 /no/w 1",
        ),
        ("format /no/new.toml --size 8M", "format /no/new.toml --size 8M"),
    ] {
        let words = |line: &str| -> Vec<OsString> {
            line.split(' ')
                .map(|word| word.replace('@', name).into())
                .collect()
        };
        assert_eq!(expand(&root, &words(line)).unwrap().0, words(expected));
    }
}

#[test]
fn suggested_command_includes_quoted_path() {
    let subject = Subject::Device("/no/my w".into(), Some("/no/r;x".into()));
    for (command, expected) in [
        ("kv verify", "kv verify '/no/r;x'"),
        ("fence DEVICE 1.2 --confirmed", "fence '/no/my w' 1.2 --confirmed"),
        (
            "mirror undo",
            "mirror undo '/no/my w' --copy '/no/r;x' --voters-are-stopped",
        ),
        ("kv verify /other", "kv verify /other"),
        ("upgrade --help", "upgrade --help"),
        ("etcd", "etcd"),
    ] {
        let message = |command: &str| -> String { format!("Run `ostrakon {command}`, not `ostrakon dump") };
        assert_eq!(subject.complete(&message(command)), message(expected));
        assert_eq!(subject.complete(&message(expected)), message(expected));
    }
}

/// The code of a file or directory, without comments, tests and the line breaks within strings.
fn code_in(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if name.contains("tests") || path.is_symlink() {
        String::new()
    } else if let Ok(entries) = fs::read_dir(path) {
        entries.map(|entry| code_in(&entry.unwrap().path())).collect()
    } else {
        (fs::read_to_string(path).unwrap().lines().map(str::trim_start))
            .take_while(|line| *line != "mod tests {")
            .filter(|line| !line.starts_with("//"))
            .map(|line| line.trim_end_matches('\\'))
            .collect()
    }
}

#[test]
fn every_suggested_command_parses() {
    let mut root = crate::command();
    let file = configuration();
    let subject = Subject::Argument(file.path().to_owned(), None);
    let code = code_in(&PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(".."));
    let mut commands: Vec<&str> = (code.split("`ostrakon ").skip(1))
        .filter_map(|after| after.split('`').next())
        .filter(|command| !command.contains(['{', '"']) && !["mount", "run", "etcd"].contains(command))
        .collect();
    commands.sort_unstable();
    commands.dedup();
    assert!(commands.len() > 20, "{commands:?}");
    commands.retain(|command| {
        let advice = subject.complete(&format!("`ostrakon {}`", command.replace("SIZE", "1G")));
        let mut words: Vec<OsString> = shlex::Shlex::new(advice.trim_matches('`'))
            .map(OsString::from)
            .collect();
        let given = words.split_off(1);
        words.extend(expand(&root, &given).map_or(given.clone(), |expanded| expanded.0));
        root.try_get_matches_from_mut(words)
            .is_err_and(|error| error.kind() != ErrorKind::DisplayHelp)
    });
    assert!(commands.is_empty(), "these lack arguments: {commands:?}");
}
