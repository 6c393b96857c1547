//! Reads at earlier revisions (ranges in both directions, single keys and histories), against a model
//! that stores the whole key space of every revision.

use super::support::{TestReplica, delete, logged, put, settle, simulate};
use axon_core::internals::machine::commands::{Compact, Delete, Put, Sweep, packed};
use axon_core::internals::mvcc::View;
use axon_core::internals::runtime::simulation;
use axon_core::internals::sizes::SHRINK_MAX;
use axon_core::internals::storage::memory::MemState;
use axon_core::serve::{LocalSnapshot, PageOptions};
use axon_core::storage::{
    Direction, Replacement, Result, RowChange, Rows, StateStore, StateView, Table,
};
use axon_core::{KeyRange, KeyValue, LogIndex, Revision};
use axon_testkit::fill;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Keys that are prefixes of each other, with bytes that history keys escape, and their neighbors.
const KEYS: [&[u8]; 14] = [
    b"\0",
    b"\0\0",
    b"\0\x01",
    b"\0\xff",
    b"\x01",
    b"a",
    b"a\0",
    b"a\0\0",
    b"a\0\xff",
    b"a\x01",
    b"ab",
    b"b",
    b"\xff",
    b"\xff\xff",
];

/// The key space after each revision. There is no revision 0.
struct RevisionModel(Vec<BTreeMap<Bytes, KeyValue>>);

impl RevisionModel {
    fn new() -> Self {
        Self(vec![BTreeMap::new(); 2])
    }

    fn revision(&self) -> Revision {
        Revision(self.0.len() as u64 - 1)
    }

    fn now(&self) -> &BTreeMap<Bytes, KeyValue> {
        &self.0[self.0.len() - 1]
    }

    fn put(&mut self, key: &Bytes, value: &Bytes) {
        let (mut next, revision) = (self.now().clone(), self.revision().next());
        let former = next.get(key);
        let pair = fill!(KeyValue {
            mod_revision: revision,
            version: former.map_or(1, |former| former.version + 1),
            ..KeyValue::new(
                key.clone(),
                value.clone(),
                former.map_or(revision, |former| former.create_revision)
            )
        });
        next.insert(key.clone(), pair);
        self.0.push(next);
    }

    fn delete(&mut self, key: &Bytes) {
        let mut next = self.now().clone();
        if next.remove(key).is_some() {
            self.0.push(next);
        }
    }

    fn at(&self, revision: Revision) -> &BTreeMap<Bytes, KeyValue> {
        &self.0[revision.0 as usize]
    }

    fn page(&self, range: &KeyRange, at: Revision, reverse: bool) -> Vec<KeyValue> {
        let within = self.at(at).values().filter(|pair| range.contains(&pair.key)).cloned();
        let mut page: Vec<_> = within.collect();
        if reverse {
            page.reverse();
        }
        page
    }

    /// The versions of `key` in the history of `view`, newest first.
    fn history(&self, key: &[u8], view: &View) -> Vec<(Revision, Option<KeyValue>)> {
        let left = |revision: u64| self.at(Revision(revision)).get(key).cloned();
        let compacted = view.compacted_revision();
        let changed = (compacted.0 + 1..=view.revision().0)
            .rev()
            .filter(|revision| left(*revision) != left(*revision - 1))
            .map(|revision| (Revision(revision), left(revision)));
        let oldest = left(compacted.0).map(|pair| (pair.mod_revision, Some(pair)));
        changed.chain(oldest).collect()
    }
}

#[derive(Debug, Clone)]
enum Step {
    /// Puts the key several times.
    Put(usize, u8),
    Delete(usize),
    /// Freezes the memtable; later changes are in another one.
    Freeze,
    Checkpoint,
    /// Takes a view, to be read at the end.
    Hold,
    /// Compacts up to an existing revision.
    Compact(prop::sample::Index),
    /// Sweeps so many revisions.
    Sweep(u64),
}

fn any_step() -> impl Strategy<Value = Step> {
    let key = prop_oneof![0..KEYS.len(), Just(6_usize)];
    prop_oneof![
        6 => (key.clone(), 1_u8..14).prop_map(|(key, times)| Step::Put(key, times)),
        3 => key.prop_map(Step::Delete),
        1 => Just(Step::Freeze),
        1 => Just(Step::Checkpoint),
        1 => Just(Step::Hold),
        1 => any::<prop::sample::Index>().prop_map(Step::Compact),
        1 => (1_u64..30).prop_map(Step::Sweep),
    ]
}

