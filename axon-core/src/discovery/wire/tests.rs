//! Messages built by hand in chitchat's layout, valid and invalid ones.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use bytes::Bytes;
use proptest::prelude::*;

const HEADER: [u8; 3] = [0x53, 0xb0, 0];

fn put_digest(ids: impl IntoIterator<Item = ChitchatId>, out: &mut Vec<u8>) {
    let ids: Vec<ChitchatId> = ids.into_iter().collect();
    (ids.len() as u16).serialize(out);
    for id in ids {
        id.serialize(out);
        for number in [5_u64, 0, 0] {
            number.serialize(out);
        }
    }
}

/// Returns the first message of a replica that knows `ids`.
pub(crate) fn syn(cluster_id: &str, ids: impl IntoIterator<Item = ChitchatId>) -> Bytes {
    let mut out = HEADER.to_vec();
    out.push(0);
    put_digest(ids, &mut out);
    cluster_id.serialize(&mut out);
    out.into()
}

/// Returns the response of a replica that knows the values `values` of `id`.
pub(crate) fn syn_ack(
    id: &ChitchatId,
    values: impl IntoIterator<Item = (String, String)>,
) -> Bytes {
    let mut block = vec![0];
    id.serialize(&mut block);
    for number in [0_u64, 0] {
        number.serialize(&mut block);
    }

    for ((key, value), version) in values.into_iter().zip(1_u64..) {
        block.push(1);
        key.serialize(&mut block);
        value.serialize(&mut block);
        version.serialize(&mut block);
        block.push(0);
    }

    let mut out = HEADER.to_vec();
    out.push(1);
    put_digest([id.clone()], &mut out);
    out.push(2);
    (block.len() as u16).serialize(&mut out);
    out.extend(block);
    out.push(0);
    out.into()
}

fn admitted(book: &mut AddressBook, message: Bytes) -> anyhow::Result<ChitchatMessage> {
    book.admit(&Gossip { from: "peer".into(), message })
}

#[test]
fn a_chitchat_id_contains_the_node_and_its_address() {
    for address in ["10.0.0.7:9001", "host.example:9001", "one", "[::1]:9001"] {
        let id = chitchat_id(NodeId(7), 5, address);
        assert_eq!(parse_id(&id), Some((NodeId(7), address)));
        assert_eq!(id.gossip_advertise_addr, pseudo_address(address));
        assert!(
            pseudo_address(address).to_string().starts_with("[fd"),
            "{}",
            pseudo_address(address)
        );
    }
}

#[test]
fn rejects_invalid_ids() {
    let named = |name: &str, address: &str| ChitchatId::new(name, 5, pseudo_address(address));
    for id in [
        named("7", "one"),
        named("x@one", "one"),
        named("7@one", "two"),
        chitchat_id(NodeId(7), GENERATION_MAX, "one"),
        chitchat_id(NodeId(7), 5, &"x".repeat(ADDRESS_BYTES_MAX + 1)),
    ] {
        assert_eq!(parse_id(&id), None, "{id:?}");
        let mut book = AddressBook::default();
        assert!(admitted(&mut book, syn("c", [id])).is_err());
        assert!(book.nodes.is_empty());
    }
}

#[test]
fn limits_nodes_and_bytes() {
    let mut book = AddressBook::default();
    let nodes = |from: u64| (from..from + 150).map(|id| chitchat_id(NodeId(id), 1, "a:1"));
    for from in [0, 100, 200, 250] {
        admitted(&mut book, syn("c", nodes(from))).unwrap();
    }
    assert_eq!(book.nodes.len(), NODES_MAX);
    assert!(admitted(&mut book, syn("c", nodes(260))).is_err(), "ten too many");
    assert_eq!(book.nodes.len(), NODES_MAX);
    admitted(&mut book, syn("c", nodes(1))).unwrap();

    let mut book = AddressBook::default();
    let long = |id| chitchat_id(NodeId(id), 1, &"x".repeat(ADDRESS_BYTES_MAX - 10));
    assert!(admitted(&mut book, syn("c", (0..150).map(long))).is_err(), "too long together");

    let message = syn("c", (0..50).map(long));
    let times = ACCEPTED_BYTES_MAX / message.len();
    for _ in 0..times - 3 {
        admitted(&mut book, message.clone()).unwrap();
    }
    while admitted(&mut book, message.clone()).is_ok() {}
    assert!(book.accepted_bytes <= ACCEPTED_BYTES_MAX + message.len());

    let bomb = [&HEADER[..], &[2], &[2, 1, 0, 0].repeat(BLOCKS_MAX + 1), &[0]].concat();
    let error = admitted(&mut AddressBook::default(), bomb.into()).unwrap_err();
    assert_eq!(error.to_string(), "too many blocks");
}

#[test]
fn decodes_the_values_of_a_node() {
    let id = chitchat_id(NodeId(7), 5, "one");
    let message = syn_ack(&id, [("name".to_owned(), "node7".to_owned())]);
    assert_eq!(named_nodes(&message).unwrap(), BTreeSet::from([id]));
    let decoded = admitted(&mut AddressBook::default(), message).unwrap();
    assert!(format!("{decoded:?}").contains("node7"), "{decoded:?}");
}

proptest! {
    #[test]
    fn decodes_any_message_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = admitted(&mut AddressBook::default(), bytes.clone().into());
        let framed = [&HEADER[..], &bytes].concat();
        let _ = admitted(&mut AddressBook::default(), framed.into());
    }

    #[test]
    fn decodes_any_damaged_message_without_a_panic(
        at in any::<prop::sample::Index>(),
        value in any::<u8>(),
        cut in any::<prop::sample::Index>(),
    ) {
        let id = chitchat_id(NodeId(7), 5, "one");
        let valid = syn_ack(&id, (0..4).map(|at| (format!("key {at}"), "value".to_owned())));

        let mut damaged = valid.to_vec();
        let at = at.index(damaged.len());
        damaged[at] = value;
        let _ = admitted(&mut AddressBook::default(), damaged.into());
        let _ = admitted(&mut AddressBook::default(), valid.slice(..cut.index(valid.len())));
    }
}
