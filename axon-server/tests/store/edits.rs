//! Typed writes over values that another build of the service has stored.

use axon_core::{Error, Expect, Store, Swap};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

on_both_backends! {
    a_retired_field_is_not_written_back,
    a_put_after_a_read_neither_inherits_nor_drops_fields,
    a_conditional_put_drops_no_fields,
    a_put_and_a_delete_do_not_drop_the_fields_of_a_moved_record,
    an_element_never_gets_the_fields_of_another,
    an_edited_element_does_not_lose_its_fields,
    a_renamed_field_is_not_stored_under_both_names,
    a_transaction_can_edit_move_or_replace_a_value,
    a_record_that_was_overwritten_is_neither_moved_nor_edited,
    a_compare_and_swap_can_be_an_edit,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Seat {
    user: String,
}

fn anns_seat() -> Value {
    json!({ "user": "ann", "is_admin": true })
}

async fn store_json(store: &Store, key: &str, value: &Value) {
    store.put(key, value.to_string()).await.unwrap();
}

async fn stored(store: &Store, key: &str) -> Option<Value> {
    Some(serde_json::from_slice(&store.get(key).await.unwrap()?.value).unwrap())
}

/// Asserts that a write has failed, and that its error names `field` and a remedy.
#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, field: &str) {
    let Err(error @ Error::Value { .. }) = result else { panic!("{result:?}") };
    let message = error.to_string();
    assert!(message.contains(&format!("`{field}`")) && message.contains("`replace`"), "{message}");
}

/// Asserts that `change` of the stored `value` is refused because of `field`, and stores nothing.
async fn assert_update_refused<T>(store: &Store, value: Value, change: fn(&mut T), field: &str)
where
    T: Serialize + DeserializeOwned + 'static,
{
    store_json(store, "k", &value).await;
    let updated = store.typed::<T>("").update("k", change).await.map(drop);

    assert_eq!(stored(store, "k").await, Some(value));
    assert_refused(updated, field);
}

async fn a_retired_field_is_not_written_back(store: Store) {
    #[derive(Serialize, Deserialize)]
    struct Account {
        cents: u32,
        #[serde(default, skip_serializing)]
        old_bonus: u32,
    }
    store_json(&store, "k", &json!({ "cents": 100, "old_bonus": 50, "new": 1 })).await;

    for _ in 0..3 {
        let migrate = |account: &mut Account| account.cents += account.old_bonus;
        store.typed::<Account>("").update("k", migrate).await.unwrap();
    }
    assert_eq!(stored(&store, "k").await, Some(json!({ "cents": 150, "new": 1 })));
}

async fn a_put_after_a_read_neither_inherits_nor_drops_fields(store: Store) {
    let seats = store.typed::<Seat>("seats/");
    let bob = Seat { user: "bob".into() };
    let give_to_bob = || {
        store.transact(async |tx| {
            tx.typed(&seats).get("1").await?;
            tx.typed(&seats).put("1", &bob).map(drop)
        })
    };

    store_json(&store, "seats/1", &anns_seat()).await;
    let given = give_to_bob().await;
    assert_eq!(stored(&store, "seats/1").await, Some(anns_seat()));
    assert_refused(given, "is_admin");

    // Without unknown fields, there is nothing to decide.
    store_json(&store, "seats/1", &json!({ "user": "ann" })).await;
    give_to_bob().await.unwrap();
    assert_eq!(stored(&store, "seats/1").await, Some(json!({ "user": "bob" })));
}

async fn a_conditional_put_drops_no_fields(store: Store) {
    let seats = store.typed::<Seat>("seats/");
    store_json(&store, "seats/1", &anns_seat()).await;
    let seat = seats.entry("1").await.unwrap().unwrap();

    for expected in [
        Expect::ModRevision(seat.mod_revision),
        Expect::Version(seat.version),
        Expect::Value(anns_seat().to_string().into()),
    ] {
        let swapped = seats.put_if("1", expected, &seat.value).await;
        assert_eq!(stored(&store, "seats/1").await, Some(anns_seat()));
        assert_refused(swapped, "is_admin");
    }

    let outdated = Expect::Version(seat.version + 1);
    assert!(!seats.put_if("1", outdated, &seat.value).await.unwrap().is_done());
}

async fn a_put_and_a_delete_do_not_drop_the_fields_of_a_moved_record(store: Store) {
    let seats = store.typed::<Seat>("seats/");
    store_json(&store, "seats/1", &anns_seat()).await;

    let moved = store.transact(async |tx| {
        let seat = tx.typed(&seats).get("1").await?.unwrap();
        tx.typed(&seats).put("2", &seat)?;
        tx.typed(&seats).delete("1");
        Ok(())
    });
    let moved = moved.await;
    assert_eq!(stored(&store, "seats/2").await, None);
    assert_refused(moved, "is_admin");

    // A delete alone means what it says.
    let deleted = store.transact(async |tx| {
        tx.typed(&seats).get("1").await?;
        tx.typed(&seats).delete("1");
        tx.typed(&store.typed::<u32>("")).put("free", &1).map(drop)
    });
    deleted.await.unwrap();
    assert_eq!(stored(&store, "seats/1").await, None);
}

#[derive(Serialize, Deserialize)]
struct Item {
    name: String,
}

async fn an_element_never_gets_the_fields_of_another(store: Store) {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Payment {
        Card { number: u32 },
    }

    let cards = json!([{ "type": "Card", "number": 1, "token": "of card 1" }]);
    let replace = |cards: &mut Vec<Payment>| cards[0] = Payment::Card { number: 2 };
    assert_update_refused(&store, cards, replace, "[0].token").await;

    let shirts = json!([{ "name": "shirt", "size": "S" }, { "name": "shirt", "size": "XL" }]);
    let remove_first = |shirts: &mut Vec<Item>| drop(shirts.remove(0));
    assert_update_refused(&store, shirts, remove_first, "[0].size").await;
}

