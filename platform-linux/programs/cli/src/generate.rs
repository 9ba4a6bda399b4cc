//! `ostrakon generate`: writes man pages, shell completions and systemd units for packagers. They
//! are made from the same definitions as `--help`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use clap_complete::Shell;

use super::Exit;
use super::daemon::Daemon;

/// Write man pages, shell completions, systemd units and a udev rule to a directory.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Output directory, laid out like a root filesystem. Created if it does not exist
    root: PathBuf,
}

pub(super) fn run(args: &Args) -> Exit {
    match generate(&args.root) {
        Ok(()) => Exit::Done,
        Err(error) => Exit::Failed.because(format_args!("{}: {error}", args.root.display())),
    }
}

fn generate(root: &Path) -> io::Result<()> {
    let create_dir = |directory: &str| -> io::Result<PathBuf> {
        let directory = root.join(directory);
        fs::create_dir_all(&directory)?;
        Ok(directory)
    };

    for (name, unit) in Daemon::ALL.map(|daemon| (daemon.unit(""), daemon.unit_text())) {
        fs::write(create_dir("usr/lib/systemd/system")?.join(name), unit)?;
    }
    fs::write(
        create_dir("usr/lib/udev/rules.d")?.join("61-ostrakon.rules"),
        include_str!("../packaging/61-ostrakon.rules"),
    )?;

    clap_mangen::generate_to(super::command(), create_dir("usr/share/man/man1")?)?;
    for (shell, directory, name) in [
        (Shell::Bash, "usr/share/bash-completion/completions", "ostrakon"),
        (Shell::Zsh, "usr/share/zsh/vendor-completions", "_ostrakon"),
        (
            Shell::Fish,
            "usr/share/fish/vendor_completions.d",
            "ostrakon.fish",
        ),
    ] {
        let mut file = fs::File::create(create_dir(directory)?.join(name))?;
        clap_complete::generate(shell, &mut super::command(), "ostrakon", &mut file);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generates_man_pages_completions_and_units() {
        let folder = tempfile::tempdir().unwrap();
        generate(folder.path()).unwrap();
        let read = |path: &str| fs::read_to_string(folder.path().join(path)).expect(path);
        for subcommand in [
            "format",
            "mount",
            "run",
            "status",
            "dump",
            "set-quorum-count",
            "fence-kill",
            "kv",
            "lock",
        ] {
            let page = read(&format!("usr/share/man/man1/ostrakon-{subcommand}.1"));
            assert!(
                page.contains(".SH SYNOPSIS") && page.contains("Exit codes"),
                "{subcommand}"
            );
            assert!(read("usr/share/bash-completion/completions/ostrakon").contains(subcommand));
        }
        assert!(read("usr/share/man/man1/ostrakon-run.1").contains("on\\-exit"));
        assert!(read("usr/share/man/man1/ostrakon-kv-lease-grant.1").contains("Exit codes"));
        assert!(read("usr/share/zsh/vendor-completions/_ostrakon").starts_with("#compdef"));
        assert!(read("usr/share/fish/vendor_completions.d/ostrakon.fish").contains("server-addr"));
        assert!(read("usr/lib/udev/rules.d/61-ostrakon.rules").contains("IMPORT{db}=\"ID_SERIAL\""));
        for (name, command) in [
            ("ostrakon@", "mount"),
            ("ostrakon-run@", "run"),
            ("ostrakon-etcd@", "etcd"),
        ] {
            let unit = read(&format!("usr/lib/systemd/system/{name}.service"));
            let start = format!("ExecStart=/usr/bin/ostrakon {command} $OSTRAKON_ARGS\n");
            assert!(unit.contains(&start), "{unit}");
            assert!(unit.contains(&format!("RestartPreventExitStatus={}\n", Exit::Usage as u8)));
        }
    }
}