fn any_bound() -> impl Strategy<Value = Bound<Bytes>> {
    let key = prop_oneof![
        (0..KEYS.len()).prop_map(|key| Bytes::from_static(KEYS[key])),
        vec(prop_oneof![Just(0_u8), Just(b'a'), Just(0xff)], 0..3).prop_map(Bytes::from),
    ];
    prop_oneof![
        2 => key.clone().prop_map(Bound::Included),
        2 => key.prop_map(Bound::Excluded),
        1 => Just(Bound::Unbounded),
    ]
}

type Query = (KeyRange, prop::sample::Index, bool, usize);

fn any_query() -> impl Strategy<Value = Query> {
    (any_bound(), any_bound(), any::<prop::sample::Index>(), any::<bool>(), 1_usize..6)
        .prop_map(|(start, end, at, reverse, limit)| (KeyRange { start, end }, at, reverse, limit))
}

async fn apply_steps(
    replica: &mut TestReplica,
    model: &mut RevisionModel,
    steps: &[Step],
) -> Vec<View> {
    let mut held = Vec::new();
    for (number, step) in steps.iter().enumerate() {
        match step {
            Step::Put(key, times) => {
                let key = Bytes::from_static(KEYS[*key]);
                let values = (0..usize::from(*times)).map(|time| {
                    // Some are too large to be inlined.
                    let repeated = if (number + time) % 11 == 0 { 700 } else { 1 };
                    Bytes::from(format!("{number}.{time}").repeat(repeated))
                });
                let puts: Vec<_> = values
                    .map(|value| {
                        model.put(&key, &value);
                        logged(Put { key: key.clone(), value })
                    })
                    .collect();
                replica.apply(&puts);
            }
            Step::Delete(key) => {
                let key = Bytes::from_static(KEYS[*key]);
                model.delete(&key);
                replica.apply(&[logged(Delete { key })]);
            }
            Step::Freeze => {
                replica.durable.send_replace(LogIndex(0));
                let checkpointer = replica.state.checkpointer();
                tokio::spawn(async move { checkpointer.checkpoint_now().await });
                settle().await;
            }
            Step::Checkpoint => {
                replica.durable.send_replace(LogIndex(u64::MAX));
                replica.checkpoint().await;
            }
            Step::Hold => held.push(replica.reader().view()),
            Step::Compact(upto) => {
                let upto = Revision(upto.index(model.0.len()) as u64);
                replica.apply(&[logged(Compact { upto, is_requested: true })]);
            }
            Step::Sweep(limit) => drop(replica.apply(&[logged(Sweep { limit: *limit })])),
        }
    }
    held.push(replica.reader().view());
    held
}

/// Reads all pages of `range`.
fn read_all(snapshot: &LocalSnapshot, range: &KeyRange, options: PageOptions) -> Vec<KeyValue> {
    let mut items = Vec::new();
    let mut rest = Some(range.clone());
    while let Some(range) = rest {
        let page = snapshot.page(&range, options).unwrap();
        items.extend(page.items);
        rest = page.rest;
    }
    items
}

fn check(view: &View, model: &RevisionModel, (range, at, reverse, limit): &Query) {
    let (oldest, newest) = (view.compacted_revision().0, view.revision().0);
    let at = Revision(oldest + at.index((newest - oldest) as usize + 1) as u64);
    let expected = model.page(range, at, *reverse);

    let snapshot = view.snapshot_at(at);
    let whole = PageOptions { reverse: *reverse, ..PageOptions::default() };
    let all = read_all(&snapshot, range, whole);
    assert_eq!(all, expected, "{range:?} at {at}, reverse: {reverse}");

    let some = snapshot.page(range, PageOptions { items_max: *limit, ..whole }).unwrap();
    assert_eq!(some.items, expected[..expected.len().min(*limit)]);
    let others = some.rest.map(|rest| read_all(&snapshot, &rest, whole));
    assert_eq!(others.unwrap_or_default(), expected[some.items.len()..]);

    // Wider ranges leave counts in the cache for the later queries.
    for range in [range.clone(), KeyRange { end: Bound::Unbounded, ..range.clone() }] {
        let count = snapshot.count(&range).unwrap();
        assert_eq!(count, model.page(&range, at, false).len() as u64, "{range:?} at {at}");
    }

    for key in KEYS {
        assert_eq!(
            view.get_at(key, at).unwrap().as_ref(),
            model.at(at).get(key),
            "{key:?} at {at}"
        );
    }
}

