#![allow(clippy::unwrap_used, reason = "tests")]

use super::role::Interval;
use super::*;
use crate::types::KeyRange;
use bytes::Bytes;
use proptest::prelude::*;
use std::ops::Bound;

const ADMIN: &str = "admin";

fn set_role(name: &str, permissions: impl Into<Vec<Permission>>) -> Edit {
    Edit::SetRole { name: name.into(), permissions: permissions.into() }
}

fn set_user(name: &str, roles: &[&str]) -> Edit {
    Edit::SetUser {
        name: name.into(),
        password: PasswordChange::Replace(Some("hash".into())),
        roles: Some(roles.iter().map(|role| (*role).to_owned()).collect()),
    }
}

const DAY: u64 = 24 * 3600;

impl Access {
    fn edit(&mut self, edit: Edit) -> Result<Vec<Item>, Rejection> {
        self.apply(edit, AppliedEdit::default())
    }
}

/// A token that is valid for a day.
fn token(digest: TokenDigest, user: &str, name: Option<&str>, created: u64) -> NewToken {
    NewToken { digest, user: user.into(), name: name.map(str::to_owned), created, seconds: DAY }
}

/// Adds a token at a node whose clock is right.
fn add(access: &mut Access, token: NewToken) -> Result<Vec<Item>, Rejection> {
    let at = AppliedEdit {
        index: LogIndex(token.created),
        millis: token.created * 1_000,
        wall_seconds: token.created,
    };
    access.apply(Edit::AddToken(token), at)
}

const fn digest(number: u8) -> TokenDigest {
    TokenDigest([number; 32])
}

/// One administrator, `root`.
fn administered() -> Access {
    let mut access = Access::default();
    access.edit(set_role(ADMIN, [Permission::Admin])).unwrap();
    access.edit(set_user("root", &[ADMIN])).unwrap();
    access
}

fn numbers(access: &Access) -> Vec<u8> {
    access.tokens.keys().map(|digest| digest.0[0]).collect()
}

#[test]
fn a_name_that_is_a_dot_segment_is_accepted_only_if_it_exists() {
    let mut access = administered();
    let add_token = |user| Edit::AddToken(token(digest(1), user, Some(".."), 0));

    for edit in [set_role("..", []), set_user("..", &[]), add_token("root"), add_token("..")] {
        assert!(edit.check_new_name(|| Ok(access.clone().into())).is_err(), "{edit:?}");

        // The log may contain such an edit.
        access.edit(edit.clone()).unwrap();
        edit.check_new_name(|| Ok(access.clone().into())).unwrap();
    }
}

#[test]
fn a_user_may_do_what_the_roles_say_and_nothing_else() {
    let mut access = administered();
    let read = |prefix: &str| Permission::Read(KeyRange::prefix(prefix));
    let write = |prefix: &str| Permission::Write(KeyRange::prefix(prefix));
    access.edit(set_role("reader", [read("a/"), read("b/")])).unwrap();
    access.edit(set_role("writer", [write("a/")])).unwrap();
    access.edit(set_user("ada", &["reader"])).unwrap();
    access.edit(set_user("bob", &["reader", "writer"])).unwrap();

    for (user, needed, allowed) in [
        ("ada", read("a/"), true),
        ("ada", read("a/b"), true),
        ("ada", Permission::Read(KeyRange::key("b/1")), true),
        ("ada", Permission::Read(KeyRange::key("c")), false),
        ("ada", read("a"), false),
        ("ada", write("a/"), false),
        ("ada", Permission::Operator, false),
        ("bob", write("a/"), true),
        ("bob", write("b/"), false),
        ("root", Permission::Admin, true),
        ("root", Permission::Operator, false),
        ("root", Permission::Monitor, false),
        ("root", read("a/"), false),
        ("nobody", read("a/"), false),
    ] {
        assert_eq!(access.allows(user, &needed), allowed, "{user} {needed:?}");
    }

    access.edit(Edit::RemoveRole("reader".into())).unwrap();
    assert!(!access.allows("ada", &read("a/")) && access.users["ada"].roles.is_empty());
}

