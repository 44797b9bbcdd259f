//! The limits on memory and CPU that Linux control groups, version 1 or 2, put on this process.
//!
//! A limit of any enclosing group applies too, so the lowest one counts. A node never calls this to size itself: the
//! program does, so that tests and the simulator do not depend on their machine.

use std::path::{Path, PathBuf};

/// Bytes of memory that the control groups allow. `None` without a limit below the machine's memory.
pub fn memory_limit() -> Option<u64> {
    memory_limit_in(&read_file)
}

/// Bytes of memory that the machine has.
pub fn machine_memory() -> Option<u64> {
    machine_memory_in(&read_file)
}

/// The CPU quota in cores, such as 0.5. `None` without a quota.
pub fn cpu_quota() -> Option<f64> {
    cpu_quota_in(&read_file)
}

type Files<'a> = &'a dyn Fn(&Path) -> Option<String>;

fn read_file(path: &Path) -> Option<String> {
    let bytes = std::fs::read(path).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn machine_memory_in(read: Files<'_>) -> Option<u64> {
    let kib = field(&read(Path::new("/proc/meminfo"))?, "MemTotal:")?;
    Some(kib.saturating_mul(1024))
}

fn memory_limit_in(read: Files<'_>) -> Option<u64> {
    /// Version 1 reports no limit as a number near 2^63.
    const UNLIMITED: u64 = 1 << 62;
    let limits = directories(read, "memory").into_iter().flat_map(|dir| {
        // Above `memory.high` the kernel throttles a process almost to a halt.
        let [max, high, v1] =
            ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|file| number(read, &dir.join(file)));
        // Version 1 also reports the limits of groups that a container cannot see.
        let stat = read(&dir.join("memory.stat"));
        let inherited = stat.and_then(|stat| field(&stat, "hierarchical_memory_limit"));
        [max, high, v1, inherited]
    });
    let machine = machine_memory_in(read).unwrap_or(UNLIMITED);
    limits.flatten().min().filter(|limit| *limit < machine)
}

fn cpu_quota_in(read: Files<'_>) -> Option<f64> {
    // No quota is "max" in version 2 and -1 in version 1. Neither parses.
    let v2 = |dir: &Path| -> Option<(u64, u64)> {
        let text = read(&dir.join("cpu.max"))?;
        let (quota, period) = text.trim().split_once(' ')?;
        quota.parse().ok().zip(period.parse().ok())
    };
    let v1 = |dir: &Path| {
        number(read, &dir.join("cpu.cfs_quota_us")).zip(number(read, &dir.join("cpu.cfs_period_us")))
    };
    directories(read, "cpu")
        .into_iter()
        .filter_map(|dir| v2(&dir).or_else(|| v1(&dir)))
        .filter(|(quota, period)| *quota > 0 && *period > 0)
        .map(|(quota, period)| quota as f64 / period as f64)
        .min_by(f64::total_cmp)
}

/// The directories of this process's groups that may have this controller, and those of the groups around them.
fn directories(read: Files<'_>, controller: &str) -> Vec<PathBuf> {
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let mounts = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
    let has_controller = |list: &str| list.split(',').any(|name| name == controller);
    let mut found = Vec::new();
    for (mount, file_system) in mounts.lines().filter_map(|line| line.split_once(" - ")) {
        let is_v2 = match file_system.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => true,
            ["cgroup", _, options] if has_controller(options) => false,
            _ => continue,
        };
        let [_, _, _, root, mounted_at, ..] = mount.split(' ').collect::<Vec<_>>()[..] else {
            continue;
        };
        let group = groups.lines().find_map(|line| {
            let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
            let is_it = if is_v2 {
                controllers.is_empty()
            } else {
                has_controller(controllers)
            };
            is_it.then_some(group)
        });
        // A container may have only its own part of the hierarchy mounted. The table of mounts escapes backslashes, which
        // the names of systemd's units can contain.
        let root = root.replace("\\134", "\\");
        if let Some(below) = group.and_then(|group| Path::new(group).strip_prefix(&root).ok()) {
            found.extend(below.ancestors().map(|group| Path::new(mounted_at).join(group)));
        }
    }
    found
}

fn number(read: Files<'_>, path: &Path) -> Option<u64> {
    read(path)?.trim().parse().ok()
}

/// The number after `name` in a file with one field per line.
fn field(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    value.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: (&str, &str) = ("/proc/meminfo", "MemTotal:   4096 kB\nMemFree:  1 kB\n");
    const V2: (&str, &str) = (
        "/proc/self/mountinfo",
        "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n30 22 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw\n",
    );

    fn limits(files: &[(&str, &str)]) -> (Option<u64>, Option<f64>) {
        let read = |path: &Path| {
            let file = files.iter().find(|(name, _)| Path::new(name) == path);
            file.map(|(_, text)| (*text).to_owned())
        };
        (memory_limit_in(&read), cpu_quota_in(&read))
    }

    #[test]
    fn the_lowest_limit_of_nested_groups_counts() {
        let service = [
            MACHINE,
            V2,
            ("/proc/self/cgroup", "0::/a.slice/b.service\n"),
            ("/sys/fs/cgroup/a.slice/b.service/memory.max", "max\n"),
            ("/sys/fs/cgroup/a.slice/b.service/cpu.max", "150000 100000\n"),
            ("/sys/fs/cgroup/a.slice/memory.max", "2000\n"),
            ("/sys/fs/cgroup/a.slice/cpu.max", "25000 100000\n"),
        ];
        assert_eq!(limits(&service), (Some(2000), Some(0.25)));
        let container = [
            MACHINE,
            V2,
            ("/proc/self/cgroup", "0::/\n"),
            ("/sys/fs/cgroup/memory.max", "1000\n"),
            ("/sys/fs/cgroup/memory.high", "900\n"),
            ("/sys/fs/cgroup/cpu.max", "max 100000\n"),
        ];
        assert_eq!(limits(&container), (Some(900), None));
    }

    #[test]
    fn version_1_is_read_where_a_container_has_it_mounted() {
        let mounts = "1 0 0:1 /docker/c /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n\
                      2 0 0:2 /docker/c /sys/fs/cgroup/cpu,cpuacct ro - cgroup cgroup rw,cpu,cpuacct\n";
        let container = [
            MACHINE,
            ("/proc/self/mountinfo", mounts),
            (
                "/proc/self/cgroup",
                "5:cpuset:/\n4:memory:/docker/c\n3:cpu,cpuacct:/docker/c\n0::/\n",
            ),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "3000\n"),
            ("/sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us", "50000\n"),
            ("/sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us", "100000\n"),
            (
                "/sys/fs/cgroup/memory/memory.stat",
                "rss 1\nhierarchical_memory_limit 2500\n",
            ),
        ];
        assert_eq!(limits(&container[..6]), (Some(3000), Some(0.5)));
        assert_eq!(limits(&container).0, Some(2500));
    }

    #[test]
    fn a_limit_above_the_memory_of_the_machine_is_none() {
        assert_eq!(limits(&[]), (None, None));
        let group = ("/proc/self/cgroup", "0::/\n");
        let large = ("/sys/fs/cgroup/memory.max", "8000000\n");
        assert_eq!(limits(&[MACHINE, V2, group, large]).0, None);
        assert_eq!(limits(&[V2, group, large]).0, Some(8_000_000));
    }
}
