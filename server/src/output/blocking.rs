//! Reads and writes that wait, even if the parent process has made the pipe or terminal non-blocking.
//!
//! That flag is shared with other processes, so it is left as it is.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use rustix::io::Errno;

/// Also bypasses the buffer and the lock of the standard library, which hides some errors.
pub struct Blocking<F>(pub F);

impl<F: AsFd> Read for Blocking<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        when_ready(self.0.as_fd(), libc::POLLIN, || {
            rustix::io::read(&self.0, &mut *buffer)
        })
    }
}

impl<F: AsFd> Write for Blocking<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        when_ready(self.0.as_fd(), libc::POLLOUT, || {
            rustix::io::write(&self.0, bytes)
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn when_ready(
    fd: BorrowedFd<'_>,
    events: libc::c_short,
    mut attempt: impl FnMut() -> Result<usize, Errno>,
) -> io::Result<usize> {
    let mut wanted = libc::pollfd {
        fd: fd.as_raw_fd(),
        events,
        revents: 0,
    };
    loop {
        match attempt() {
            Err(Errno::AGAIN | Errno::INTR) => {}
            done => return Ok(done?),
        }
        // SAFETY: the pointer is to one valid `pollfd`. The next attempt reports any error of the descriptor.
        #[allow(unsafe_code, reason = "the standard library has no `poll`")]
        unsafe {
            libc::poll(&raw mut wanted, 1, -1);
        }
    }
}
