//! Every command that takes a volume takes the NAME of a configuration.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Output, Stdio};

use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::fixture::{Fixture, free_addr};
use ostrakon_harness::skipped;

const WITHOUT_VOLUME: [&str; 4] = ["fence-kill", "generate", "order-unit", "rescue-journal"];

fn configure(path: &Path, keys: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, keys).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

fn text_of(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn leaves(command: &clap::Command) -> Vec<String> {
    let below = |inner: &clap::Command| -> Vec<String> {
        if inner.has_subcommands() {
            leaves(inner)
                .iter()
                .map(|leaf| format!("{inner} {leaf}"))
                .collect()
        } else {
            vec![inner.to_string()]
        }
    };
    command.get_subcommands().flat_map(below).collect()
}

/// What a command requires after its volume.
fn extra_arguments(command: &str) -> &'static str {
    match command {
        "format" => "--quorum-count 1",
        "run" => "--fence agent:false --disk none -- true",
        "mount" | "etcd" | "check" => "--seat 1",
        "lock" => "a -- true",
        "fence" => "1 --confirmed",
        "kv put" => "a b",
        "kv txn" => "--then get a",
        "kv lease grant" => "5s",
        "mirror convert" | "mirror undo" => "--voters-are-stopped",
        "seat" | "set-quorum-count" | "kv get" | "kv del" | "kv watch" | "kv compact" => "1",
        _ if command.starts_with("kv lease") && command != "kv lease list" => "1",
        _ => "",
    }
}

#[test]
fn every_command_resolves_config_name_to_device() {
    let fixture = Fixture::empty();
    let [file, absent] = ["a.toml", "absent"].map(|name| fixture.image().with_file_name(name));
    let mut failures: Vec<String> = Vec::new();
    for command in leaves(&ostrakon_cli::command()) {
        if WITHOUT_VOLUME.contains(&&*command) {
            continue;
        }
        let mut keys = format!(
            "device = {:?}\nserver-addr = '{}'\n",
            absent.join("disk"),
            free_addr()
        );
        keys.extend(
            command
                .starts_with("mirror")
                .then(|| format!("copy = {:?}", absent.join("replica"))),
        );
        configure(&file, &keys);
        let mut line = fixture.command(&command.split(' ').collect::<Vec<_>>());
        line.arg(&file).args(extra_arguments(&command).split_whitespace());
        let output = within(&["timeout", "--kill-after=1", "60"], &line)
            .output()
            .unwrap();
        let text = text_of(&output);
        if output.status.success() || !text.contains(absent.to_str().unwrap()) {
            failures.push(format!("{command}: {text}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn local_file_argument_never_touches_configured_volume() {
    const SCRIPT: &str = r#"cd "$0" && mount -t overlay -o "lowerdir=$0/etc:/etc" none /etc && exec "$@""#;
    let fixture = Fixture::empty();
    let directory = fixture.image().parent().unwrap().to_owned();
    let [witness, replica] = ["witness", "replica"].map(|name| directory.join(name));
    configure(
        &directory.join("etc/ostrakon/disk.toml"),
        &format!("device = {:?}", fixture.image()),
    );
    configure(
        &directory.join("etc/ostrakon/pair.conf"),
        &format!("OSTRAKON_ARGS=--seat 1 {witness:?} --copy {replica:?}"),
    );
    let run = |line: &str| -> std::io::Result<Output> {
        let outer = [
            "unshare",
            "--mount",
            "sh",
            "-c",
            SCRIPT,
            directory.to_str().unwrap(),
        ];
        within(&outer, &fixture.command(&line.split(' ').collect::<Vec<_>>()))
            .stdout(Stdio::piped())
            .output()
    };
    if !run("--version").is_ok_and(|output| output.status.success()) {
        return skipped::note("names in /etc/ostrakon", "it takes root, unshare and overlayfs");
    }
    let expect_output = |code: i32, line: &str, expected: &str| {
        let output = run(line).unwrap();
        assert!(
            output.status.code() == Some(code) && text_of(&output).contains(expected),
            "{line}: {output:?}"
        );
    };
    expect_output(
        0,
        "format /etc/ostrakon/disk.toml --size 8M --quorum-count 1",
        "image",
    );
    expect_output(
        0,
        "set-quorum-count disk 2",
        "image: quorum count changed from 1 to 2",
    );
    expect_output(0, "mirror create pair --size 8M", "store with room");
    for line in ["mirror witness pair", "mirror witness pair --copy replica"] {
        fs::remove_file(&witness).unwrap();
        expect_output(0, line, "is the new witness");
        assert!(witness.exists() && !directory.join("pair").exists());
    }
    fs::create_dir(directory.join("pair")).unwrap();
    expect_output(0, "kv verify pair", "the store is whole");
    fs::remove_dir(directory.join("pair")).unwrap();

    let contents =
        || -> [Vec<u8>; 3] { [&fixture.image(), &witness, &replica].map(|path| fs::read(path).unwrap()) };
    let before = contents();
    for line in [
        "format disk --quorum-count 1 --force",
        "mirror create pair --force",
        "mirror witness pair --copy replica --force",
    ] {
        expect_output(2, line, "could be a file or a configuration");
    }
    let expect_refusal = |line: &str, name: &str, file: &str| {
        let spellings = format!("Use ./{name} for the file, or /etc/ostrakon/{file} for the configuration");
        expect_output(2, line, &spellings);
    };
    expect_refusal("format disk --size 8M --quorum-count 1", "disk", "disk.toml");
    expect_refusal("mirror create pair --copy other --size 8M", "pair", "pair.conf");
    assert!(!directory.join("disk").exists() && !directory.join("pair").exists());

    // A file that is no volume must not keep a unit from starting its daemon.
    fs::write(directory.join("disk"), "a program").unwrap();
    expect_refusal("kv verify disk", "disk", "disk.toml");
    expect_output(2, "mount disk --no-such-option", "--no-such-option");
    fs::remove_file(directory.join("disk")).unwrap();

    expect_output(0, "format ./disk --size 8M --quorum-count 1", "./disk");
    expect_output(
        0,
        "mirror create ./pair --copy other --size 8M",
        "store with room",
    );
    for line in [
        "format disk --quorum-count 1 --force",
        "set-quorum-count disk 3",
        "kv get disk a",
        "status disk --offline",
        "mount disk",
        "etcd disk",
        "check disk --name a",
    ] {
        expect_refusal(line, "disk", "disk.toml");
    }
    for line in [
        "mirror witness pair --copy replica",
        "kv verify pair",
        "status pair",
        "check pair",
    ] {
        expect_refusal(line, "pair", "pair.conf");
    }

    expect_output(
        0,
        "set-quorum-count ./disk 3",
        "disk: quorum count changed from 1 to 3",
    );
    expect_output(0, "kv verify /etc/ostrakon/pair.conf", "the store is whole");
    expect_output(0, "format new.conf --size 8M --quorum-count 1", "new.conf");
    expect_output(0, "set-quorum-count new.conf 2", " to 2");
    assert!(before == contents());

    expect_output(
        0,
        "set-quorum-count /etc/ostrakon/disk.toml 1",
        "image: quorum count changed from 2 to 1",
    );
}
