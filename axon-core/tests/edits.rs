//! An old build edits the values of a new one. The result is that of the new build's own edit, or
//! an error.

use axon_core::{Cluster, Error};
use axon_testkit::{seeds, size};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

/// Declares one build's types, with the `$added` fields in each struct and variant, and its edits.
macro_rules! build {
    ($name:ident { $($added:ident),* }) => {
        #[allow(clippy::needless_update, reason = "the other build has more fields")]
        mod $name {
            use serde::{Deserialize, Serialize};
            use std::collections::{BTreeMap, BTreeSet};

            #[derive(Debug, Default, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
            pub struct Item {
                pub count: u32,
                #[serde(default, skip_serializing)]
                pub retired: u32,
                $(#[serde(default)] pub $added: u32,)*
            }

            #[derive(Debug, PartialEq, Serialize, Deserialize)]
            #[serde(tag = "type")]
            pub enum Internal {
                Card { number: u32, $(#[serde(default)] $added: u32,)* },
                Voucher { number: u32, $(#[serde(default)] $added: u32,)* },
            }

            #[derive(Debug, PartialEq, Serialize, Deserialize)]
            #[serde(tag = "type", content = "item")]
            pub enum Adjacent {
                Sold(Item),
                Lent(Item),
            }

            #[derive(Debug, PartialEq, Serialize, Deserialize)]
            pub enum External {
                Open(Item),
                Closed(Item),
            }

            #[derive(Debug, PartialEq, Serialize, Deserialize)]
            pub struct Audit {
                pub edits: u32,
            }

            #[derive(Debug, PartialEq, Serialize, Deserialize)]
            pub struct Order {
                pub cents: u32,
                #[serde(default, skip_serializing)]
                pub old_bonus: u32,
                #[serde(alias = "client")]
                pub customer: String,
                #[serde(default, skip_serializing_if = "Option::is_none")]
                pub note: Option<String>,
                pub main: Item,
                pub spare: Option<Item>,
                pub items: Vec<Item>,
                pub gifts: BTreeSet<Item>,
                pub by_name: BTreeMap<String, Item>,
                pub payment: Internal,
                pub deal: Adjacent,
                pub state: External,
                #[serde(flatten)]
                pub audit: Audit,
                $(#[serde(default)] pub $added: u32,)*
            }

            pub fn edit(order: &mut Order, edit: &str) {
                let fresh = Item { count: 77, ..Item::default() };
                match edit {
                    "scalar" => order.cents += 1,
                    "retired" => order.cents += order.old_bonus + order.main.retired,
                    "alias" => order.customer.push('!'),
                    "set" => order.note = Some("call first".into()),
                    "unset" => order.note = None,
                    "nested" => order.main.count += 10,
                    "flattened" => order.audit.edits += 1,
                    "remove" => order.spare = None,
                    "insert" => drop(order.by_name.insert("new".into(), fresh)),
                    "evict" => drop(order.by_name.pop_first()),
                    "entries" => order.by_name.values_mut().for_each(|item| item.count += 10),
                    "in variant" => match &mut order.payment {
                        Internal::Card { number, .. } | Internal::Voucher { number, .. } => *number += 1,
                    },
                    "clear" => order.items.clear(),

                    "push" => order.items.push(fresh),
                    "push front" => order.items.insert(0, fresh),
                    "drop front" => drop(order.items.drain(..order.items.len().min(1))),
                    "elements" => order.items.iter_mut().for_each(|item| item.count += 10),
                    "sort" => order.items.sort_by_key(|item| item.count),
                    "gift" => drop(order.gifts.insert(fresh)),
                    "rename" => {
                        if let Some((_, item)) = order.by_name.pop_first() {
                            order.by_name.insert("renamed".into(), item);
                        }
                    }
                    "move" => order.items.extend(order.spare.take()),
                    "swap" => match &mut order.spare {
                        Some(spare) if spare.count != order.main.count => {
                            std::mem::swap(spare, &mut order.main);
                        }
                        _ => {}
                    },
                    "internal" => {
                        if let Internal::Card { number, .. } = order.payment {
                            order.payment = Internal::Voucher { number, $($added: 0,)* };
                        }
                    }
                    "adjacent" => {
                        if let Adjacent::Sold(_) = order.deal {
                            order.deal = Adjacent::Lent(fresh);
                        }
                    }
                    "external" => {
                        if let External::Open(item) = &order.state {
                            order.state = External::Closed(item.clone());
                        }
                    }
                    _ => unreachable!("{edit}"),
                }
            }
        }
    };
}

build!(old {});
build!(new { size, cents_off });

/// Edits after which names alone lead to each unknown field. They must not be refused.
const CLEAR: &[&str] = &[
    "scalar",
    "retired",
    "alias",
    "unset",
    "nested",
    "flattened",
    "remove",
    "insert",
    "evict",
    "entries",
    "in variant",
    "clear",
];
const AMBIGUOUS: &[&str] = &[
    "set",
    "push",
    "push front",
    "drop front",
    "elements",
    "sort",
    "gift",
    "rename",
    "move",
    "swap",
    "internal",
    "adjacent",
    "external",
];

/// Generates an order. Any of its objects may have been written by the new build.
struct Generator {
    random: StdRng,
    /// The share of the objects that have new fields.
    new_share: f64,
}

impl Generator {
    fn number(&mut self) -> u32 {
        self.random.random_range(1..4)
    }

    fn either<T>(&mut self, one: T, other: T) -> T {
        if self.random.random() { one } else { other }
    }

    fn with_new_fields(&mut self, mut object: Value) -> Value {
        if self.random.random_bool(self.new_share) {
            object["size"] = self.random.random_range(1..1_000).into();
            object["cents_off"] = self.number().into();
        }
        object
    }

    fn item(&mut self) -> Value {
        let item = json!({ "count": self.number() });
        self.with_new_fields(item)
    }

    fn named_item(&mut self) -> Value {
        let mut item = self.item();
        if self.random.random() {
            item["retired"] = self.number().into();
        }
        item
    }

    fn items(&mut self) -> Vec<Value> {
        (1..self.number()).map(|_| self.item()).collect()
    }

    /// A build stores a set in its order.
    fn set(&mut self) -> Vec<Value> {
        (1..self.number()).map(|count| self.with_new_fields(json!({ "count": count }))).collect()
    }

    fn order(&mut self) -> Value {
        let by_name: Value =
            (1..self.number()).map(|n| (n.to_string(), self.named_item())).collect();
        let payment = json!({ "type": self.either("Card", "Voucher"), "number": self.number() });
        let spare = self.named_item();

        let mut order = json!({
            "cents": self.number(),
            self.either("customer", "client"): "ann",
            "main": self.named_item(),
            "spare": self.either(spare, Value::Null),
            "items": self.items(),
            "gifts": self.set(),
            "by_name": by_name,
            "payment": self.with_new_fields(payment),
            "deal": { "type": self.either("Sold", "Lent"), "item": self.named_item() },
            "state": { self.either("Open", "Closed"): self.named_item() },
            "edits": self.number(),
        });
        for (name, value) in [("old_bonus", json!(50)), ("note", json!("leave at the door"))] {
            if self.random.random() {
                order[name] = value;
            }
        }
        self.with_new_fields(order)
    }
}

/// Returns what the new build reads after it has stored `order` itself.
fn as_stored(order: &new::Order) -> new::Order {
    serde_json::from_value(json!(order)).unwrap()
}

#[tokio::test]
async fn an_old_builds_edit_gives_what_the_new_builds_gives_or_an_error() {
    let store = Cluster::builder().in_memory().init().start().await.unwrap().store();

    for seed in seeds(size(30, 3_000)) {
        let new_share = [0.0, 0.3, 1.0][seed as usize % 3];
        let mut generator = Generator { random: StdRng::seed_from_u64(seed), new_share };

        for edit in CLEAR.iter().chain(AMBIGUOUS) {
            let order = generator.order();
            let text = generator.either(order.to_string(), format!("{order:#}"));
            let case = format!("seed {seed}, {edit:?} of {order}");
            store.put("k", text.clone()).await.unwrap();

            let mut expected = serde_json::from_value(order).unwrap();
            new::edit(&mut expected, edit);
            let updated = store.typed("").update("k", |order| old::edit(order, edit)).await;

            let stored = store.get("k").await.unwrap().unwrap().value;
            if let Err(error) = updated {
                assert!(matches!(error, Error::Value { .. }), "{case}: {error}");
                assert!(AMBIGUOUS.contains(edit) && new_share > 0.0, "{case}: {error}");
                assert_eq!(stored, text, "{case}");
            } else {
                let found: new::Order = serde_json::from_slice(&stored).unwrap();
                assert_eq!(found, as_stored(&expected), "{case}");
            }
        }
    }
}
