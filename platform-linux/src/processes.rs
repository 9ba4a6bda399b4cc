//! The processes of this host, as `/proc` shows them.

use std::fs;

use rustix::process::{Pid, Signal};

/// The group and the session of each process that has not ended. Zombies count as ended.
pub(crate) fn groups_and_sessions() -> impl Iterator<Item = (i32, i32)> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.filter_map(|process| {
        let stat = stat_of(process.file_name().to_str()?.parse().ok()?)?;
        let mut fields = stat.split_whitespace();
        fields.next().filter(|state| !["Z", "X"].contains(state))?;
        Some((fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?))
    })
}

pub(crate) fn group_lives(group: i32) -> bool {
    groups_and_sessions().any(|(found, _)| found == group)
}

/// Kills all processes of a group, and waits until they have ended. That can take for ever if one
/// hangs in the kernel.
pub(crate) fn end_group(group: u32) {
    while group_lives(group as i32) {
        let _ =
            Pid::from_raw(group as i32).map(|group| rustix::process::kill_process_group(group, Signal::KILL));
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}

/// Start time of a process, in ticks since the machine started.
pub(crate) fn start_of(pid: i32) -> Option<u64> {
    stat_of(pid)?.split_whitespace().nth(22 - 3)?.parse().ok()
}

/// Fields of a process from its `stat` file in `/proc`, from the third on. The second is the name
/// in parentheses, which may contain anything.
pub(crate) fn stat_of(pid: i32) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    Some(stat.rsplit_once(')')?.1.to_owned())
}
