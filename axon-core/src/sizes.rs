//! The sizes of what a command becomes: an entry, a frame, rows, a reply, and chunks of a snapshot.
//!
//! All of them are derived here from the size of the largest command, and their relations are
//! checked at compile time. So whatever can be written can be replicated, read and restored.
//!
//! A simulation may shrink them, so that small requests meet the limits. They decide outcomes and
//! rows, so they are not settings: all replicas of a cluster must have the same ones.

use crate::runtime::simulation;
use crate::types::{Limits, SessionId};

/// The most that one write may cost.
///
/// A write costs the bytes of the rows that it reads and writes, 128 more for each row, 512 for
/// each range or validated key, and four times the bytes that it returns. Beyond its first 256
/// bytes, a key counts four times, too. A write that would cost more fails with
/// [`Rejection::TooCostly`](crate::Rejection::TooCostly), and changes nothing.
///
/// This allows a transaction to store 16 MiB, to return 16 MiB, or to delete 40,000 to 100,000
/// short keys, however large their values are.
pub const COST_MAX: u64 = Sizes::DEFAULT.cost_max;

/// The most bytes of keys and values that one write can return.
pub const RETURNED_BYTES_MAX: usize = Limits::COMMAND_BYTES_MAX;

/// The longest frame between replicas in bytes: the largest command, with space for its envelope.
pub const FRAME_BYTES_MAX: usize = Sizes::DEFAULT.frame_bytes_max;

/// The largest row with its key. A command pays for each row that it writes.
pub(crate) const ROW_BYTES_MAX: usize = COST_MAX as usize;

/// The highest limit for keys that can be set.
pub(crate) const KEY_BYTES_MAX: usize = Limits::COMMAND_BYTES_MAX / 16;

/// How often a simulation may halve the sizes.
pub const SHRINK_MAX: u32 = 10;

/// The sizes, in bytes or as a cost.
#[derive(Debug, Clone, Copy)]
pub struct Sizes {
    /// The largest encoded command.
    pub command_bytes_max: usize,
    /// A log entry, unless its only command is larger.
    pub entry_bytes: usize,
    /// The commands or entries that are sent or read together, unless a single one is larger.
    pub batch_bytes: usize,
    /// The longest frame between replicas.
    pub frame_bytes_max: usize,
    /// The key-values in the outcomes of one entry. The caller reads any further ones itself.
    pub answer_bytes: usize,
    /// The key-values in the reply to a forwarded batch.
    pub reply_bytes: usize,
    /// The content of a chunk of a snapshot. A larger row spans several chunks.
    pub chunk_bytes: usize,
    /// The largest value that is stored in the row of its key.
    pub inline_value_bytes_max: usize,
    /// A store with more keys than this has a quarter of that limit.
    pub small_store_keys_max: u64,
    /// The size at which a value file of a small state is full.
    pub value_file_bytes: u64,
    /// The values that one commit moves out of a file with garbage.
    pub move_bytes: u64,
    /// The rows of a block whose number of keys is cached.
    pub count_block_rows: usize,
    /// The most that a command may cost.
    pub cost_max: u64,
    /// The most that the commands of an entry may cost together, unless it has only one.
    pub entry_cost: u64,
    /// The cost of reads after which a batch of a long removal ends.
    pub batch_cost: u64,
    /// The first cost limit for each operation or compare of a command, and for the command itself.
    pub part_cost_limit: u64,
    /// The highest cost limit of a small command.
    pub small_cost_limit_max: u64,
    /// The highest cost limit of a medium command. One with more is costly.
    pub medium_cost_limit_max: u64,
    /// The sum of the cost limits in flight, for small commands and again for medium ones.
    pub class_capacity: u64,
    /// The rows that are cached for scans which meet deleted rows.
    pub scan_cache_bytes: u64,
}

impl Sizes {
    /// The sizes outside of a simulation.
    pub const DEFAULT: Self = Self::halved(0);

    /// Returns the sizes that apply on this thread.
    pub fn current() -> Self {
        Self::halved(simulation::shrink())
    }

    const fn halved(times: u32) -> Self {
        let command = Limits::COMMAND_BYTES_MAX >> times;
        let cost_max = 4 * command as u64;

        Self {
            command_bytes_max: command,
            entry_bytes: command / 64,
            batch_bytes: command / 16,
            frame_bytes_max: command + command / 16,
            answer_bytes: command / 4,
            reply_bytes: command / 2,
            // These four shrink more slowly, or every row would exceed them.
            chunk_bytes: (64 << 10) >> (times / 2),
            inline_value_bytes_max: 512 >> (times / 2),
            part_cost_limit: (8 << 10) >> (times / 2),
            count_block_rows: 512 >> (times * 4 / 5),
            // This one shrinks faster, because a simulation has few keys.
            small_store_keys_max: (512 << 10) >> (times * 3 / 2),
            value_file_bytes: 2 * command as u64,
            move_bytes: command as u64,
            cost_max,
            entry_cost: cost_max / 8,
            batch_cost: cost_max / 16,
            small_cost_limit_max: cost_max / 512,
            medium_cost_limit_max: cost_max / 4,
            class_capacity: cost_max / 2,
            scan_cache_bytes: cost_max / 4,
        }
    }

    const fn assert_relations(self) {
        const ENVELOPE_BYTES: usize = 512;

        assert!(self.entry_bytes <= self.batch_bytes);
        assert!(self.command_bytes_max + ENVELOPE_BYTES <= self.frame_bytes_max);

        // Each command of a batch has a length and a trace id, and each entry has a header.
        assert!(4 * self.batch_bytes + ENVELOPE_BYTES <= self.frame_bytes_max);

        // Without key-values, an outcome is at most 8 times as large as its command.
        assert!(self.answer_bytes <= self.reply_bytes);
        assert!(self.reply_bytes + 8 * self.batch_bytes <= self.frame_bytes_max);

        // Compression may enlarge a chunk.
        assert!(2 * self.chunk_bytes <= self.frame_bytes_max);

        // Small commands share an entry, and no medium one is too large for its class.
        assert!(16 * self.part_cost_limit <= self.entry_cost);
        assert!(self.entry_cost <= self.medium_cost_limit_max);
        assert!(self.medium_cost_limit_max <= self.class_capacity);

        // Removing a key writes at most 7 times what it reads, and a batch ends one key late.
        let key_bytes_max = self.command_bytes_max as u64 / 16;
        assert!(8 * (self.batch_cost + 2 * key_bytes_max) <= self.cost_max);
    }
}

const _: () = {
    // The commands in flight never fill the window of the replica's session.
    let Sizes { class_capacity, part_cost_limit, small_cost_limit_max, cost_max, .. } =
        Sizes::DEFAULT;

    // The lowest cost limit covers one operation and the command itself.
    let small_commands = class_capacity / (2 * part_cost_limit);

    // Every other command has more than the highest small cost limit.
    let other_commands = (class_capacity + cost_max) / small_cost_limit_max;
    assert!(small_commands + other_commands < SessionId::WINDOW);

    let mut times = 0;
    while times <= SHRINK_MAX {
        Sizes::halved(times).assert_relations();
        times += 1;
    }
};