#[test]
fn an_edit_copies_only_what_it_changes() {
    let mut before = administered();
    add(&mut before, token(digest(1), "root", None, 0)).unwrap();

    let mut after = before.clone();
    after.edit(set_user("ada", &[])).unwrap();
    add(&mut after, token(digest(2), "ada", None, 0)).unwrap();

    assert!(std::ptr::eq(&raw const before.users["root"], &raw const after.users["root"]));
    assert!(std::ptr::eq(
        &raw const before.tokens[&digest(1)],
        &raw const after.tokens[&digest(1)]
    ));
    assert_eq!((before.users.len(), before.tokens.len()), (1, 1));
}

#[test]
fn an_administrator_with_a_password_always_remains() {
    let mut access = Access::default();
    access.edit(set_role(ADMIN, [Permission::Admin])).unwrap();
    access.edit(set_role("operator", [Permission::Operator])).unwrap();
    assert!(
        access
            .clone()
            .edit(set_user("ada", &["operator"]))
            .unwrap_err()
            .to_string()
            .contains("first user")
    );

    access.edit(set_user("ada", &[ADMIN])).unwrap();
    access.edit(set_user("bob", &["operator"])).unwrap();
    let without_password =
        Edit::SetUser { name: "ada".into(), password: PasswordChange::Replace(None), roles: None };
    for edit in [
        Edit::RemoveUser("ada".into()),
        Edit::RemoveRole(ADMIN.into()),
        set_role(ADMIN, [Permission::Operator]),
        set_user("ada", &["operator"]),
        without_password,
    ] {
        assert!(
            access.clone().edit(edit.clone()).unwrap_err().to_string().contains("no administrator"),
            "{edit:?}"
        );
    }

    access.edit(Edit::RemoveUser("bob".into())).unwrap();
    access.edit(Edit::RemoveUser("ada".into())).unwrap();
    assert!(access.users.is_empty(), "without users there is nothing to check");
}

#[test]
fn a_new_token_leaves_its_predecessor_valid_for_a_while() {
    let mut access = administered();
    for (number, created) in [(1, 10), (2, 20), (3, 30)] {
        add(&mut access, token(digest(number), "root", Some("ci"), created)).unwrap();
    }
    assert_eq!(numbers(&access), [2, 3]);

    add(&mut access, token(digest(1), "root", Some("ci"), 30)).unwrap();
    assert_eq!(numbers(&access), [1, 3], "in the same second");
    add(&mut access, token(digest(2), "root", Some("ci"), 30)).unwrap();
    assert_eq!(numbers(&access), [1, 2]);

    add(&mut access, token(digest(3), "root", Some("ci"), 30)).unwrap();
    let previous = TokenDigest([2; 32]);
    assert!(access.token(&previous, 30 + ROTATION_SECONDS - 1).is_some());
    assert!(access.token(&previous, 30 + ROTATION_SECONDS).is_none());

    add(&mut access, token(digest(4), "root", Some("other"), 30 + ROTATION_SECONDS)).unwrap();
    assert_eq!(numbers(&access), [3, 4], "expired tokens are removed");

    access.edit(Edit::RemoveToken { user: "root".into(), name: "ci".into() }).unwrap();
    assert_eq!(numbers(&access), [4]);
    let again = Edit::RemoveToken { user: "root".into(), name: "ci".into() };
    assert!(access.edit(again).is_err());
}

#[test]
fn a_named_token_is_expiring_near_its_end_unless_it_was_replaced() {
    let within = std::time::Duration::from_secs(14 * DAY);
    for (name, days, day, is_expiring) in [
        (Some("ci"), 90, 75, false),
        (Some("ci"), 90, 76, true),
        (Some("ci"), 90, 91, true),
        (Some("ci"), 6, 3, false),
        (Some("ci"), 6, 4, true),
        (None, 6, 5, false),
    ] {
        let mut access = administered();
        let first = NewToken { seconds: days * DAY, ..token(digest(1), "root", name, 0) };
        add(&mut access, first).unwrap();
        let expiring = access.expiring_tokens(day * DAY, within);
        assert_eq!(expiring.len(), usize::from(is_expiring), "day {day} of {days}");

        add(&mut access, token(digest(2), "root", name, day * DAY)).unwrap();
        assert!(access.expiring_tokens(day * DAY, within).is_empty());
    }
}

