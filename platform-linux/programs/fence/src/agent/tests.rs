use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Instant;

use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::wait::until;

use super::*;

struct Script(tempfile::TempDir);

impl Script {
    fn new(body: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("agent");
        fs::write(
            &path,
            format!("#!/bin/sh\ncd {}\n{body}\n", folder.path().display()),
        )
        .unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        Self(folder)
    }

    fn agent(&self) -> FenceAgent {
        // Runs the script with the shell. Another thread's child may still have the file open
        // for writing, and the kernel would then refuse to execute it.
        FenceAgent::parse(&format!("/bin/sh {}", self.0.path().join("agent").display())).unwrap()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap()
    }
}

const LIMIT: Duration = Duration::from_secs(20);

impl FenceAgent {
    fn run(&self, input: &str, limit: Duration) -> Result<(), AgentError> {
        self.run_command(self.command(), input, &Secrets::default(), limit, None)
            .map(drop)
    }
}

#[test]
fn agent_receives_parameters_and_confirms_with_exit_0() {
    let script = Script::new("cat > input");
    script.agent().run("action=off\nplug=3\n", LIMIT).unwrap();
    assert_eq!(script.read("input"), "action=off\nplug=3\n");
}

#[test]
fn agent_that_never_reads_its_input_may_still_confirm() {
    Script::new("exec <&-; exit 0")
        .agent()
        .run("action=off\n", LIMIT)
        .unwrap();
}

#[test]
fn agent_failure_reports_exit_code_and_stderr() {
    let error = Script::new("echo no power switch >&2; exit 3")
        .agent()
        .run("", LIMIT)
        .unwrap_err();
    let text = error.to_string();
    assert!(matches!(error, AgentError::Refused { .. }));
    assert!(
        text.contains("exit code 3") && text.contains("no power switch"),
        "{text}"
    );
    let text = Script::new("kill -9 $$")
        .agent()
        .run("", LIMIT)
        .unwrap_err()
        .to_string();
    assert!(text.contains("signal 9"), "{text}");
}

/// Every administrator can read the log, but only root can read the fence map.
#[test]
fn echoed_agent_parameters_are_redacted() {
    for cut in [0, 993] {
        let script = Script::new(&format!(
            "printf '%{cut}s\n' '' >&2; sed 's/^/unknown option /' >&2; exit 1"
        ));
        let error = script.agent().run("community=hunter2\n", LIMIT).unwrap_err();
        let text = error.to_string();
        assert!(!text.contains("hunt"), "{text}");
        assert!(cut > 0 || text.contains("unknown option community="), "{text}");
    }
}

#[test]
fn output_is_withheld_if_a_password_comes_from_a_script_or_file() {
    let script = Script::new("echo 'snmpwalk -A hunter2: Connection timed out' >&2; exit 1");
    for key in [
        "password_script",
        "passwd-script",
        "snmp_priv_passwd_script",
        "token_file",
    ] {
        let pair = (key.to_owned(), "/ask".to_owned());
        let agent = script.agent();
        let in_map = agent.run_command(
            agent.command(),
            "",
            &Secrets::among([&pair].into_iter()),
            LIMIT,
            None,
        );

        for error in [in_map.map(drop), agent.run(&format!("{key}=/ask\n"), LIMIT)].map(Result::unwrap_err) {
            let text = error.to_string();
            assert!(
                text.contains("exit code 1") && !text.contains("hunter2"),
                "{text}"
            );
            assert!(matches!(
                error,
                AgentError::Refused {
                    reports_timeout: true,
                    ..
                }
            ));
        }
    }
}

#[test]
fn agent_error_survives_noise_and_shortening() {
    let script = Script::new(
        "printf '2024-01-31 23:59:59,999 ERROR: %02000d self-signed certificate\\n' 0 >&2
         echo \"2024-01-31 23:59:59,999 ERROR: Please use '-h' for usage\" >&2; exit 1",
    );
    let text = script.agent().run("", LIMIT).unwrap_err().to_string();
    assert!(text.contains("its output: ERROR: 0"), "{text}");
    assert!(
        ostrakon_linux_shim::untrusted::shorten(&text, 120).ends_with("0 self-signed certificate"),
        "{text}"
    );
}

