//! Finds the commands in a program's arguments or in a hook, also behind `env`, `sudo` and `sh -c`. A word that
//! is only an argument is no command. Scripts are not read.

use std::ffi::OsString;

use ostrakon_linux_shim::untrusted::shell_line;

/// A program that runs the rest of its arguments: its name, its options that take a value, and the number of its
/// own operands.
type Launcher = (&'static str, &'static [&'static str], usize);

const LAUNCHERS: [Launcher; 29] = [
    ("busybox", &[], 0),
    ("chroot", &[], 1),
    ("chrt", &[], 1),
    ("command", &[], 0),
    ("doas", &["-u", "-C"], 0),
    ("dumb-init", &[], 0),
    ("env", &["-u", "--unset", "-C", "--chdir"], 0),
    ("exec", &["-a"], 0),
    ("flock", &["-w", "--wait", "--timeout", "-E"], 1),
    ("gosu", &[], 1),
    ("ionice", &["-c", "--class", "-n", "--classdata"], 0),
    ("logsave", &[], 1),
    ("nice", &["-n", "--adjustment"], 0),
    ("nohup", &[], 0),
    ("nsenter", &["-t", "--target", "-S", "-G"], 0),
    ("runuser", &["-u", "--user", "-g", "--group", "-G"], 0),
    ("setpriv", &["--reuid", "--regid", "--groups"], 0),
    ("setsid", &[], 0),
    ("stdbuf", &["-i", "-o", "-e"], 0),
    ("su-exec", &[], 1),
    ("sudo", &["-u", "--user", "-g", "--group", "-D", "--chdir"], 0),
    ("systemd-cat", &["-t", "--identifier", "-p", "--priority"], 0),
    (
        "systemd-run",
        &[
            "-p",
            "--property",
            "-u",
            "--unit",
            "--slice",
            "--uid",
            "--gid",
            "-E",
        ],
        0,
    ),
    ("taskset", &[], 1),
    ("time", &["-f", "-o"], 0),
    ("timeout", &["-k", "--kill-after", "-s", "--signal"], 1),
    ("tini", &["-p", "-e"], 0),
    ("unshare", &["-R", "--root", "-w", "--wd", "-S", "-G"], 0),
    ("xargs", &["-n", "-I", "-P"], 0),
];

/// Programs whose option `-c` takes a line for the shell.
const SHELLS: [&str; 10] = [
    "ash", "bash", "dash", "flock", "ksh", "runuser", "sg", "sh", "su", "zsh",
];

/// Words of the shell that a command follows.
const KEYWORDS: [&str; 9] = ["!", "{", "do", "elif", "else", "if", "then", "until", "while"];

/// Clients whose daemon starts the real process.
const DAEMON_CLIENTS: [&str; 8] = [
    "crictl",
    "ctr",
    "docker",
    "docker-compose",
    "nerdctl",
    "podman-remote",
    "systemd-run",
    "virsh",
];

/// The subcommands with which such a client starts something.
const START_VERBS: [&str; 9] = [
    "compose", "create", "exec", "kube", "play", "restart", "run", "start", "up",
];

/// A deeper nest of shells is not examined.
const DEPTH_MAX: u32 = 8;

/// One program that a command line runs.
#[derive(Debug)]
pub(super) struct Call {
    /// Without its directory.
    pub(super) name: String,
    pub(super) arguments: Vec<String>,
    /// The variables that the command line sets for it.
    variables: Vec<String>,
}

impl Call {
    pub(super) fn has(&self, argument: &str) -> bool {
        self.arguments.iter().any(|own| own == argument)
    }

    fn is_daemon_client(&self) -> bool {
        DAEMON_CLIENTS.contains(&&*self.name) || (self.name == "podman" && self.is_remote())
    }

    fn is_remote(&self) -> bool {
        let is_verb = |word: &String| START_VERBS.contains(&&**word);
        let verb = self
            .arguments
            .iter()
            .position(is_verb)
            .unwrap_or(self.arguments.len());
        let (global, rest) = self.arguments.split_at(verb);
        let is_long_option = |word: &String| {
            let name = word.split('=').next().unwrap_or_default();
            ["--remote", "--url", "--connection"].contains(&name) && word != "--remote=false"
        };

        // After the subcommand, the short options have other meanings.
        global
            .iter()
            .any(|word| word == "-r" || word == "-c" || is_long_option(word))
            || rest
                .iter()
                .skip(1)
                .take_while(|word| word.starts_with('-'))
                .any(is_long_option)
            || (self.variables.iter()).any(|name| name == "CONTAINER_HOST" || name == "CONTAINER_CONNECTION")
    }

    fn may_start_something(&self) -> bool {
        self.name == "systemd-run" || START_VERBS.iter().any(|verb| self.has(verb))
    }
}

/// A program that has a daemon start the service.
pub(super) struct DaemonClient {
    pub(super) name: String,
    /// Whether the command line runs nothing else, so that this must be the service.
    pub(super) is_only_command: bool,
}

/// `environment` has the program's configured variables.
pub(super) fn daemon_client(command: &[OsString], environment: &[(String, String)]) -> Option<DaemonClient> {
    let mut calls = Calls {
        variables: environment.iter().map(|(name, _)| name.clone()).collect(),
        ..Calls::default()
    };
    calls.add_command(&text_of(command), 0);

    let is_only_command = calls.found.len() == 1;
    let mut clients = calls.found.into_iter().filter(Call::is_daemon_client);
    let name = clients
        .find(|call| is_only_command || call.may_start_something())?
        .name;
    Some(DaemonClient {
        name,
        is_only_command,
    })
}

/// The commands of a program, and of these lines for the shell.
pub(super) fn all<'a>(command: &[OsString], lines: impl IntoIterator<Item = &'a String>) -> Vec<Call> {
    let mut calls = Calls::default();
    calls.add_command(&text_of(command), 0);
    for line in lines {
        calls.add_line(line, 0);
    }

    // systemd runs the command of `systemd-run` for the caller.
    let delegated: Vec<_> = (calls.found.iter())
        .filter_map(|call| Some(launched_by(&call.name, &call.arguments)?.to_vec()))
        .collect();
    for command in delegated {
        calls.add_command(&command, 0);
    }
    calls.found
}

fn text_of(command: &[OsString]) -> Vec<String> {
    command
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect()
}

#[derive(Default)]
struct Calls {
    found: Vec<Call>,
    variables: Vec<String>,
}

impl Calls {
    fn add_line(&mut self, line: &str, depth: u32) {
        if depth < DEPTH_MAX {
            for command in split_commands(line) {
                self.add_command(&shlex::Shlex::new(&command).collect::<Vec<_>>(), depth + 1);
            }
        }
    }

    fn add_command(&mut self, mut words: &[String], depth: u32) {
        while let [first, rest @ ..] = words {
            let name = first.rsplit('/').next().unwrap_or_default();
            if let Some(variable) = assigned_variable(first) {
                self.variables.push(variable.to_owned());
                words = rest;
            } else if KEYWORDS.contains(&&**first) || first == "export" {
                words = rest;
            } else if let Some(target) = redirection_target(first) {
                words = rest.get(usize::from(target.is_empty())..).unwrap_or_default();
            } else if first == "eval" {
                return self.add_line(&rest.join(" "), depth);
            } else if let Some((line, parameters)) = line_for_shell(name, rest) {
                // The first parameter is the shell's `$0`.
                let all_parameters = shell_line(parameters.get(1..).unwrap_or_default());
                return self.add_line(&line.replacen("\"$@\"", &all_parameters, 1), depth);
            } else if let Some(command) = child_of(name, rest) {
                words = command;
            } else {
                return self.found.push(Call {
                    name: name.to_owned(),
                    arguments: rest.to_vec(),
                    variables: self.variables.clone(),
                });
            }
        }
    }
}

fn assigned_variable(word: &str) -> Option<&str> {
    let (name, _) = word.split_once('=')?;
    let is_name = !name.is_empty()
        && name
            .chars()
            .all(|sign| sign.is_ascii_alphanumeric() || sign == '_');
    is_name.then_some(name)
}

/// The file of a word such as `2>log`. It is empty if the next word has it.
fn redirection_target(word: &str) -> Option<&str> {
    let operator = word.trim_start_matches(|sign: char| sign.is_ascii_digit());
    Some(operator.strip_prefix(['<', '>'])?.trim_start_matches('>'))
}

/// The line that this program passes to a shell, and the words after it.
fn line_for_shell<'a>(name: &str, arguments: &'a [String]) -> Option<(&'a str, &'a [String])> {
    let takes_line = |word: &String| match word.strip_prefix('-') {
        Some("S" | "-split-string") => name == "env",
        Some("-command") => SHELLS.contains(&name),
        Some(letters) => SHELLS.contains(&name) && !letters.starts_with('-') && letters.contains('c'),
        None => false,
    };

    // A launcher's options end where its command begins. Without `-u`, `runuser` has none, and works like `su`.
    let has_command = name != "runuser"
        || arguments
            .iter()
            .any(|word| word == "-u" || word.starts_with("--user"));
    let own = match launched_by(name, arguments) {
        Some(command) if has_command => &arguments[..arguments.len() - command.len()],
        _ => arguments,
    };
    if let Some(line) = own.iter().find_map(|word| word.strip_prefix("--split-string=")) {
        return Some((line, &[]));
    }

    let option = own.iter().position(takes_line)?;
    let line = option
        + arguments[option..]
            .iter()
            .position(|word| !word.starts_with('-'))?;
    Some((&arguments[line], &arguments[line + 1..]))
}