fn check_history(view: &View, model: &RevisionModel, below: prop::sample::Index) {
    let below = Revision(below.index(view.revision().0 as usize + 2) as u64);
    for key in KEYS {
        let with_value = |version| view.key_value(Bytes::copy_from_slice(key), &version).unwrap();
        let read = |below| {
            let versions = view.history(key, below).unwrap().map(Result::unwrap);
            versions.map(|(made, version)| (made, version.map(with_value))).collect::<Vec<_>>()
        };

        let expected = model.history(key, view);
        assert_eq!(read(None), expected, "{key:?}");
        let older: Vec<_> = expected.into_iter().filter(|(made, _)| *made < below).collect();
        assert_eq!(read(Some(below)), older, "{key:?} below {below}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None, cases: axon_testkit::size(48, 96), ..ProptestConfig::default()
    })]

    #[test]
    fn every_revision_above_the_compacted_one_reads_as_it_was(
        steps in vec(any_step(), 1..40),
        queries in vec(any_query(), 12),
        below in any::<prop::sample::Index>(),
        shrink in prop_oneof![1 => Just(0), 3 => Just(SHRINK_MAX)],
    ) {
        simulate(async {
            simulation::set_shrink(shrink);
            let mut replica = TestReplica::open(MemState::new()).unwrap();
            let mut model = RevisionModel::new();
            let views = apply_steps(&mut replica, &mut model, &steps).await;
            assert_eq!(views[views.len() - 1].revision(), model.revision());
            for view in &views {
                for query in &queries {
                    check(view, &model, query);
                }
                check_history(view, &model, below);
            }
        });
    }
}

/// A store that counts how it is scanned.
#[derive(Clone, Default)]
struct Counting {
    store: MemState,
    scanned: Arc<Mutex<ScanCounts>>,
    get_delay: Duration,
}

#[derive(Default)]
struct ScanCounts {
    kv_rows: usize,
    history_rows: usize,
    /// The bytes of the bounds of all scans.
    bound_bytes: usize,
    kv_gets: usize,
}

impl Counting {
    /// Returns the counts since the last call.
    fn take(&self) -> ScanCounts {
        std::mem::take(&mut self.scanned.lock().unwrap())
    }
}

struct CountingView {
    view: Arc<dyn StateView>,
    scanned: Arc<Mutex<ScanCounts>>,
    get_delay: Duration,
}

impl StateStore for Counting {
    fn view(&self) -> Result<Arc<dyn StateView>> {
        Ok(Arc::new(CountingView {
            view: self.store.view()?,
            scanned: self.scanned.clone(),
            get_delay: self.get_delay,
        }))
    }

    fn commit(&self, changes: &mut dyn Iterator<Item = RowChange>) -> Result<()> {
        self.store.commit(changes)
    }

    fn replace(&self) -> Result<Box<dyn Replacement>> {
        self.store.replace()
    }

    fn disk_bytes(&self) -> u64 {
        self.store.disk_bytes()
    }
}

impl StateView for CountingView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        std::thread::sleep(self.get_delay);
        self.scanned.lock().unwrap().kv_gets += usize::from(table == Table::Kv);
        self.view.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'_>> {
        for bound in [start, end] {
            if let Bound::Included(key) | Bound::Excluded(key) = bound {
                self.scanned.lock().unwrap().bound_bytes += key.len();
            }
        }

        let rows = self.view.scan(table, start, end, direction)?;
        Ok(Box::new(rows.inspect(move |_| {
            let mut scanned = self.scanned.lock().unwrap();
            scanned.kv_rows += usize::from(table == Table::Kv);
            scanned.history_rows += usize::from(table == Table::History);
        })))
    }
}

#[test]
fn few_versions_are_read_however_many_a_key_has() {
    simulate(async {
        let store = Counting::default();
        let mut replica = TestReplica::open(store.clone()).unwrap();
        replica.apply(&[put("a", "1")]);
        replica.apply(&(0..3_000).map(|number| put("b", &number.to_string())).collect::<Vec<_>>());
        replica.apply(&[put("c", "1")]);
        replica.checkpoint().await;
        let view = replica.reader().view();
        for (at, reverse) in [(2, false), (1_501, false), (3_002, false), (2, true), (1_501, true)]
        {
            store.take();
            let options = PageOptions { reverse, ..PageOptions::default() };
            let page = read_all(&view.snapshot_at(Revision(at)), &KeyRange::all(), options);
            assert_eq!(page.len(), 1 + usize::from(at > 2), "c is younger");
            let read = store.take().history_rows;
            assert!(read <= 16, "{read} rows for the versions of one key");
            assert_eq!(view.get_at(b"b", Revision(at)).unwrap().is_some(), at > 2);
        }
        store.take();
        assert_eq!(view.page(&KeyRange::all(), 9, 9_999).unwrap().len(), 3);
        assert_eq!(store.take().history_rows, 0, "reads at the newest revision need no history");
    });
}

