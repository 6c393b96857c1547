//! Several commands in one log entry, so that Raft does its work once for all of them.
//!
//! An entry has each encoded command after its length (`u32`, little endian). The commands of an
//! entry are applied in order, and each has its own session, revision and outcome.
//!
//! A checkpoint is the state after a whole entry, so apply cannot wait for one in the middle of an
//! entry. Instead, the sum of the cost limits in an entry is bounded, and with it the memory that
//! it takes to apply the entry.

use super::LoggedCommand;
use crate::runtime::codec;
use crate::sizes::Sizes;
use bytes::{BufMut, Bytes};

const LENGTH_BYTES: usize = 4;

/// Packs encoded commands into as few entries as possible, in order.
pub fn pack(mut commands: &[Bytes]) -> Vec<Bytes> {
    let mut entries = Vec::with_capacity(1);
    while !commands.is_empty() {
        let (packed, rest) = commands.split_at(count_for_entry(commands));
        commands = rest;

        let bytes = packed.iter().map(|command| LENGTH_BYTES + command.len()).sum();
        let mut entry = Vec::with_capacity(bytes);
        for command in packed {
            entry.put_u32_le(command.len() as u32);
            entry.extend_from_slice(command);
        }
        entries.push(entry.into());
    }
    entries
}

/// Returns how many of the first `commands` fit into one entry: at least one.
fn count_for_entry(commands: &[Bytes]) -> usize {
    let sizes = Sizes::current();
    let mut bytes = 0;
    let mut cost = 0;

    for (position, command) in commands.iter().enumerate() {
        bytes += LENGTH_BYTES + command.len();
        cost += cost_limit(command);

        let fits = bytes <= sizes.entry_bytes && cost <= sizes.entry_cost;
        if position > 0 && !fits {
            return position;
        }
    }
    commands.len()
}

/// Returns the most that an encoded command may cost, and at least its size.
pub fn cost_limit(command: &[u8]) -> u64 {
    let declared: u64 = codec::decode_first(command).unwrap_or_default();
    declared.min(Sizes::current().cost_max).max(command.len() as u64)
}

/// Returns the entry that has only `command`.
pub fn single(command: &LoggedCommand) -> Bytes {
    pack(&[codec::encode(command)]).swap_remove(0)
}

/// Returns the encoded commands of an entry: at least one. A truncated command is returned as an
/// empty one, which cannot be decoded.
pub fn unpack(entry: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(entry);
    std::iter::from_fn(move || {
        let (command, after) = split_first_command(rest?).unwrap_or_default();
        rest = if after.is_empty() { None } else { Some(after) };
        Some(command)
    })
}

/// Returns the first command of `entry` and the bytes after it; `None` if it is truncated.
fn split_first_command(entry: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = entry.split_first_chunk::<LENGTH_BYTES>()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

/// Returns the number of commands in a log entry.
pub fn count(entry: &[u8]) -> usize {
    unpack(entry).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::commands::{OpenSession, Sweep};
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn counts(commands: &[Bytes]) -> Vec<usize> {
        pack(commands).iter().map(|entry| unpack(entry).count()).collect()
    }

    #[test]
    fn an_entry_is_bounded_and_opens_at_most_one_session() {
        let small = || Bytes::from("x");

        // A session's id is the index of its entry. The highest cost limit gives the command an
        // entry of its own.
        let open = || codec::encode(&LoggedCommand::repeatable(OpenSession));
        assert_eq!(counts(&[small(), open(), open(), small(), small()]), [1, 1, 1, 2]);

        let large = Bytes::from(vec![0; Sizes::DEFAULT.entry_bytes]);
        assert_eq!(counts(&[small(), large, small(), small()]), [1, 1, 2]);

        let cost_limit = Sizes::DEFAULT.entry_cost / 3;
        let costly = LoggedCommand { cost_limit, ..LoggedCommand::repeatable(Sweep { limit: 1 }) };
        assert_eq!(counts(&vec![codec::encode(&costly); 7]), [3, 3, 1]);
    }

    #[test]
    fn the_layout_never_changes() {
        assert_eq!(pack(&["a".into(), "bc".into()]), [&b"\x01\0\0\0a\x02\0\0\0bc"[..]]);
    }

    proptest! {
        #[test]
        fn any_commands_are_unpacked_as_they_were(commands in vec(vec(any::<u8>(), 0..20), 0..9)) {
            let commands: Vec<Bytes> = commands.into_iter().map(Bytes::from).collect();
            prop_assert!(pack(&commands).iter().flat_map(|entry| unpack(entry)).eq(&commands));
        }

        #[test]
        fn any_entry_has_a_command(bytes in vec(0_u8..3, 0..30)) {
            prop_assert!(unpack(&bytes).count() > 0);
        }
    }
}
