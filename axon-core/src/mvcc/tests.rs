//! A panic in the state is a fault with its message.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use crate::machine::clock::Stamp;
use crate::machine::commands::{Delete, LoggedCommand, packed};
use crate::storage::memory::MemState;
use crate::storage::{Direction, Replacement, RowChange, Rows, StateView, Table};
use std::ops::Bound;

/// An empty store that panics when it commits, or reads a key.
struct Broken;

impl StateStore for Broken {
    fn view(&self) -> Result<Arc<dyn StateView>> {
        Ok(Arc::new(Self))
    }

    fn commit(&self, _: &mut dyn Iterator<Item = RowChange>) -> Result<()> {
        panic!("broken commit")
    }

    fn replace(&self) -> Result<Box<dyn Replacement>> {
        MemState::new().replace()
    }

    fn disk_bytes(&self) -> u64 {
        0
    }
}

impl StateView for Broken {
    fn get(&self, table: Table, _: &[u8]) -> Result<Option<Bytes>> {
        assert!(table != Table::Kv, "broken read");
        Ok(None)
    }

    fn scan(&self, _: Table, _: Bound<&[u8]>, _: Bound<&[u8]>, _: Direction) -> Result<Rows<'_>> {
        Ok(Box::new(std::iter::empty()))
    }
}

/// Opens a state on a broken store, and applies one entry.
fn apply(command: Option<Bytes>) -> (State, Result<Vec<Outcome>>) {
    let index = LogIndex(1);
    let durable = Sender::new(index).subscribe();
    let mut state = State::open(Arc::new(Broken), durable, Config::default()).unwrap();

    let position = Position { index, log_id: "1".into(), membership: Bytes::new() };
    let applied = state.apply(&[StateEntry { index, stamp: Stamp::default(), command }], position);
    (state, applied)
}

#[tokio::test]
async fn a_panic_in_apply_is_a_fault() {
    let delete = LoggedCommand::repeatable(Delete { key: "k".into() });
    let (state, applied) = apply(Some(packed::single(&delete)));
    let error = applied.unwrap_err();
    assert!(error.to_string().contains("panicked: broken read"), "{error}");
    assert_eq!(*state.reader().faults().borrow(), Some(error));
}

#[tokio::test]
async fn a_panic_in_a_checkpoint_is_a_fault() {
    let (state, applied) = apply(None);
    applied.unwrap();
    let error = state.checkpointer().checkpoint_now().await.unwrap_err();
    assert!(error.to_string().contains("panicked: broken commit"), "{error}");
    state.checkpointer().close().await;
}