async fn an_edited_element_does_not_lose_its_fields(store: Store) {
    let shirts = json!([{ "name": "shirt", "size": "S" }]);
    let rename = |shirts: &mut Vec<Item>| shirts[0].name = "blouse".into();
    assert_update_refused(&store, shirts, rename, "[0].size").await;
}

async fn a_renamed_field_is_not_stored_under_both_names(store: Store) {
    #[derive(Serialize, Deserialize)]
    struct Old {
        #[serde(default)]
        name: String,
        visits: u32,
    }

    store_json(&store, "k", &json!({ "full_name": "Ann", "visits": 1 })).await;
    store.typed::<Old>("").update("k", |user| user.visits += 1).await.unwrap();
    let updated = json!({ "full_name": "Ann", "visits": 2 });
    assert_eq!(stored(&store, "k").await.as_ref(), Some(&updated));

    assert_update_refused(&store, updated, |user: &mut Old| user.name = "Bo".into(), "full_name")
        .await;
}

async fn a_transaction_can_edit_move_or_replace_a_value(store: Store) {
    let seats = store.typed::<Seat>("seats/");
    let archive = store.typed::<Seat>("archive/").keys::<u8>();
    let bob = Seat { user: "bob".into() };
    let edited = json!({ "user": "bob", "is_admin": true });

    for (call, key, value) in [
        ("edit", "seats/1", &edited),
        ("move_from", "archive/007", &edited),
        ("replace", "seats/1", &json!({ "user": "bob" })),
    ] {
        store.put("seats/1", anns_seat().to_string()).ttl(Duration::from_hours(1)).await.unwrap();
        let deadline = store.get("seats/1").await.unwrap().unwrap().expires_at;

        let writing = store.transact(async |tx| {
            tx.read(seats.range(..)).await?;
            match call {
                "edit" => tx.typed(&seats).edit("1", &bob).map(drop),
                "replace" => tx.typed(&seats).replace("1", &bob).map(drop),
                _ => tx.typed(&archive).move_from(&seats.stored_key("1"), 7, &bob).map(drop),
            }
        });
        writing.await.unwrap();

        assert_eq!(stored(&store, key).await.as_ref(), Some(value), "{call}");
        assert_eq!(stored(&store, "seats/1").await.is_none(), call == "move_from");
        let expires_at = store.get(key).await.unwrap().unwrap().expires_at;
        assert_eq!(expires_at, deadline.filter(|_| call != "replace"), "{call}");
    }

    let unread = store.transact(async |tx| tx.typed(&seats).edit("1", &bob).map(drop)).await;
    assert!(unread.unwrap_err().to_string().contains("read it first"));
}

async fn a_record_that_was_overwritten_is_neither_moved_nor_edited(store: Store) {
    let seats = store.typed::<Seat>("seats/");
    let bob = Seat { user: "bob".into() };
    store_json(&store, "seats/1", &anns_seat()).await;
    seats.put("2", &bob).await.unwrap();

    let one = seats.stored_key("1");
    let two = seats.stored_key("2");

    for (calls, expected) in [
        (["move 2", "move 1"], "delete or move it first"),
        (["put", "move 1"], "has replaced it"),
        (["put", "edit"], "has replaced it"),
    ] {
        let writing = store.transact(async |tx| {
            let ann = tx.read(seats.range(..)).await?.remove(0).value;
            for call in calls {
                match call {
                    "put" => tx.put(&one, r#"{"user":"bob"}"#),
                    "move 1" => tx.typed(&seats).move_from(&one, "3", &ann)?,
                    "move 2" => tx.typed(&seats).move_from(&two, "1", &bob)?,
                    _ => tx.typed(&seats).edit("1", &bob)?,
                };
            }
            Ok::<_, Error>(())
        });
        let error = writing.await.unwrap_err().to_string();
        assert!(error.contains(expected), "{calls:?}: {error}");
    }

    let allowed = store.transact(async |tx| {
        let typed = tx.typed(&seats);
        let ann = typed.get("1").await?.unwrap();
        typed.edit("1", &ann)?;
        typed.edit("1", &ann)?;

        typed.get("2").await?;
        typed.delete("2");
        typed.move_from(&one, "2", &ann).map(drop)
    });
    allowed.await.unwrap();
    assert_eq!(stored(&store, "seats/2").await, Some(anns_seat()));
}

async fn a_compare_and_swap_can_be_an_edit(store: Store) {
    let seats = store.typed::<Seat>("seats/");
    store_json(&store, "seats/1", &anns_seat()).await;
    let read = seats.entry("1").await.unwrap().unwrap().mod_revision;
    let rename = |seat: &mut Seat| seat.user.push('a');

    let once = store.with_idempotency_key("rename").unwrap().typed::<Seat>("seats/");
    let first = once.update_if("1", read, rename).await.unwrap();
    let Swap::Done(done) = &first else { panic!("{first:?}") };
    assert_eq!(once.update_if("1", read, rename).await.unwrap(), first);

    let Swap::Conflict(Some(current)) = seats.update_if("1", read, rename).await.unwrap() else {
        panic!("the key has changed")
    };
    assert_eq!((current.mod_revision, &current.value), (done.revision, &done.result));
    assert_eq!(stored(&store, "seats/1").await, Some(json!({ "user": "anna", "is_admin": true })));
    assert_eq!(seats.update_if("absent", read, rename).await, Ok(Swap::Conflict(None)));
}