#[test]
fn missing_agent_fails_check_and_run() {
    for line in ["/nonexistent/fence_x", "program_that_nobody_has --arg"] {
        let agent = FenceAgent::parse(line).unwrap();
        assert!(agent.check().unwrap_err().to_string().contains("no such program"));
        assert!(matches!(agent.run("", LIMIT), Err(AgentError::Start { .. })));
    }
    for line in ["/bin/sh", "sh -c true"] {
        FenceAgent::parse(line).unwrap().check().unwrap();
    }
    assert!(FenceAgent::parse("  ").is_err());
}

#[test]
fn rejects_command_line_password_without_echoing_it() {
    for line in [
        "fence_ipmilan,ip=1,passwd=hunter2",
        "x,password=hunter2",
        "x,snmp_priv_passwd=hunter2",
        "x,community=hunter2",
        "x,apikey=hunter2",
    ] {
        let error = FenceAgent::parse(line).unwrap_err();
        assert!(
            error.contains("--fence-map") && !error.contains("hunter2"),
            "{error}"
        );
    }
    FenceAgent::parse("fence_ipmilan,password_script=/etc/ostrakon/password").unwrap();
}

#[test]
fn rejects_fixed_plug_on_agent_command_line() {
    for pair in ["plug=2", "port=2", "nodename=b"] {
        let error = FenceAgent::parse(&format!("fence_apc,ip=10.1.0.9,{pair}")).unwrap_err();
        assert!(error.contains(pair) && error.contains("--fence-map"), "{error}");
    }
}

#[test]
fn rejects_agent_options_that_disable_stdin() {
    for line in [
        "fence_ipmilan -a 10.0.0.1 -o off",
        "/usr/sbin/fence_virt --verbose",
    ] {
        let error = FenceAgent::parse(line).unwrap_err();
        assert!(error.contains("ignores standard input"), "{error}");
    }
}

#[test]
fn kill_agent_is_recognized_by_its_full_path_and_runs_that_file() {
    let agent = FenceAgent::parse("/opt/bin/ostrakon fence-kill").unwrap();
    assert!(agent.is_kill());
    assert_eq!(agent.command().get_program(), "/opt/bin/ostrakon");
}

#[test]
fn hung_agent_is_killed_despite_blocked_stdin() {
    let begun = Instant::now();
    let error = Script::new("exec sleep 100")
        .agent()
        .run(&"x".repeat(1 << 20), Duration::from_millis(200))
        .unwrap_err();
    assert!(matches!(error, AgentError::TimedOut { .. }), "{error}");
    assert!(begun.elapsed() < TEST_TIMEOUT, "the agent was waited for");
}

#[test]
fn agent_flooding_stderr_does_not_block() {
    let script = Script::new("head -c 3000000 /dev/zero | tr '\\0' 'x' >&2; exit 1");
    let error = script.agent().run("", LIMIT).unwrap_err();
    let AgentError::Refused { stderr, .. } = error else {
        panic!("{error}");
    };
    assert!(stderr.len() <= 1024);
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn timed_out_agent_is_killed_with_its_children() {
        let script = Script::new("sleep 100 & echo $! > grandchild; echo working >&2; wait");
        let begun = Instant::now();
        let limit = Duration::from_secs(1);
        let error = script.agent().run("", limit).unwrap_err();
        assert!(begun.elapsed() < TEST_TIMEOUT, "the agent was waited for");
        assert!(matches!(error, AgentError::TimedOut { .. }), "{error}");
        assert!(error.to_string().contains("working"), "{error}");
        let pid = script.read("grandchild").trim().to_owned();
        until("the end of the agent's child", || {
            // A zombie is dead too.
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            stat.is_empty() || stat.contains(") Z ")
        });
    }
}

/// This test program is an application that links the library, and exits with 0 for most arguments.
#[test]
fn ostrakon_agent_does_not_run_embedding_application() {
    let agent: FenceAgent = FenceAgent::parse("ostrakon fence-kill").unwrap();
    assert_eq!(agent.command().get_program(), "ostrakon");
}