fn numbered(number: usize) -> TokenDigest {
    let mut digest = [0; 32];
    digest[..8].copy_from_slice(&(number as u64).to_be_bytes());
    TokenDigest(digest)
}

#[test]
fn the_login_tokens_of_others_keep_nobody_from_signing_in() {
    let mut access = administered();
    add(&mut access, token(digest(200), "root", None, 0)).unwrap();
    let login_token = Token { user: "busy".into(), ..access.tokens[&digest(200)].clone() };
    for number in 1..TOKENS_MAX {
        access.tokens.insert(numbered(number), login_token.clone());
    }

    add(&mut access, token(digest(201), "root", None, 1)).unwrap();
    assert_eq!(access.tokens.len(), TOKENS_MAX);
    assert!(!access.tokens.contains_key(&numbered(1)));
}

#[test]
fn permissions_are_enforced_only_with_an_administrator() {
    let mut access = Access::default();
    let add_user =
        |name: &str| Edit::Amend(Amendment::AddUser { name: name.into(), password: None });
    access.edit(add_user("first")).unwrap();
    assert!(!access.is_enforced());
    let enforced = access.clone().edit(Edit::Amend(Amendment::Enforce(true)));
    assert_eq!(enforced.unwrap_err(), Rejection::NoAdminLeft);
    access.edit(set_role(ADMIN, [Permission::Admin])).unwrap();
    access.edit(set_user("root", &[ADMIN])).unwrap();
    assert!(access.is_enforced(), "whoever sets a user expects that");
    access.edit(add_user("third")).unwrap();
    assert!(access.is_enforced());
}

#[test]
fn an_amendment_does_not_open_the_cluster_by_removing_its_last_user() {
    let removed = administered().edit(Edit::Amend(Amendment::RemoveUser("root".into())));
    assert_eq!(removed.unwrap_err(), Rejection::NoAdminLeft);
}

#[test]
fn login_tokens_are_bounded_and_end_with_the_password() {
    let mut access = administered();
    add(&mut access, token(digest(200), "root", Some("ci"), 0)).unwrap();
    for number in 0..=LOGIN_TOKENS_OF_USER_MAX {
        add(&mut access, token(numbered(number), "root", None, number as u64)).unwrap();
    }
    assert!(!access.tokens.contains_key(&numbered(0)), "the oldest login token was evicted");
    assert_eq!(access.tokens.len(), LOGIN_TOKENS_OF_USER_MAX + 1);
    access.edit(set_user("root", &[ADMIN])).unwrap();
    assert_eq!(numbers(&access), [200], "the password was replaced");
    assert!(add(&mut access, token(digest(1), "nobody", None, 0)).is_err());
}

#[test]
fn use_extends_only_a_login_token_that_is_still_valid() {
    for (name, now, expires) in [
        (None, DAY - 1, DAY - 1 + LOGIN_TOKEN_SECONDS),
        (None, DAY, DAY),
        (Some("ci"), DAY - 1, DAY),
    ] {
        let mut access = administered();
        add(&mut access, token(digest(1), "root", name, 0)).unwrap();
        assert!(access.tokens[&digest(1)].should_record_use(now));

        // The clock of the serving node is behind.
        let at = AppliedEdit { millis: now * 1_000, wall_seconds: now, ..AppliedEdit::default() };
        access.apply(Edit::RecordUse { digest: digest(1), at: 5 }, at).unwrap();

        let token = &access.tokens[&digest(1)];
        assert_eq!((token.expires, token.deadline_millis), (expires, expires * 1_000));
        assert!(!token.should_record_use(now + 60));
    }
}

