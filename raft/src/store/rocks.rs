//! The options of the databases. Everything in RocksDB that acts by a clock of its own is off.

use std::path::Path;

use millrace_metadata::error::StoreError;
use millrace_metadata::state::keys::Family;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BottommostLevelCompaction, Cache, ColumnFamily,
    ColumnFamilyDescriptor, CompactOptions, DB, DBCompressionType, DBRecoveryMode, Env, LogLevel, Options,
    ReadOptions,
};

use crate::store::footprint::{Footprint, open_files_max, release_preallocated};

/// RocksDB's manifest grows with every flush until it is rewritten, and each snapshot copies it.
const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// Free space that a rewrite of files leaves alone: a write that fails for lack of space ends the member.
const REWRITE_RESERVE: u64 = 128 << 20;
/// Families whose write buffers have a Bloom filter: a new stream looks up several keys in them that do not exist.
const FILTERED: [Family; 3] = [Family::System, Family::StreamNames, Family::Streams];
/// RocksDB's default.
const FAMILY_BUFFER_BYTES: usize = 64 << 20;

fn options(recovery: DBRecoveryMode, footprint: Footprint) -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_wal_recovery_mode(recovery);
    options.set_paranoid_checks(true);
    options.set_db_write_buffer_size(footprint.write_buffer_bytes);
    options.set_max_total_wal_size(footprint.wal_bytes_max);
    options.set_manifest_preallocation_size(MANIFEST_BYTES_MAX.min(footprint.write_buffer_bytes / 8));
    options.set_max_manifest_file_size(MANIFEST_BYTES_MAX);
    options.set_max_open_files(open_files_max());
    // Each shard rounds its share of the limit up.
    options.set_table_cache_num_shard_bits(2);
    options.set_max_background_jobs(2);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_keep_log_file_num(2);
    options.set_log_level(LogLevel::Warn);
    options
}

fn family_options(name: &str, cache: &Cache, footprint: Footprint) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_bloom_filter(10.0, false);
    table.set_format_version(5);
    // Partitions live in the block cache. Whole filters and indexes would take memory in proportion to the streams.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options.set_compression_type(DBCompressionType::Lz4);
    // Each family that is written to takes one block at least, and all of them share the write buffer.
    options.set_arena_block_size((footprint.write_buffer_bytes / 32).min(1 << 20));
    if FILTERED.iter().any(|family| family.name() == name) {
        // The filter's size is given as a part of the family's own limit, which the shared one undercuts.
        let filter_bytes = footprint.write_buffer_bytes / 256;
        options.set_write_buffer_size(FAMILY_BUFFER_BYTES);
        options.set_memtable_prefix_bloom_ratio(filter_bytes as f64 / FAMILY_BUFFER_BYTES as f64);
        options.set_memtable_whole_key_filtering(true);
    }
    set_compaction(&mut options, name);
    options.set_ttl(0);
    options.set_periodic_compaction_seconds(0);
    options
}

/// Keeps the bytes that compaction writes for each row about constant, however many streams there are.
///
/// Scans step over tombstones, so a file with many in a row is compacted at once, through all levels. But stream IDs
/// spread every flush over the whole family. In large families, that must therefore be rare and limited to a few files.
fn set_compaction(options: &mut Options, name: &str) {
    let window = match Family::ALL.into_iter().find(|family| family.name() == name) {
        // Every new stream leaves a tombstone in a queue of `system`. Nothing scans `streams` often.
        Some(Family::System | Family::Streams) => 65_536,
        Some(Family::StreamNames | Family::Segments) => 4096,
        _ => return options.add_compact_on_deletion_collector_factory(4096, 2048, 0.5),
    };
    // Half of all writes are deletions while streams begin and end at the same rate.
    options.add_compact_on_deletion_collector_factory(window, window / 8 * 7, 0.0);
    options.set_target_file_size_base(8 << 20);
    options.set_max_compaction_bytes(64 << 20);
    // About the size of the flushes that are merged into this level at a time.
    options.set_max_bytes_for_level_base(32 << 20);
    options.set_max_bytes_for_level_multiplier(5.0);
}

