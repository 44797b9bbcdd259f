//! The memory allocator of the program: jemalloc.
//!
//! Most memory is bodies of chunks and pages of caches. It comes and goes by the hundred megabytes, on any thread, and
//! the heaps of the C library keep a tenth of it. RocksDB is not written in Rust and stays with those.

use tikv_jemallocator::Jemalloc;

#[global_allocator]
static GLOBAL: Jemalloc = Jemalloc;

/// The options of the allocator. `_RJEM_MALLOC_CONF` in the environment overrides them.
///
/// - `narenas`: four heaps, because each keeps memory that nothing uses. A heap per processor would be too many in a small
///   container on a large machine, and under a cpuset the library refuses that with a warning.
/// - `background_thread`, `dirty_decay_ms`: freed memory returns to the system after a second, by threads of its own.
/// - `thp`: huge pages, where the system gives them on request. A cache that fills is then half as much work for the
///   kernel.
/// - `cache_oblivious` off: no random offset, which would take one page more for each page of a cache.
/// - `oversize_threshold`: blocks of 64 KiB and more come from one arena for all threads. A page is filled by one
///   thread and freed by another, and a third with an arena of its own would take new memory instead.
#[allow(
    unsafe_code,
    reason = "the library reads its options from a symbol of this name"
)]
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &[u8; 111] =
    b"narenas:4,background_thread:true,dirty_decay_ms:1000,thp:always,cache_oblivious:false,oversize_threshold:65536\0";

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::OPTIONS;

    #[cfg(target_os = "linux")]
    #[test]
    fn nothing_is_printed_under_a_cpuset() {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let allowed = status.split("Cpus_allowed_list:").nth(1).unwrap().trim_start();
        let first = allowed.split(|it: char| !it.is_ascii_digit()).next().unwrap();
        let told = Command::new("taskset")
            .args(["-c", first])
            .arg(std::env::current_exe().unwrap())
            .arg("--list")
            .output()
            .unwrap();
        assert!(told.status.success());
        assert_eq!(String::from_utf8_lossy(&told.stderr), "");
    }

    /// The library ignores options that it does not know, and a symbol that it does not look for.
    #[test]
    fn every_option_is_in_force() {
        let program = std::env::current_exe().unwrap();
        let told = Command::new(program)
            .arg("--list")
            .env("_RJEM_MALLOC_CONF", "stats_print:true")
            .output()
            .unwrap();
        let told = String::from_utf8(told.stderr).unwrap().replace('"', "");
        let options = str::from_utf8(OPTIONS).unwrap().trim_end_matches('\0');
        for option in options.split(',') {
            let line = format!("opt.{}", option.replace(':', ": "));
            assert!(told.contains(&line), "{line} is not in\n{told}");
        }
    }
}