#[test]
fn one_clock_ends_no_token() {
    let now = 1_000 * DAY;
    for wrong in [now + 100 * DAY, now - 100 * DAY] {
        let mut access = administered();
        access.edit(Edit::AddToken(token(digest(1), "root", Some("ci"), now))).unwrap();
        access.edit(Edit::AddToken(token(digest(2), "root", None, wrong))).unwrap();
        access.edit(Edit::AddToken(token(digest(3), "root", Some("ci"), wrong))).unwrap();
        assert!(access.token(&digest(1), now + ROTATION_SECONDS - 1).is_some());

        let later = AppliedEdit { millis: DAY * 1_000, ..AppliedEdit::default() };
        access.apply(Edit::AddToken(token(digest(4), "root", None, now + DAY)), later).unwrap();
        assert_eq!(numbers(&access), [4], "nor does it keep one");
    }
}

#[test]
fn a_token_from_a_node_whose_clock_is_behind_has_its_full_lifetime() {
    let now = 1_000 * DAY;
    for name in [None, Some("ci")] {
        let mut access = administered();
        let at = AppliedEdit { wall_seconds: now, ..AppliedEdit::default() };
        access.apply(Edit::AddToken(token(digest(1), "root", name, now - DAY)), at).unwrap();
        assert_eq!(access.tokens[&digest(1)].expires, now + DAY);
    }
}

#[test]
fn an_edit_is_checked_against_its_author() {
    let mut access = administered();
    access.edit(set_user("ada", &[])).unwrap();
    add(&mut access, token(digest(1), "root", None, 0)).unwrap();
    add(&mut access, token(digest(2), "ada", None, 0)).unwrap();
    add(&mut access, token(digest(4), "root", Some("ci"), 0)).unwrap();
    add(&mut access, token(digest(5), "ada", Some("ci"), 0)).unwrap();

    let user = |name: &str, number| Author::User { name: name.into(), token: Some(digest(number)) };
    let password = |hash: &str| Author::Password { name: "ada".into(), hash: hash.into() };
    let login_token = |name| Edit::AddToken(token(digest(9), name, None, 0));
    let edits =
        [set_user("new", &[]), login_token("root"), Edit::Revoke(digest(2)), login_token("ada")];

    for (author, permitted) in [
        (Author::Trusted, [true; 4]),
        (Author::Anonymous, [false; 4]),
        (user("root", 1), [true; 4]),
        (user("root", 2), [false; 4]),
        (user("root", 3), [false; 4]),
        (user("ada", 2), [false, false, true, true]),
        (user("root", 4), [true, false, true, true]),
        (user("ada", 5), [false, false, true, false]),
        (Author::User { name: "ada".into(), token: None }, [false, false, true, false]),
        (password("hash"), [false, false, false, true]),
        (password("replaced"), [false; 4]),
    ] {
        let checked = edits.each_ref().map(|edit| access.check_author(&author, edit).is_ok());
        assert_eq!(checked, permitted, "{author:?}");
    }
}

#[test]
fn a_large_write_carries_only_the_permissions_that_cover_it() {
    let write = |prefix| Permission::Write(KeyRange::prefix(prefix));
    let permissions = vec![write("a"), write("b"), write("c"), Permission::Read(KeyRange::all())];
    let mut access = administered();
    access.edit(Edit::SetRole { name: "writer".into(), permissions }).unwrap();
    access.edit(set_user("ada", &["writer"])).unwrap();

    let author = Author::User { name: "ada".into(), token: None };
    let key = |prefix, number| Permission::Write(KeyRange::key(format!("{prefix}{number}")));
    let mut needed: Vec<_> = (0..20).map(|number| key("b", number)).collect();
    assert_eq!(access.authorization(author.clone(), needed.clone()).permissions, [write("b")]);

    needed.push(key("d", 0));
    let authorization = access.authorization(author, needed);
    assert_eq!(access.check_authorization(&authorization), Err(Rejection::Forbidden));
}

