//! Live views with values that cannot be decoded or indexed.

use axon_core::{Error, Live, Store};

on_both_backends! {
    a_view_reports_its_progress_and_its_size,
    a_value_can_have_several_index_keys,
    an_invalid_value_affects_only_its_own_key,
    a_value_that_cannot_be_indexed_is_invalid,
    no_read_takes_an_invalid_value_for_an_absent_one,
    an_error_names_a_prefix_that_is_nested_in_another,
}

pub(super) fn read<T: Clone + Send + Sync + 'static>(
    view: &Live<T>,
    key: &str,
) -> Result<Option<T>, Error> {
    Ok(view.get(key)?.map(|value| T::clone(&value)))
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T, Error>, stored_key: &str) {
    let error = result.unwrap_err();
    assert!(matches!(&error, Error::Value { key, .. } if key == stored_key), "{error:?}");
}

async fn an_invalid_value_affects_only_its_own_key(store: Store) {
    let flags = store.typed::<bool>("flags/");
    flags.put("banner", &false).await.unwrap();
    flags.put("payments", &true).await.unwrap();
    let running = flags.live().await.unwrap();

    store.put("flags/banner", "True").await.unwrap();
    let written = flags.put("payments", &false).await.unwrap();
    running.barrier(written.revision).await.unwrap();
    let started = flags.live().await.unwrap();

    for view in [&running, &started] {
        assert_eq!(view.readiness(), Ok(()));
        assert_eq!(read(view, "payments"), Ok(Some(false)));
        assert_invalid(read(view, "banner"), "flags/banner");
        assert!(view.invalid().keys().eq(["flags/banner"]));
    }

    running.barrier(flags.put("banner", &true).await.unwrap().revision).await.unwrap();
    assert_eq!(read(&running, "banner"), Ok(Some(true)));
    assert!(running.invalid().is_empty());
}

async fn a_value_that_cannot_be_indexed_is_invalid(store: Store) {
    let names = store.typed::<String>("names/");
    names.put("before", &String::new()).await.unwrap();
    let view = names.live().await.unwrap();
    let _by_initial = view.index(|name| name.chars().next().expect("an empty name panics"));

    view.barrier(names.put("after", &String::new()).await.unwrap().revision).await.unwrap();
    assert_invalid(read(&view, "before"), "names/before");
    assert_invalid(read(&view, "after"), "names/after");
    assert!(view.invalid().keys().eq(["names/after", "names/before"]));
}

async fn no_read_takes_an_invalid_value_for_an_absent_one(store: Store) {
    for (key, value) in [("n/a", "1"), ("n/b", "one"), ("n/c", "1")] {
        store.put(key, value).await.unwrap();
    }
    let view = store.typed::<u32>("n/").live().await.unwrap();
    let index = view.index(|number| *number);

    assert_invalid(view.entry("b"), "n/b");
    assert_eq!(view.len(), 3);
    assert!(view.range(..).iter().map(Result::is_ok).eq([true, false, true]));
    assert!(view.entries().values().map(|value| value.is_ok()).eq([true, false, true]));

    // The invalid value may have any index key.
    assert!(index.get(&1).map(|entry| entry.is_ok()).eq([true, true, false]));
    assert_invalid(index.get(&2).next().unwrap(), "n/b");
    assert_invalid(index.entries().range(2..).next().unwrap(), "n/b");

    view.barrier(store.delete("n/b").await.unwrap().revision).await.unwrap();
    assert_eq!(index.range(..).count(), 2);
}

async fn an_error_names_a_prefix_that_is_nested_in_another(store: Store) {
    store.typed::<u32>("a/").put("x", &1).await.unwrap();
    store.typed::<String>("a/b/").put("y", &"text".into()).await.unwrap();

    let outer = store.typed::<u32>("a/");
    let error = outer.range(..).page().await.unwrap_err();
    assert!(error.to_string().contains(r#"the prefix "a/" includes "a/b/""#), "{error}");

    let view = outer.live().await.unwrap();
    assert_eq!(read(&view, "x"), Ok(Some(1)));
    assert_eq!(read(&view, "b/y"), Err(error));
}

async fn a_view_reports_its_progress_and_its_size(store: Store) {
    let names = store.typed::<String>("n/").keys::<u8>();
    let long = "x".repeat(100_000);
    for key in 0..30 {
        names.put(key, &long).await.unwrap();
    }
    let _lock = store.lock("n/lock").await.unwrap();
    let entry_bytes = (names.stored_key(0).len() + long.len() + 2) as u64;

    let reports = std::sync::Mutex::new(Vec::new());
    let report = |status: axon_core::LiveStatus| {
        assert_eq!(status.bytes, status.keys as u64 * entry_bytes);
        reports.lock().unwrap().push(status.keys);
    };
    let view = names.range(..).live_with_progress(report).await.unwrap();
    let reports = reports.into_inner().unwrap();
    assert!(reports.is_sorted() && reports[0] < 30 && reports.ends_with(&[30]), "{reports:?}");

    names.delete(0).await.unwrap();
    let written = names.put(1, &String::new()).await.unwrap();
    view.barrier(written.revision).await.unwrap();
    let status = view.status();
    assert_eq!((status.keys, status.revision), (29, written.revision));
    assert_eq!(status.bytes, 29 * entry_bytes - long.len() as u64);
}

async fn a_value_can_have_several_index_keys(store: Store) {
    let posts = store.typed::<Vec<char>>("posts/").keys::<u8>();
    posts.put(1, &vec!['a', 'b', 'a']).await.unwrap();
    posts.put(2, &vec![]).await.unwrap();
    let by_tag = posts.live().await.unwrap().index_many(Vec::clone);
    let tagged = |tag| by_tag.get(&tag).map(|post| post.unwrap().0).collect::<Vec<_>>();
    assert_eq!(['a', 'b', 'c'].map(tagged), [vec![1], vec![1], vec![]]);

    posts.put(1, &vec!['b', 'c']).await.unwrap();
    let written = posts.put(2, &vec!['c']).await.unwrap();
    by_tag.view().barrier(written.revision).await.unwrap();
    assert_eq!(['a', 'b', 'c'].map(tagged), [vec![], vec![1], vec![1, 2]]);
    assert!(by_tag.entries().keys().eq(&['b', 'c']));
}
