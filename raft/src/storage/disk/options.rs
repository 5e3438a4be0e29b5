//! RocksDB's options for the database and for each column family.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, Options, SliceTransform,
};

use crate::storage::columns::{self, Column};

/// Columns that have no point lookups on the write path.
const SELDOM_READ: [Column; 2] = [Column::Revisions, Column::Dedup];

/// Columns that grow with every write.
pub(super) const GROWING: [Column; 3] = [Column::History, Column::Revisions, Column::Dedup];

/// Number of level 0 files that trigger a compaction of these columns. It is above the default of
/// four, because each compaction rewrites all data it covers. It is bounded by the open file limit,
/// and because a lookup that misses the memtable checks every file's filter.
const L0_COMPACTION_TRIGGER: i32 = 24;

/// Returns the database-wide options. They ensure no silent data loss, no writes on an idle node,
/// and low memory use.
pub(super) fn database_options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // The default mode treats any corruption as the end of the WAL and silently drops the rest.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_recycle_log_file_num(0);
    // Writing pages back before the sync that orders them would break the prefix guarantee.
    options.set_wal_bytes_per_sync(0);
    options.set_paranoid_checks(true);
    options.set_use_fsync(false);
    // The state bypasses the WAL, so its columns must be flushed atomically.
    options.set_atomic_flush(true);
    options.set_manual_wal_flush(false);
    options.set_max_total_wal_size(64 << 20);
    options.set_max_manifest_file_size(16 << 20);
    options.set_db_write_buffer_size(48 << 20);
    options.set_max_open_files(128);
    options.set_max_background_jobs(2);
    options.set_bytes_per_sync(1 << 20);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_skip_stats_update_on_db_open(true);
    options.set_keep_log_file_num(3);
    options.set_max_log_file_size(4 << 20);
    options
}

pub(super) fn family_options(name: &str, cache: &Cache) -> Options {
    // State column names may have a generation suffix.
    let column = name.split('@').next();
    let is_one_of = |columns: &[Column]| columns.iter().any(|one| column == Some(one.name()));
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // The cache rejects blocks larger than a sixteenth of its size, so a large file's unpartitioned
    // index would be reread for every row.
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    if is_one_of(&SELDOM_READ) {
        // Each block is compressed and indexed separately. Larger blocks make compaction cheaper
        // and point lookups more expensive.
        blocks.set_block_size(16 << 10);
    }
    let mut options = Options::default();
    // `kv_rev` is only range-scanned, so a filter would waste 30 KB of cache for each new file.
    if !is_one_of(&[Column::Revisions]) {
        blocks.set_bloom_filter(10.0, false);
        blocks.set_partition_filters(true);
        blocks.set_optimize_filters_for_memory(true);
        blocks.set_whole_key_filtering(!is_one_of(&[Column::History]));
    }
    options.set_block_based_table_factory(&blocks);
    options.set_compression_type(DBCompressionType::Lz4);
    if is_one_of(&[Column::History]) {
        // A lookup of a key's newest version knows the key but not the revision.
        options.set_prefix_extractor(SliceTransform::create("key", columns::version_prefix, None));
        // Keys that are read are rarely in the memtable. An 80 KiB filter avoids searching it.
        options.set_memtable_prefix_bloom_ratio(0.005);
    }
    if is_one_of(&GROWING) {
        options.set_level_zero_file_num_compaction_trigger(L0_COMPACTION_TRIGGER);
        // Use the same margins as the defaults before a compaction backlog stalls writes.
        options.set_level_zero_slowdown_writes_trigger(L0_COMPACTION_TRIGGER + 16);
        options.set_level_zero_stop_writes_trigger(L0_COMPACTION_TRIGGER + 32);
    }
    if is_one_of(&SELDOM_READ) {
        // Lookups in these columns always hit, so omit the last level's filter, which costs 10 bits
        // per row in every compaction.
        options.set_optimize_filters_for_hits(true);
    }
    // A full memtable flushes all columns, so make it large enough not to fill between log purges.
    options.set_write_buffer_size(16 << 20);
    options.set_max_write_buffer_number(2);
    // Disable time-based compaction, so that an idle node writes nothing.
    options.set_periodic_compaction_seconds(0);
    options.set_ttl(0);
    options
}
