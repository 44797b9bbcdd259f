//! Makes RocksDB's syncs durable on macOS.
//!
//! There, `fsync` leaves data in the drive's cache. RocksDB uses `F_FULLFSYNC` only if it is compiled with
//! `HAVE_FULLFSYNC`, which its crate does not define, and which `cargo install` cannot be told by a package. RocksDB is
//! linked statically, so a function in the program takes the place of the C library's.

#![allow(unsafe_code, reason = "it replaces a function of the C library")]

use libc::c_int;

#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    // SAFETY: this command takes no argument and touches no memory.
    unsafe { libc::fcntl(fd, libc::F_FULLFSYNC) }
}
