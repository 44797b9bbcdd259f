//! The supervisor's calls that only Linux has. It also works without them, so their errors are ignored.

use std::collections::HashMap;
use std::fs;

use rustix::process::{Pid, getpgrp};

/// Makes this process the parent of its orphaned descendants. Otherwise their zombies keep a group from becoming empty
/// until process 1 reaps them, which some containers never do.
pub fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

/// Sets the name that `pkill` and `killall` match.
#[cfg(target_os = "linux")]
pub fn set_process_name(name: &str) {
    let _ = fs::write("/proc/self/comm", name);
}

#[cfg(not(target_os = "linux"))]
pub fn set_process_name(_: &str) {}

struct Process {
    parent: i32,
    group: i32,
    session: i32,
}

/// Adds the groups that members of these have started in the same session, as GNU `timeout` does.
pub fn add_subgroups(groups: &mut Vec<Pid>) {
    // The `/proc` of another PID namespace has other numbers.
    let is_ours = |link: std::path::PathBuf| link.as_os_str() == &*std::process::id().to_string();
    if groups.is_empty() || !fs::read_link("/proc/self").is_ok_and(is_ours) {
        return;
    }
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes: HashMap<i32, Process> = entries.filter_map(|entry| read_process(&entry)).collect();
    let mut index = 0;
    while let Some(known) = groups.get(index).map(|it| it.as_raw_pid()) {
        for child in processes.values() {
            let parent = processes.get(&child.parent);
            // A signal for group 1 would go to all processes.
            if parent.is_some_and(|it| it.group == known && it.session == child.session)
                && child.group > 1
                && let Some(group) = Pid::from_raw(child.group)
                && group != getpgrp()
                && !groups.contains(&group)
            {
                groups.push(group);
            }
        }
        index += 1;
    }
}

fn read_process(entry: &fs::DirEntry) -> Option<(i32, Process)> {
    let id = entry.file_name().to_str()?.parse().ok()?;
    let stat = fs::read(entry.path().join("stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // They follow the name in parentheses, and the state.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(1);
    let mut next = || fields.next()?.parse().ok();
    let process = Process {
        parent: next()?,
        group: next()?,
        session: next()?,
    };
    Some((id, process))
}