fn families(names: &[&'static str], footprint: Footprint) -> Vec<ColumnFamilyDescriptor> {
    let cache = Cache::new_lru_cache(footprint.cache_bytes);
    ["default"]
        .iter()
        .chain(names)
        .map(|name| ColumnFamilyDescriptor::new(*name, family_options(name, &cache, footprint)))
        .collect()
}

/// Opens or creates a database with these column families. A family that exists and is not named is an error: a later
/// release wrote it. `recovery` says what becomes of write-ahead logs that are torn or damaged.
pub fn open(path: &Path, names: &[&'static str], recovery: DBRecoveryMode) -> Result<DB, StoreError> {
    open_with(path, names, recovery, Footprint::at(path))
}

/// The same for the state.
pub fn open_state(path: &Path, names: &[&'static str]) -> Result<DB, StoreError> {
    open_with(
        path,
        names,
        DBRecoveryMode::PointInTime,
        Footprint::of_state(path),
    )
}

fn open_with(
    path: &Path,
    names: &[&'static str],
    recovery: DBRecoveryMode,
    footprint: Footprint,
) -> Result<DB, StoreError> {
    release_preallocated(path).map_err(|error| StoreError::io("release preallocated space", error))?;
    DB::open_cf_descriptors(&options(recovery, footprint), path, families(names, footprint))
        .map_err(|error| StoreError::io("open database", error))
        .and_then(check_files)
}

/// RocksDB opens most table files only when it needs them. A missing or truncated one must fail now, not on some read.
fn check_files(db: DB) -> Result<DB, StoreError> {
    let list = || {
        db.live_files()
            .map_err(|error| StoreError::io("list the database's files", error))
    };
    for file in list()? {
        let path = db.path().join(file.name.trim_start_matches('/'));
        let found = match std::fs::metadata(&path) {
            Ok(found) if found.len() == file.size as u64 => continue,
            Ok(found) => format!("it has {} bytes instead of {}", found.len(), file.size),
            Err(error) => error.to_string(),
        };
        // Unless a compaction has replaced it meanwhile.
        if list()?.iter().any(|it| it.name == file.name) {
            return Err(StoreError::io(
                "open database",
                format!("{}: {found}", path.display()),
            ));
        }
    }
    Ok(db)
}

/// Creates a database whose files exist only in this process's memory.
pub fn open_in_memory(names: &[&'static str]) -> Result<DB, StoreError> {
    // The bindings create the directory on the real file system, so it has to exist everywhere. RocksDB's memory
    // environment cannot list "/", but takes this for an ordinary name.
    const PATH: &str = "/.";
    let failed = |error: rocksdb::Error| StoreError::io("open database in memory", error);
    let footprint = Footprint::in_memory();
    let mut options = options(DBRecoveryMode::PointInTime, footprint);
    options.set_env(&Env::mem_env().map_err(failed)?);
    DB::open_cf_descriptors(&options, PATH, families(names, footprint)).map_err(failed)
}

/// Opens a database without writing to it, except for an information log. Families that an earlier release did not
/// write are missing, and reading them fails.
pub fn open_read_only(path: &Path, names: &[&'static str]) -> Result<DB, StoreError> {
    let footprint = Footprint::at(path);
    let mut options = options(DBRecoveryMode::TolerateCorruptedTailRecords, footprint);
    options.create_if_missing(false);
    options.create_missing_column_families(false);
    let there = DB::list_cf(&options, path).map_err(|error| StoreError::io("inspect snapshot", error))?;
    let mut names = names.to_vec();
    names.retain(|name| there.iter().any(|there| there == name));
    DB::open_cf_descriptors_read_only(&options, path, families(&names, footprint), false)
        .map_err(|error| StoreError::io("open snapshot", error))
        .and_then(check_files)
}

pub fn family<'a>(db: &'a DB, name: &'static str) -> Result<&'a ColumnFamily, StoreError> {
    db.cf_handle(name)
        .ok_or_else(|| StoreError::corrupt("database", format_args!("column family {name} is missing")))
}

/// Options of an ordered read up to `end` (exclusive; `None` is unbounded).
pub fn ordered(end: Option<&[u8]>) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_total_order_seek(true);
    if let Some(end) = end {
        options.set_iterate_upper_bound(end);
    }
    options
}

/// The free space on the volume of a directory; unbounded if it is not known.
pub fn free_bytes(dir: &Path) -> u64 {
    let volume = rustix::fs::statvfs(dir).ok().filter(|volume| volume.f_blocks > 0);
    volume.map_or(u64::MAX, |volume| volume.f_bavail.saturating_mul(volume.f_frsize))
}

/// Rewrites the files of a family up to the key `end`, so that they hold nothing that was deleted. `false` if `free_bytes`
/// may be too little for that. Blocks.
pub fn rewrite(db: &DB, name: &'static str, end: Option<&[u8]>, free_bytes: u64) -> Result<bool, StoreError> {
    let failed = |error: rocksdb::Error| StoreError::io("compact database", error);
    let family = family(db, name)?;
    let bytes = db.property_int_value_cf(family, "rocksdb.total-sst-files-size");
    if free_bytes < bytes.map_err(failed)?.unwrap_or(0) + REWRITE_RESERVE {
        return Ok(false);
    }
    db.flush_cf(family).map_err(failed)?;
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    db.compact_range_cf_opt(family, None::<&[u8]>, end, &options);
    Ok(true)
}

#[cfg(test)]
mod tests {
    use rocksdb::{WaitForCompactOptions, WriteBatch};

    use super::*;

    /// A database with one row in each of its files.
    fn scattered(path: &Path, files: u32) {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_max_open_files(20);
        let db = DB::open(&options, path).unwrap();
        let mut paths = Vec::new();
        for key in 0..files {
            paths.push(path.join(format!("{key}.new")));
            let mut writer = rocksdb::SstFileWriter::create(&options);
            writer.open(&paths[key as usize]).unwrap();
            writer.put(key.to_be_bytes(), "row").unwrap();
            writer.finish().unwrap();
        }
        let mut ingest = rocksdb::IngestExternalFileOptions::default();
        ingest.set_move_files(true);
        db.ingest_external_file_opts(&ingest, paths).unwrap();
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_database_keeps_a_bounded_number_of_files_open() {
        let (dir, most) = (tempfile::tempdir().unwrap(), open_files_max() as u32);
        scattered(dir.path(), most + 50);
        let db = open_read_only(dir.path(), &[]).unwrap();
        for key in 0..most + 50 {
            assert!(db.get(key.to_be_bytes()).unwrap().is_some());
        }
        let descriptors = std::fs::read_dir("/proc/self/fd").unwrap();
        let files = descriptors.filter_map(|it| std::fs::read_link(it.ok()?.path()).ok());
        let open = files.filter(|path| path.starts_with(dir.path())).count() as u32;
        assert!((1..=most).contains(&open), "{open} of at most {most}");
    }

    #[test]
    fn any_missing_or_truncated_table_file_fails_the_opening() {
        let dir = tempfile::tempdir().unwrap();
        scattered(dir.path(), 24);
        let names = open_read_only(dir.path(), &[]).unwrap().live_files().unwrap();
        assert_eq!(names.len(), 24);
        for name in names.iter().map(|file| file.name.trim_start_matches('/')) {
            let path = dir.path().join(name);
            let whole = std::fs::read(&path).unwrap();
            std::fs::write(&path, &whole[1..]).unwrap();
            assert!(open_read_only(dir.path(), &[]).is_err(), "{name}");
            std::fs::remove_file(&path).unwrap();
            assert!(
                open(dir.path(), &[], DBRecoveryMode::PointInTime).is_err(),
                "{name}"
            );
            std::fs::write(&path, whole).unwrap();
        }
    }

    #[test]
    fn only_long_runs_of_tombstones_make_a_large_family_rewrite_its_files() {
        for (kind, tombstones, has_rows_between, is_rewritten) in [
            (Family::System, 20_000, false, false),
            (Family::System, 70_000, false, true),
            (Family::StreamNames, 5000, true, false),
            (Family::StreamNames, 5000, false, true),
            (Family::DeletingStreams, 5000, true, true),
        ] {
            let db = open_in_memory(&[kind.name()]).unwrap();
            let family = family(&db, kind.name()).unwrap();
            db.put_cf(family, 1u32.to_be_bytes(), "old").unwrap();
            db.compact_range_cf(family, None::<&[u8]>, None::<&[u8]>);
            let old = db.live_files().unwrap().remove(0).name;
            let mut batch = WriteBatch::default();
            for key in (0u32..).step_by(2).take(tombstones) {
                batch.delete_cf(family, key.to_be_bytes());
                if has_rows_between {
                    batch.put_cf(family, (key + 1).to_be_bytes(), "new");
                }
            }
            db.write(batch).unwrap();
            db.flush_cf(family).unwrap();
            db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
            let is_gone = db.live_files().unwrap().iter().all(|file| file.name != old);
            assert_eq!(is_gone, is_rewritten, "{kind:?}, {tombstones} tombstones");
        }
    }
}