#[test]
fn a_large_commit_is_authorized_against_the_largest_role() {
    let read = |number: usize| Permission::Read(KeyRange::prefix(format!("{number}/")));
    let mut access = administered();
    access.edit(set_role("large", (0..PERMISSIONS_MAX).map(read).collect::<Vec<_>>())).unwrap();
    access.edit(set_user("ada", &["large"])).unwrap();

    // Comparing each needed range with each granted one would take many minutes.
    let author = Author::User { name: "ada".into(), token: None };
    assert_eq!(access.authorization(author, vec![read(999); 100_000]).permissions, [read(999)]);
}

#[test]
fn names_and_sizes_are_checked() {
    set_user("ada.lovelace@example-1.org", &[]).check().unwrap();
    for name in ["", "two words", "a/b", "é", &"a".repeat(NAME_BYTES_MAX + 1)] {
        assert!(set_user(name, &[]).check().is_err(), "{name}");
        assert!(set_role(name, []).check().is_err(), "{name}");
    }
    assert!(set_role("r", vec![Permission::Admin; PERMISSIONS_MAX + 1]).check().is_err());
    let long = Permission::Read(KeyRange::key(vec![0; PERMISSION_BYTES_MAX]));
    assert!(set_role("r", [long]).check().is_err());
}

fn any_range() -> impl Strategy<Value = KeyRange> {
    let bound = || {
        let key = prop::collection::vec(0..3_u8, 1..3).prop_map(Bytes::from);
        prop_oneof![
            1 => Just(Bound::Unbounded),
            2 => key.clone().prop_map(Bound::Included),
            2 => key.prop_map(Bound::Excluded),
        ]
    };
    (bound(), bound()).prop_map(|(start, end)| KeyRange { start, end })
}

proptest! {
    /// Every key of up to three bytes below 3 decides.
    #[test]
    fn a_range_is_covered_if_each_of_its_keys_is(
        granted in prop::collection::vec(any_range(), 0..6),
        ranges_per_role in 1..6_usize,
        needed in any_range(),
    ) {
        let keys = (1..=3).flat_map(|len| (0..3_usize.pow(len)).map(move |number| {
            (0..len).map(|position| (number / 3_usize.pow(position) % 3) as u8).collect::<Vec<u8>>()
        }));
        let reads: Vec<_> = granted.iter().cloned().map(Permission::Read).collect();
        let roles = reads.chunks(ranges_per_role).map(|ranges| Role::new(ranges.to_vec()));
        let roles: Vec<_> = roles.collect();
        let read = Permission::Read(needed.clone());

        if covers(&Vec::from_iter(&roles), &read) {
            let set = PermissionSet::of(std::slice::from_ref(&read));
            let overlapping = reads.into_iter().filter(|granted| set.overlaps(granted));
            prop_assert!(covers(&[&Role::new(overlapping.collect())], &read));

            for key in keys.filter(|key| needed.contains(key)) {
                prop_assert!(granted.iter().any(|range| range.contains(&key)), "{key:?}");
            }
        } else {
            // Some key is not covered. It may be longer than those above, since a bound has up to
            // two bytes.
            let start = Interval::of(&needed).start;
            let ends = granted.iter().filter_map(|range| Interval::of(range).end);
            let mut candidates = ends.chain([start]);
            let is_missing = |key: &Bytes| {
                needed.contains(key) && !granted.iter().any(|range| range.contains(key))
            };
            prop_assert!(candidates.any(|key| is_missing(&key)));
        }
    }
}

/// Replicas that computed different fingerprints would apply the same log differently.
#[test]
fn fingerprints_keep_their_values() {
    let access = administered();
    let fingerprints = [
        Fingerprint::of_user(&access.users["root"]),
        Fingerprint::of_role(&[Permission::Read(KeyRange::prefix("a/")), Permission::Admin]),
        Fingerprint::of_quota(&crate::settings::Quota { bytes: Some(5), keys: None }),
    ];

    let expected =
        [7_802_993_685_905_782_127, 18_015_359_613_236_453_938, 2_157_905_606_728_623_243];
    assert_eq!(fingerprints, expected.map(Fingerprint));
}
