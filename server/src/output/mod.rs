//! Standard output and standard error. Either may be blocked, full or closed, and neither may hang or crash the program.
//!
//! | Text | Function | If it cannot be written |
//! |---|---|---|
//! | A command's result | [`print()`] | Waits for the reader. An error, unless the reader has left |
//! | A result that is shown only once | [`print_secret`] | Waits for the reader. Always an error |
//! | The output of other programs | [`write_lines`] | Waits for the reader. Always an error |
//! | Logs, progress, errors | [`Log`], [`note`] | Queued, then dropped |
//! | What a node says on standard output | [`announce`] | Queued, then dropped |

mod blocking;
mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, ErrorKind, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use anyhow::Context;
use millrace_api::printable;
use millrace_server_base::metrics::Counter;
use rustix::fs::fstat;

pub use self::blocking::Blocking;
use self::queue::Queue;

/// How long [`flush`] waits for each of the two streams.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

static STDOUT: OnceLock<Queue> = OnceLock::new();
static STDERR: OnceLock<Queue> = OnceLock::new();
static LOG_ON_STDOUT: AtomicBool = AtomicBool::new(false);
static LOG_LINES_DROPPED: LazyLock<Counter> = LazyLock::new(Counter::default);

/// Writes a command's result. A reader that has left, such as `head`, has read enough.
pub fn print(text: &str) -> anyhow::Result<()> {
    written(write_result(escaped(text).as_bytes()))
}

/// Writes a result that cannot be shown again, so that a reader that has left is an error too.
pub fn print_secret(text: &str) -> anyhow::Result<()> {
    write_result(escaped(text).as_bytes()).context("failed to write to standard output")
}

/// Escapes the control and direction characters that JSON allows in strings, so that no command's `--json` has to. The
/// value stays the same. Those below the space are the command's own layout.
fn escaped(text: &str) -> String {
    let is_layout = |c: char| c < ' ';
    let parts = text.split_inclusive(is_layout).map(|part| {
        let content = part.trim_end_matches(is_layout);
        printable::json(content) + &part[content.len()..]
    });
    parts.collect()
}

/// What the outcome of writing a result to standard output means for the command.
pub fn written(outcome: io::Result<()>) -> anyhow::Result<()> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        done => done.context("failed to write to standard output"),
    }
}

/// Writes a part of a long result. `BrokenPipe` tells the command to stop.
pub fn write_result(bytes: &[u8]) -> io::Result<()> {
    // On a terminal, the progress line is cleared first.
    flush();
    Blocking(io::stdout()).write_all(bytes)
}

/// Writes to standard output. If standard error is the same pipe or file, none of its lines lands among these.
pub fn write_lines(bytes: &[u8]) -> io::Result<()> {
    static IS_SAME_FILE: LazyLock<bool> =
        LazyLock::new(|| match (fstat(io::stdout()), fstat(io::stderr())) {
            (Ok(out), Ok(err)) => (out.st_dev, out.st_ino) == (err.st_dev, err.st_ino),
            _ => false,
        });
    let write = || Blocking(io::stdout()).write_all(bytes);
    if *IS_SAME_FILE {
        stderr().between_lines(write)
    } else {
        write()
    }
}

/// Writes to standard error. Never waits.
pub fn note(text: &str) {
    stderr().push(text.as_bytes());
}

/// Lets so many more bytes wait for standard error before any are dropped.
pub fn allow_extra_note_bytes(bytes: usize) {
    stderr().allow_extra(bytes);
}

/// How much is queued for standard error.
pub fn unwritten_note_bytes() -> usize {
    stderr().unwritten_bytes()
}

/// Writes a line to standard output. Never waits.
pub fn announce(line: &str) {
    stdout().push(format!("{line}\n").as_bytes());
}

/// Sends [`Log`] to standard output instead of standard error. Call it before anything is logged or announced.
pub fn log_to_stdout() {
    LOG_ON_STDOUT.store(true, Ordering::Relaxed);
}

fn stdout() -> &'static Queue {
    STDOUT.get_or_init(|| {
        let counter = if LOG_ON_STDOUT.load(Ordering::Relaxed) {
            log_lines_dropped()
        } else {
            Counter::default()
        };
        Queue::start(Blocking(io::stdout()), counter, |dropped| {
            tracing::warn!(dropped, "standard output is writable again; lines were dropped");
        })
    })
}

fn stderr() -> &'static Queue {
    STDERR.get_or_init(|| {
        Queue::start(Blocking(io::stderr()), log_lines_dropped(), |dropped| {
            tracing::warn!(
                dropped,
                "standard error is writable again; log lines were dropped"
            );
        })
    })
}

pub fn log_lines_dropped() -> Counter {
    LOG_LINES_DROPPED.clone()
}

/// Waits briefly until what is queued has been written. Call it before the process exits.
pub fn flush() {
    for queue in [&STDOUT, &STDERR].into_iter().filter_map(OnceLock::get) {
        queue.flush(FLUSH_TIMEOUT);
    }
}

/// Flushes the output, and ends the process while its other threads run.
pub fn exit_at_once(status: i32) -> ! {
    flush();
    // SAFETY: `_exit` has no preconditions. Unlike `exit`, it destroys none of RocksDB's statics, which are still in use.
    #[allow(unsafe_code, reason = "the standard library has no `_exit`")]
    unsafe {
        libc::_exit(status)
    }
}

/// Sends the messages of panics through the queue. The default hook would block the panicking thread.
pub fn report_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("<unnamed>");
        note(&format!("thread '{name}' {panic}\n"));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            note(&backtrace.to_string());
        }
        flush();
    }));
}

/// The writer for logs. Each write is queued or dropped as a whole.
pub struct Log;

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if LOG_ON_STDOUT.load(Ordering::Relaxed) {
            stdout().push(line);
        } else {
            stderr().push(line);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