/// The command that this program runs, if it is a launcher.
fn launched_by<'a>(name: &str, mut arguments: &'a [String]) -> Option<&'a [String]> {
    let &(_, valued, mut operands) = LAUNCHERS.iter().find(|launcher| launcher.0 == name)?;
    while let [first, rest @ ..] = arguments {
        if valued.contains(&&**first) {
            arguments = rest.get(1..).unwrap_or_default();
        } else if name == "command" && first.eq_ignore_ascii_case("-v") {
            return None;
        } else if first.starts_with('-') {
            arguments = rest;
        } else if operands > 0 {
            operands -= 1;
            arguments = rest;
        } else {
            break;
        }
    }
    Some(arguments)
}

/// The command that this program runs as its own child.
fn child_of<'a>(name: &str, arguments: &'a [String]) -> Option<&'a [String]> {
    let command = launched_by(name, arguments)?;
    let own = &arguments[..arguments.len() - command.len()];

    // Without `--scope`, systemd starts the command.
    (name != "systemd-run" || own.iter().any(|word| word == "--scope")).then_some(command)
}

/// Splits a line at the shell's operators, except in quotes and comments. `shlex` knows only words.
fn split_commands(line: &str) -> Vec<String> {
    let mut commands = Vec::new();
    let mut command = String::new();
    let mut quote = None;
    let mut signs = line.chars();

    while let Some(sign) = signs.next() {
        match (quote, sign) {
            (None | Some('"'), '\\') => command.extend([sign].into_iter().chain(signs.next())),
            (None, '#') if command.is_empty() || command.ends_with(char::is_whitespace) => {
                signs.find(|&next| next == '\n');
                commands.push(std::mem::take(&mut command));
            }
            // Double quotes do not hide a command substitution.
            (Some('"'), '(' | '`') if sign == '`' || command.ends_with('$') => {
                let end = if sign == '`' { '`' } else { ')' };
                let inner: String = signs.by_ref().take_while(|&next| next != end).collect();
                commands.push(shell_line(&["sh", "-c", &inner]));
            }
            // As in `2>&1`.
            (None, '&') if command.ends_with(['<', '>']) => command.push(sign),
            (None, ';' | '&' | '|' | '(' | ')' | '`' | '\n') => commands.push(std::mem::take(&mut command)),
            (None, '"' | '\'') => {
                quote = Some(sign);
                command.push(sign);
            }
            _ => {
                quote.take_if(|open| *open == sign);
                command.push(sign);
            }
        }
    }
    commands.push(command);
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        shlex::split(line)
            .unwrap()
            .into_iter()
            .map(OsString::from)
            .collect()
    }

    #[test]
    fn finds_commands_and_no_arguments() {
        for (line, expected) in [
            ("git fsck /srv/mount", "git"),
            ("env -u A B=1 /bin/mount a b", "mount"),
            ("sudo -u pg timeout -k 1 5 nice -n 3 e2fsck a", "e2fsck"),
            (
                "bash -o pipefail -ec 'a 2>&1 | b; if c; then exec d; fi'",
                "a b c d fi",
            ),
            (
                r#"sh -c 'echo "a; mount" \; fsck # ; mount
(x)'"#,
                "echo x",
            ),
            ("su -c 'sh -c \"a && b\"' pg", "a b"),
            ("runuser -u pg -- app -c fsck", "app"),
            ("flock /run/a -c 'mount a'", "mount"),
            ("env -S 'mount a'", "mount"),
            ("env app -S mount", "app"),
            ("systemd-run --scope -p A=1 app", "app"),
            (
                r#"sh -c 'out="$(a && e2fsck b)"; echo "`mount`"'"#,
                "a e2fsck mount echo",
            ),
            ("logsave log nsenter -t 1 -m systemd-cat -t a e2fsck", "e2fsck"),
            ("systemd-run --wait e2fsck a", "systemd-run e2fsck"),
            ("sh -c 'command -v fsck; eval command mount'", "command mount"),
            ("flock /run/a docker run -c 512 image sh -c app", "docker"),
            ("runuser -u root docker run image sh -c app", "docker"),
            ("runuser pg -c 'mount a'", "mount"),
            ("sh -c '>log 2> errors docker run'", "docker"),
            (r#"sh -c 'exec "$@"' sh docker run"#, "docker"),
            ("env --split-string='tini -- docker run'", "docker"),
            ("sg docker -c 'docker run'", "docker"),
            ("sh script mount", "sh"),
            ("sh -c", "sh"),
            ("sh -c 'a \"'", "a"),
            ("env", ""),
        ] {
            let names: Vec<_> = all(&words(line), []).into_iter().map(|call| call.name).collect();
            assert_eq!(names.join(" "), expected, "{line}");
        }
    }

    #[test]
    fn finds_daemon_clients_behind_launchers() {
        for (line, is_only_command) in [
            ("env DOCKER_CONFIG=/a docker run app", Some(true)),
            ("sh -c 'exec /usr/bin/docker run app'", Some(true)),
            ("sh -c 'cd /a && docker compose up'", Some(false)),
            ("ctr run image app", Some(true)),
            ("podman --root /a -r run app", Some(true)),
            ("podman run --remote app", Some(true)),
            ("env CONTAINER_HOST=unix:///a podman run app", Some(true)),
            ("sh -c 'export CONTAINER_HOST=a; podman run app'", Some(true)),
            ("systemd-run app --scope", Some(true)),
            ("systemd-run --scope docker run app", Some(true)),
            ("systemd-run --scope app", None),
            ("podman run -c 512 app --remote -r", None),
            ("sh -c 'docker info; exec app'", None),
            ("app --runtime docker", None),
        ] {
            let client = daemon_client(&words(line), &[]);
            assert_eq!(
                client.map(|client| client.is_only_command),
                is_only_command,
                "{line}"
            );
        }

        let remote = [("CONTAINER_HOST".to_owned(), "unix:///a".to_owned())];
        assert!(daemon_client(&words("podman run app"), &remote).is_some());
    }
}
