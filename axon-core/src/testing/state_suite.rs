//! Conformance suite for [`StateStore`]: [`check_state`].
//!
//! Call it in a test with a function that creates an empty store. It panics at the first violation
//! of the contract.

use crate::storage::{Direction, RowChange, StateStore, StateView, Table, break_if};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

type Model = BTreeMap<(Table, Bytes), Bytes>;

/// Checks a state store against the contract.
///
/// `empty` creates an empty store. `reopen` returns the store as it is after a restart; for a store
/// that does not outlive its process, it returns its argument.
///
/// **This cannot detect a missing sync**, because the page cache outlives a closed file. See
/// [testing durability](super#testing-durability).
///
/// # Panics
/// If the store violates the contract; the message names the rule.
pub fn check_state<S: StateStore>(mut empty: impl FnMut() -> S, mut reopen: impl FnMut(S) -> S) {
    a_new_store_is_empty(&empty());
    rows_are_put_replaced_and_removed(&empty());
    tables_do_not_share_keys(&empty());
    ranges_keep_their_bounds(&empty());
    values_are_added_removed_and_scanned_by_id(&empty());
    a_view_never_changes(&empty());
    keys_and_values_may_be_any_bytes(&empty());
    many_commits_agree_with_a_map(&empty());
    a_replacement_replaces_all_rows(&empty());
    a_dropped_replacement_changes_nothing(&empty());

    let store = empty();
    let model = fill(&store, 250);
    assert_eq!(all(&store), model, "before a restart");
    let store = reopen(store);
    assert_eq!(all(&store), model, "a commit outlives a restart");
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(table: Table, key: &str, value: &str) -> RowChange {
    RowChange { table, key: bytes(key), value: Some(bytes(value)) }
}

/// Returns the key that row `number` has in `table`.
fn numbered(table: Table, number: u64) -> Bytes {
    match table {
        Table::Values => Bytes::copy_from_slice(&number.to_be_bytes()),
        _ => bytes(&format!("key-{number:04}")),
    }
}

fn remove(table: Table, key: &str) -> RowChange {
    RowChange { table, key: bytes(key), value: None }
}

fn commit(store: &impl StateStore, changes: &[RowChange]) {
    store.commit(&mut changes.iter().cloned()).expect("a commit of sorted changes succeeds");
}

fn view(store: &impl StateStore) -> Arc<dyn StateView> {
    store.view().expect("a view opens")
}

fn get(view: &dyn StateView, table: Table, key: &[u8]) -> Option<Bytes> {
    view.get(table, key).expect("a read of a healthy store succeeds")
}

fn scan(
    view: &dyn StateView,
    table: Table,
    start: Bound<&[u8]>,
    end: Bound<&[u8]>,
    direction: Direction,
) -> Vec<(Bytes, Bytes)> {
    let rows = view.scan(table, start, end, direction).expect("a scan begins");
    let rows: Vec<_> = rows.map(|row| row.expect("a row of a healthy store is read")).collect();

    for rows_max in [1, usize::MAX] {
        let mut visited = Vec::new();
        let flow = view.visit(table, start, end, direction, &mut |key, value| {
            visited.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            Ok(break_if(visited.len() == rows_max))
        });

        let flow = flow.expect("a healthy store is visited");
        assert_eq!(flow.is_break(), rows.len() >= rows_max, "a visit returns the visitor's break");
        assert_eq!(visited, rows[..rows.len().min(rows_max)], "a visit has the rows of a scan");
    }
    rows
}

fn all_of(view: &dyn StateView) -> Model {
    let mut model = Model::new();
    for table in Table::ALL {
        for (key, value) in
            scan(view, table, Bound::Unbounded, Bound::Unbounded, Direction::Forward)
        {
            assert_eq!(get(view, table, &key), Some(value.clone()), "get agrees with scan");
            assert!(model.insert((table, key), value).is_none(), "a scan returns a key once");
        }
    }
    model
}

fn all(store: &impl StateStore) -> Model {
    all_of(&*view(store))
}

/// Commits `rounds` batches of rows, the same for every store. Returns the expected rows.
fn fill(store: &impl StateStore, rounds: u64) -> Model {
    let mut model = Model::new();
    let mut workload = RandomWorkload { random: 7, last_value_id: 0 };

    for round in 0..rounds {
        let changes = workload.next_batch();
        for RowChange { table, key, value } in &changes {
            match value {
                Some(value) => model.insert((*table, key.clone()), value.clone()),
                None => model.remove(&(*table, key.clone())),
            };
        }

        commit(store, &changes);
        if round % 100 == 0 {
            assert_eq!(all(store), model, "after commit {round}");
        }
    }
    model
}

/// A repeatable sequence of random changes.
struct RandomWorkload {
    /// The state of a linear congruential generator.
    random: u64,
    last_value_id: u64,
}

impl RandomWorkload {
    fn below(&mut self, end: u64) -> u64 {
        let multiplied = self.random.wrapping_mul(6_364_136_223_846_793_005);
        self.random = multiplied.wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % end
    }

    /// Returns up to six changes, sorted, with each key at most once.
    fn next_batch(&mut self) -> Vec<RowChange> {
        let mut batch = BTreeMap::new();
        for _ in 0..=self.below(6) {
            let change = self.next_change();
            batch.insert((change.table, change.key.clone()), change);
        }
        batch.into_values().collect()
    }

    fn next_change(&mut self) -> RowChange {
        let table = Table::ALL[self.below(Table::ALL.len() as u64) as usize];
        let is_removal = self.below(4) == 0;
        let value =
            if is_removal { None } else { Some(bytes(&"v".repeat(self.below(40) as usize))) };

        // A large value is never changed, and a new one has the highest id.
        let number = match table {
            Table::Values if is_removal => self.below(self.last_value_id + 1),
            Table::Values => {
                self.last_value_id += 1;
                self.last_value_id
            }
            _ => self.below(900),
        };
        RowChange { table, key: numbered(table, number), value }
    }
}

fn a_new_store_is_empty(store: &impl StateStore) {
    assert!(all(store).is_empty(), "a new store is empty");
    assert_eq!(get(&*view(store), Table::Kv, b"k"), None);
}

fn rows_are_put_replaced_and_removed(store: &impl StateStore) {
    commit(store, &[put(Table::Kv, "a", "1"), put(Table::Kv, "b", "1")]);
    commit(store, &[put(Table::Kv, "a", "2"), remove(Table::Kv, "b"), remove(Table::Kv, "c")]);
    let expected = Model::from([((Table::Kv, bytes("a")), bytes("2"))]);
    assert_eq!(
        all(store),
        expected,
        "put replaces, None removes, removing an absent key does nothing"
    );

    commit(store, &[]);
    assert_eq!(all(store), expected, "an empty commit changes nothing");
}

fn tables_do_not_share_keys(store: &impl StateStore) {
    let changes: Vec<_> =
        Table::ALL.iter().map(|table| put(*table, "same key", &format!("{table:?}"))).collect();
    commit(store, &changes);
    for table in Table::ALL {
        assert_eq!(get(&*view(store), table, b"same key"), Some(bytes(&format!("{table:?}"))));
    }
}

fn ranges_keep_their_bounds(store: &impl StateStore) {
    let changes: Vec<_> = ["a", "b", "ba", "c", "d"].map(|key| put(Table::Kv, key, key)).into();
    commit(store, &changes);
    let view = view(store);

    let keys = |start, end, direction| {
        let rows = scan(&*view, Table::Kv, start, end, direction);
        let keys: Vec<_> = rows.iter().map(|(key, _)| String::from_utf8_lossy(key)).collect();
        keys.join(" ")
    };
    let b: &[u8] = b"b";
    let c: &[u8] = b"c";

    assert_eq!(keys(Bound::Unbounded, Bound::Unbounded, Direction::Forward), "a b ba c d");
    assert_eq!(keys(Bound::Unbounded, Bound::Unbounded, Direction::Reverse), "d c ba b a");
    assert_eq!(keys(Bound::Included(b), Bound::Included(c), Direction::Forward), "b ba c");
    assert_eq!(keys(Bound::Excluded(b), Bound::Excluded(c), Direction::Forward), "ba");
    assert_eq!(keys(Bound::Excluded(b), Bound::Unbounded, Direction::Reverse), "d c ba");
    assert_eq!(keys(Bound::Unbounded, Bound::Excluded(b), Direction::Forward), "a");
    assert_eq!(
        keys(Bound::Included(c), Bound::Included(b), Direction::Forward),
        "",
        "end before start"
    );
    assert_eq!(
        keys(Bound::Excluded(b), Bound::Excluded(b), Direction::Forward),
        "",
        "nothing between"
    );
    assert_eq!(keys(Bound::Included(b), Bound::Included(b), Direction::Forward), "b");
}

fn values_are_added_removed_and_scanned_by_id(store: &impl StateStore) {
    let table = Table::Values;
    let key = |id| numbered(table, id);
    let added = |id| RowChange { table, key: key(id), value: Some(vec![id as u8; 5_000].into()) };
    let removed = |id| RowChange { table, key: key(id), value: None };

    commit(store, &(10..110).map(added).collect::<Vec<_>>());
    commit(store, &[removed(3), removed(10), removed(60), removed(110), added(111)]);

    let view = view(store);
    assert_eq!(get(&*view, table, &key(61)), added(61).value);
    assert_eq!(get(&*view, table, &key(60)), None);

    let ids = |start: Bound<u64>, end: Bound<u64>, direction| {
        let start = start.map(key);
        let end = end.map(key);
        let rows = scan(
            &*view,
            table,
            start.as_ref().map(AsRef::as_ref),
            end.as_ref().map(AsRef::as_ref),
            direction,
        );
        rows.iter().map(|(key, _)| key[7]).collect::<Vec<_>>()
    };

    assert_eq!(ids(Bound::Unbounded, Bound::Included(12), Direction::Forward), [11, 12]);
    assert_eq!(ids(Bound::Excluded(58), Bound::Excluded(63), Direction::Forward), [59, 61, 62]);
    assert_eq!(ids(Bound::Included(108), Bound::Unbounded, Direction::Reverse), [111, 109, 108]);
    assert_eq!(
        ids(Bound::Included(30), Bound::Included(20), Direction::Forward),
        [0; 0],
        "end before start"
    );
}

fn a_view_never_changes(store: &impl StateStore) {
    commit(store, &[put(Table::Kv, "a", "1")]);
    let before = view(store);

    commit(store, &[put(Table::Kv, "a", "2"), put(Table::Kv, "b", "2")]);
    let mut replacement = store.replace().expect("a replacement begins");
    replacement.put(Table::Kv, b"z", b"3").expect("a row is loaded");
    replacement.finish().expect("a replacement finishes");

    let expected = Model::from([((Table::Kv, bytes("a")), bytes("1"))]);
    assert_eq!(all_of(&*before), expected, "a view keeps showing the state at its creation");
    assert_eq!(all(store), Model::from([((Table::Kv, bytes("z")), bytes("3"))]));
}

fn keys_and_values_may_be_any_bytes(store: &impl StateStore) {
    let long = vec![0xff; 8 << 10];
    let big = vec![0xa5; 3 << 20];
    let mut keys: Vec<Vec<u8>> = (0..=255).map(|byte| vec![byte]).collect();
    keys.extend([vec![0, 0], vec![0, 255], vec![255, 0], long]);
    keys.sort();

    let changes: Vec<_> = keys
        .iter()
        .map(|key| RowChange {
            table: Table::History,
            key: Bytes::copy_from_slice(key),
            value: Some(Bytes::copy_from_slice(if key.len() == 1 { b"" } else { &big })),
        })
        .collect();
    commit(store, &changes);

    let rows =
        scan(&*view(store), Table::History, Bound::Unbounded, Bound::Unbounded, Direction::Forward);
    assert!(rows.iter().map(|(key, _)| key).eq(&keys), "keys are sorted as bytes");
    assert!(rows.iter().zip(&changes).all(|(row, change)| Some(&row.1) == change.value.as_ref()));
}

fn many_commits_agree_with_a_map(store: &impl StateStore) {
    let model = fill(store, 150);
    assert_eq!(all(store), model);

    let view = view(store);
    for table in Table::ALL {
        let mut forward =
            scan(&*view, table, Bound::Unbounded, Bound::Unbounded, Direction::Forward);
        let backward = scan(&*view, table, Bound::Unbounded, Bound::Unbounded, Direction::Reverse);
        forward.reverse();
        assert_eq!(forward, backward, "a reverse scan is a scan, reversed");
    }
}

fn a_replacement_replaces_all_rows(store: &impl StateStore) {
    fill(store, 50);

    let mut replacement = store.replace().expect("a replacement begins");
    let mut model = Model::new();
    for table in Table::ALL {
        for number in 0..1_000 {
            let key = numbered(table, 1_000 + number);
            let value = bytes(&"x".repeat(number as usize % 900));
            replacement.put(table, &key, &value).expect("a row is loaded");
            model.insert((table, key), value);
        }
    }
    replacement.finish().expect("a replacement finishes");
    assert_eq!(all(store), model, "nothing old is left, nothing new is missing");

    commit(store, &[put(Table::Kv, "after", "1")]);
    assert_eq!(get(&*view(store), Table::Kv, b"after"), Some(bytes("1")));
}

fn a_dropped_replacement_changes_nothing(store: &impl StateStore) {
    let model = fill(store, 50);
    let mut replacement = store.replace().expect("a replacement begins");
    replacement.put(Table::Kv, b"never", b"seen").expect("a row is loaded");
    drop(replacement);
    assert_eq!(all(store), model);

    let again = store.replace().expect("another one may begin");
    drop(again);
}
