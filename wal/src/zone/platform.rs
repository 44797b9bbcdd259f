//! The file system calls that differ between Linux and macOS. With the feature `portable`, Linux takes macOS's paths.
//!
//! Syncs are not here: those of the standard library use `F_FULLFSYNC` on macOS, which also flushes the drive's cache.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::Mode;
#[cfg(target_os = "linux")]
use rustix::fs::{Advice, OFlags, fadvise};
use rustix::io::Errno;
use rustix::mm::{MapFlags, MsyncFlags, ProtFlags, mmap, msync, munmap};

#[cfg(target_os = "linux")]
const IS_NATIVE: bool = !cfg!(feature = "portable");

/// What a directory's file system promises.
#[derive(Debug, Clone, Copy)]
pub(super) struct FileSystem {
    /// No other machine uses it at the same time, so a lock keeps everybody out.
    pub is_local: bool,
    /// Otherwise it copies on write, and only space that was never written is sure to be there for a write.
    pub writes_in_place: bool,
}

impl FileSystem {
    #[cfg(target_os = "linux")]
    pub(super) fn of(path: &Path) -> io::Result<Self> {
        /// Btrfs, ZFS, bcachefs and F2FS.
        const COPYING: [u32; 4] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e, 0xf2f5_2010];
        /// ext4, XFS, tmpfs and overlays.
        const OTHER_LOCAL: [u32; 4] = [0xef53, 0x5846_5342, 0x0102_1994, 0x794c_7630];
        if !IS_NATIVE {
            return Ok(Self::named(b"apfs"));
        }
        // Its type is not equally wide everywhere.
        let kind = rustix::fs::statfs(path)?.f_type as u32;
        Ok(Self {
            is_local: COPYING.contains(&kind) || OTHER_LOCAL.contains(&kind),
            writes_in_place: !COPYING.contains(&kind),
        })
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn of(path: &Path) -> io::Result<Self> {
        let name = rustix::fs::statfs(path)?.f_fstypename.map(|it| it as u8);
        let name = std::ffi::CStr::from_bytes_until_nul(&name).map_err(io::Error::other)?;
        Ok(Self::named(name.to_bytes()))
    }

    fn named(name: &[u8]) -> Self {
        Self {
            is_local: matches!(name, b"apfs" | b"hfs" | b"zfs"),
            writes_in_place: !matches!(name, b"apfs" | b"zfs"),
        }
    }
}

/// Opens `file` again, for writes past the page cache. `None` if its file system or the system always uses that cache.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub(super) fn open_direct(file: &File, path: &Path) -> Option<File> {
    #[cfg(target_os = "linux")]
    if IS_NATIVE {
        let flags = OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
        let direct = rustix::fs::open(path, flags, Mode::empty()).ok()?;
        // Reading ahead would cache blocks that are still to be written past the cache. Advice may be ignored.
        let _ = fadvise(file, 0, None, Advice::Random);
        return Some(direct.into());
    }
    None
}

/// Creates a file without a name, which can be linked into `dir`.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub(super) fn create_nameless(dir: &File, mode: Mode) -> io::Result<File> {
    #[cfg(target_os = "linux")]
    if IS_NATIVE {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        return Ok(rustix::fs::openat(dir, ".", flags, mode)?.into());
    }
    Err(io::ErrorKind::Unsupported.into())
}

/// Removes a synced file from the page cache, so that later reads come from the disk. It must be open for reading.
#[allow(unsafe_code, reason = "macOS drops cached pages only through a mapping")]
pub(super) fn drop_cache(file: &File) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if IS_NATIVE {
        return Ok(fadvise(file, 0, None, Advice::DontNeed)?);
    }
    let len = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
    if len == 0 {
        return Ok(());
    }
    // SAFETY: the kernel chooses the address, nothing accesses the mapping, and it ends here.
    unsafe {
        let mapping = mmap(
            std::ptr::null_mut(),
            len,
            ProtFlags::empty(),
            MapFlags::SHARED,
            file,
            0,
        )?;
        let dropped = msync(mapping, len, MsyncFlags::INVALIDATE);
        munmap(mapping, len)?;
        Ok(dropped?)
    }
}

/// Whether the file system lacks the operation. On macOS, `ENOTSUP` and `EOPNOTSUPP` differ.
pub(super) fn is_unsupported(error: Errno) -> bool {
    [Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOSYS].contains(&error)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_temporary_directory_is_local_and_apfs_copies_on_write() {
        assert!(FileSystem::of(&std::env::temp_dir()).unwrap().is_local);
        let [apfs, smb] = [&b"apfs"[..], b"smbfs"].map(FileSystem::named);
        assert!(apfs.is_local && !apfs.writes_in_place && !smb.is_local);
    }

    #[test]
    fn a_file_of_any_length_keeps_its_bytes_without_its_cache() {
        for bytes in [&b""[..], b"a", &[7; 100_000]] {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            file.write_all(bytes).unwrap();
            file.as_file().sync_all().unwrap();
            drop_cache(&File::open(&file).unwrap()).unwrap();
            assert_eq!(std::fs::read(&file).unwrap(), bytes);
        }
    }
}
