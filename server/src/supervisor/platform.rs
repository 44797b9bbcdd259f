//! The supervisor's calls that only Linux has. It also works without them, so their errors are ignored.

/// Makes this process the parent of its orphaned descendants. Otherwise their zombies keep a group from becoming empty
/// until process 1 reaps them, which some containers never do.
pub fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

/// Sets the name that `pkill` and `killall` match.
#[cfg(target_os = "linux")]
pub fn set_process_name(name: &str) {
    let _ = std::fs::write("/proc/self/comm", name);
}

#[cfg(not(target_os = "linux"))]
pub fn set_process_name(_: &str) {}