#[test]
fn a_long_bound_is_not_copied_for_each_key_with_many_versions() {
    const BOUND_BYTES: usize = 1 << 20;

    simulate(async {
        let store = Counting::default();
        let mut replica = TestReplica::open(store.clone()).unwrap();
        for key in 0..20 {
            replica.apply(&vec![put(&format!("k{key}"), "v"); 100]);
        }
        replica.checkpoint().await;

        let view = replica.reader().view();
        let snapshot = view.snapshot_at(Revision(view.revision().0 - 1));
        let bound = |byte| Bound::Included(Bytes::from(vec![byte; BOUND_BYTES]));
        let range = KeyRange { start: bound(b'a'), end: bound(b'z') };

        for reverse in [false, true] {
            store.take();
            let page =
                read_all(&snapshot, &range, PageOptions { reverse, ..PageOptions::default() });
            assert_eq!(page.len(), 20);

            let copies = store.take().bound_bytes / BOUND_BYTES;
            assert!(copies <= 6, "{copies} copies");
        }
    });
}

#[test]
fn a_range_that_was_counted_is_counted_again_from_few_rows() {
    const KEYS: u64 = 6_000;

    simulate(async {
        let store = Counting::default();
        let mut replica = TestReplica::open(store.clone()).unwrap();
        let key = |number: u64| format!("k{number:05}");
        replica.apply(&(0..KEYS).map(|number| put(&key(number), "v")).collect::<Vec<_>>());
        replica.checkpoint().await;

        // Returns the count, and how many rows were read for it.
        let count_from = |view: &View, at: Revision, first: u64| {
            let range =
                KeyRange { start: Bound::Included(key(first).into()), ..KeyRange::prefix("k") };
            store.take();
            let count = view.snapshot_at(at).count(&range).unwrap();
            (count, store.take().kv_rows)
        };
        let view = replica.reader().view();
        let listed = view.revision();

        // Each part of the count also verifies the rows next to it.
        let neighbors = 11;
        assert_eq!(count_from(&view, listed, 0), (KEYS, KEYS as usize + neighbors));

        replica.apply(&[put("k03000+", "new"), put("k04000+", "new"), delete("k05000")]);
        let view = replica.reader().view();

        // The next page of the list, a new list, and another page of the first one.
        let pages = [(listed, KEYS - 500), (view.revision(), KEYS - 499), (listed, KEYS - 500)];
        for (at, expected) in pages {
            let (count, rows) = count_from(&view, at, 500);
            assert_eq!(count, expected);
            assert!(rows <= 1_024, "{rows} rows were read at revision {at}");
        }

        // A page leaves the count for the next one, but only for its own revision.
        let mut counter = view.snapshot_at(listed).counter(&KeyRange::prefix("k")).unwrap();
        while counter.advance().unwrap().is_none() {}
        counter.record_page(500, key(499).as_bytes());

        let rest = KeyRange { start: Bound::Excluded(key(499).into()), ..KeyRange::prefix("k") };
        assert_eq!(view.snapshot_at(view.revision()).count(&rest), Ok(KEYS - 499));
        store.take();
        assert_eq!(view.snapshot_at(listed).count(&rest), Ok(KEYS - 500));
        assert_eq!(store.take().kv_rows, 0);
    });
}

#[tokio::test]
async fn apply_finds_prefetched_keys_in_memory_when_the_disk_is_slow() {
    let store = Counting { get_delay: Duration::from_millis(1), ..Counting::default() };
    let mut replica = TestReplica::open(store.clone()).unwrap();
    let puts: Vec<_> = (0..40).map(|number| put(&number.to_string(), "v")).collect();
    replica.apply(&puts[..20]);
    assert_eq!(store.take().kv_gets, 20);

    assert!(replica.state.reads_wait_for_disk());
    replica.state.prefetch(puts.iter().map(packed::single).collect()).await;
    assert_eq!(store.take().kv_gets, 20, "only the keys that are not in memory");
    replica.apply(&puts);
    assert_eq!(store.take().kv_gets, 0);
}

#[test]
fn most_versions_are_stored_with_the_revision_that_superseded_them() {
    simulate(async {
        let mut replica = TestReplica::open(MemState::new()).unwrap();
        let mut rows_of_history_after = |key: &str, value: &str| {
            replica.apply(&vec![put(key, value); 81]);
            replica.reader().view().totals().rows[1]
        };
        assert_eq!(rows_of_history_after("small", "v"), 10);
        assert_eq!(rows_of_history_after("large", &"v".repeat(3_000)), 10 + 10);
    });
}
