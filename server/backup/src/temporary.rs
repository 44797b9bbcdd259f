//! Recognizes directories whose files do not outlive the service, the container or the boot. Linux only.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::Path;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Temporary {
    #[error(
        "the service's private temporary directory (PrivateTmp), which systemd deletes when the node stops"
    )]
    PrivateTmp,
    #[error(
        "a temporary file system in memory, which a restart of the machine, service or container can empty"
    )]
    Memory,
    #[error("a container's temporary storage, which is deleted with the container or pod")]
    Container,
}

impl Temporary {
    /// `None` if the directory is permanent, or if its mount is unknown. It need not exist. Blocks.
    pub fn of_directory(path: &Path) -> Option<Self> {
        let directory = File::open(path.ancestors().find(|it| it.is_dir())?).ok()?;
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", directory.as_raw_fd())).ok()?;
        let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim();
        let mounts = fs::read("/proc/self/mountinfo").ok()?;
        let mounts = String::from_utf8_lossy(&mounts);
        Self::of_mount(mounts.lines().find(|line| line.split(' ').next() == Some(id))?)
    }

    /// `line` is in the format of proc_pid_mountinfo(5).
    fn of_mount(line: &str) -> Option<Self> {
        let mut fields = line.split(' ');
        let (root, mount_point) = (fields.nth(3)?, fields.next()?);
        match fields.skip_while(|field| *field != "-").nth(1)? {
            _ if root.contains("/systemd-private-") => Some(Self::PrivateTmp),
            _ if root.contains("/kubernetes.io~empty-dir/") => Some(Self::Container),
            "tmpfs" | "ramfs" => Some(Self::Memory),
            "overlay" | "fuse.fuse-overlayfs" if mount_point == "/" => Some(Self::Container),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Temporary::{self, *};

    #[test]
    fn mounts_are_classified() {
        for (mount, expected) in [
            (
                "/var/tmp/systemd-private-1-a.service-b/tmp /var/tmp rw shared:1 - ext4",
                Some(PrivateTmp),
            ),
            (
                "/systemd-private-1-a.service-b/tmp /tmp rw - tmpfs",
                Some(PrivateTmp),
            ),
            ("/ /var/tmp rw shared:1 master:2 - tmpfs", Some(Memory)),
            ("/ / rw - overlay", Some(Container)),
            (
                "/pods/1/volumes/kubernetes.io~empty-dir/tmp /tmp rw - xfs",
                Some(Container),
            ),
            ("/volumes/backups/_data /backups rw - ext4", None),
            ("/ /tmpfs rw - nfs4", None),
        ] {
            assert_eq!(
                Temporary::of_mount(&format!("9 1 0:3 {mount} source rw")),
                expected,
                "{mount}"
            );
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_missing_directory_behind_a_link_is_on_the_mount_of_its_parent() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/dev/shm", dir.path().join("link")).unwrap();
        assert_eq!(
            Temporary::of_directory(&dir.path().join("link/a/b")),
            Some(Memory)
        );
    }
}
