//! Users, roles, tokens, and who made a change.

use super::*;
use axon_core::access::{
    Amendment, Edit, NewToken, PasswordChange, Permission, Precondition, TokenDigest,
};
use axon_core::internals::machine::commands::{
    EditAccess, ExpireLeases, GrantLease, Idempotent, RevokeLease,
};
use axon_core::serve::{RawExpiry, RawOp as TxnOp, Txn};
use axon_core::{KeyRange, Rejection};

fn trusted(edit: Edit) -> Command {
    EditAccess { edit, author: Author::Trusted }.into()
}

fn set_role() -> Edit {
    let permissions = vec![Permission::Admin, Permission::Write(KeyRange::prefix("a/"))];
    Edit::SetRole { name: "admin".into(), permissions }
}

fn set_user(roles: &[&str]) -> Edit {
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    let password = PasswordChange::Replace(Some("hash".into()));
    Edit::SetUser { name: "ada".into(), password, roles: Some(roles) }
}

/// Adds a user who may write only `a/`, and an administrator.
pub fn add_tenant(replica: &mut TestMachine, name: &str) {
    let roles = Some(["admin".to_owned()].into());
    let tenant = Edit::SetUser { name: name.into(), password: PasswordChange::Keep, roles };
    for edit in [set_role(), set_user(&["admin"]), tenant] {
        assert_eq!(replica.apply(None, trusted(edit)), Outcome::Done);
    }
}

#[test]
fn from_version_3_on_only_a_request_for_that_turns_authentication_off() {
    let remove = || Edit::RemoveUser("ada".into());
    for (version, expected) in [(2, Outcome::Done), (3, Outcome::Rejected(Rejection::NoAdminLeft))]
    {
        for edit in [remove(), remove().only(Precondition::Present)] {
            let mut replica = TestMachine::at_version(version);
            replica.apply(None, trusted(set_role()));
            replica.apply(None, trusted(set_user(&["admin"])));

            assert_eq!(replica.apply(None, trusted(edit)), expected);
            assert_eq!(replica.machine.access.is_enforced(), version == 3);
        }
    }
}

#[test]
fn users_roles_and_tokens_survive_a_restart() {
    let mut replica = TestMachine::default();
    let digest = TokenDigest([7; 32]);
    let token =
        NewToken { digest, user: "ada".into(), name: Some("ci".into()), created: 5, seconds: 4 };
    for edit in
        [set_role(), set_user(&["admin"]), Edit::AddToken(token), Edit::RecordUse { digest, at: 6 }]
    {
        assert_eq!(replica.apply(None, trusted(edit)), Outcome::Done);
        assert_eq!(replica.reload(), replica.machine);
    }
    assert_eq!(replica.machine.metadata.revision, Revision(1), "data is not changed");
    let before = replica.store.0.clone();
    let refused = replica.apply(None, trusted(set_user(&[])));
    assert!(matches!(refused, Outcome::Rejected(_)), "{refused:?}");
    assert_eq!(replica.store.0, before);
    replica.apply(None, trusted(Edit::Amend(Amendment::Enforce(false))));
    replica.apply(None, trusted(Edit::RemoveUser("ada".into())));
    assert_eq!(replica.system_rows().count(), 2, "the role and the switch are left");
    assert_eq!(replica.reload(), replica.machine);
}

#[test]
fn a_write_is_authorized_at_its_position_in_the_log() {
    let digest = TokenDigest([7; 32]);
    let writer = |prefix| Edit::SetRole {
        name: "writer".into(),
        permissions: vec![Permission::Write(KeyRange::prefix(prefix))],
    };
    let bob = |roles: &[&str]| Edit::SetUser {
        name: "bob".into(),
        password: PasswordChange::Keep,
        roles: Some(roles.iter().map(ToString::to_string).collect()),
    };
    let with_token = Author::User { name: "bob".into(), token: Some(digest) };
    let with_certificate = Author::User { name: "bob".into(), token: None };

    for (author, meanwhile, is_applied) in [
        (&with_token, writer(""), true),
        (&with_token, writer("other"), false),
        (&with_token, bob(&[]), false),
        (&with_token, Edit::RemoveRole("writer".into()), false),
        (&with_token, Edit::Revoke(digest), false),
        (&with_token, Edit::RemoveUser("bob".into()), false),
        (&with_certificate, Edit::Revoke(digest), true),
        (&with_certificate, Edit::RemoveUser("bob".into()), false),
        (&Author::Anonymous, writer(""), false),
    ] {
        let mut replica = TestMachine::default();
        let token = NewToken { digest, user: "bob".into(), name: None, created: 5, seconds: 400 };
        let before = [
            set_role(),
            set_user(&["admin"]),
            writer("k"),
            bob(&["writer"]),
            Edit::AddToken(token),
        ];
        for edit in before.into_iter().chain([meanwhile.clone()]) {
            assert_eq!(replica.apply(None, trusted(edit)), Outcome::Done);
        }

        let permissions = vec![Permission::Write(KeyRange::key("k"))];
        let authorization = Authorization::new(author.clone(), permissions);
        let write = Authorized { authorization, command: Box::new(put(b"k", b"v")) };
        let outcome = replica.apply(None, write.into());

        assert_eq!(
            matches!(outcome, Outcome::Put(_)),
            is_applied,
            "{author:?} after {meanwhile:?}"
        );
        assert_eq!(replica.machine.metadata.revision > Revision(1), is_applied);
    }
}

/// Returns a replica on which `ada` may write `a/`, `bob` may write `b/`, and `root` all keys.
fn with_tenants() -> TestMachine {
    let mut edits = vec![set_role(), set_user(&["admin"])];
    for (name, prefix) in [("bob", "b/"), ("root", "")] {
        let permissions = vec![Permission::Write(KeyRange::prefix(prefix))];
        edits.push(Edit::SetRole { name: name.into(), permissions });

        let roles = Some([name.to_owned()].into());
        edits.push(Edit::SetUser { name: name.into(), password: PasswordChange::Keep, roles });
    }

    let mut replica = TestMachine::default();
    for edit in edits {
        assert_eq!(replica.apply(None, trusted(edit)), Outcome::Done);
    }
    replica
}

/// Applies `command` as a server does for the user `name`.
fn as_user(name: &str, command: impl Into<Command>) -> Command {
    let author = Author::User { name: name.into(), token: None };
    let authorization = Authorization::new(author, Vec::new());
    Authorized { authorization, command: Box::new(command.into()) }.into()
}

#[test]
fn the_use_of_a_lease_is_authorized_at_its_position_in_the_log() {
    let lease = LeaseId(7);
    let attach = |key: &'static str| {
        Command::Txn(Txn { then: vec![TxnOp::put_expiring(key, "v", lease)], ..Txn::default() })
    };

    for (user, keys, is_allowed) in [
        ("ada", &[][..], true),
        ("root", &[], true),
        ("bob", &[], false),
        ("bob", &["b/1"], true),
        ("bob", &["b/1", "c/1"], false),
    ] {
        for command in [attach("new"), RevokeLease { lease }.into()] {
            let mut replica = with_tenants();
            let grant = GrantLease { lease: Some(lease), ttl_millis: 1_000, for_lock: false };
            replica.apply(None, as_user("ada", grant));
            for key in keys {
                replica.apply(None, attach(key));
            }

            let outcome = replica.apply(None, as_user(user, command));
            assert_eq!(
                outcome != Outcome::Rejected(Rejection::Forbidden),
                is_allowed,
                "{user} with {keys:?}"
            );
        }
    }
}

#[test]
fn a_tenant_cannot_take_the_id_of_an_ended_lease() {
    let mut replica = with_tenants();
    let grant = |lease| GrantLease { lease, ttl_millis: 1_000, for_lock: false };
    let Outcome::LeaseGranted(lease) = replica.apply(None, as_user("ada", grant(None))) else {
        panic!("no lease was granted");
    };
    replica.apply(None, ExpireLeases { leases: vec![lease] }.into());

    let taken = replica.apply(None, as_user("bob", grant(Some(lease))));
    assert!(matches!(taken, Outcome::Rejected(_)), "{taken:?}");
    let restored = replica.apply(None, as_user("root", grant(Some(lease))));
    assert_eq!(restored, Outcome::LeaseGranted(lease));
}

impl TestMachine {
    /// Returns the user of each revision.
    fn authors(&self) -> Vec<Option<String>> {
        let changes = self.store.0.iter().filter(|((table, _), _)| *table == Table::Changes);
        changes
            .map(|(_, row)| rows::decode_header(row).unwrap().author.map(|user| user.to_string()))
            .collect()
    }
}

#[test]
fn a_lease_that_expires_removes_its_keys_for_the_user_who_attached_them() {
    let mut replica = TestMachine::default();
    replica.apply(None, trusted(set_role()));
    replica.apply(None, trusted(set_user(&["admin"])));
    let attach = |key: &'static str, lease| {
        let then = vec![TxnOp::put_expiring(key, "v", lease)];
        Command::Txn(Txn { then, ..Txn::default() })
    };
    let leases = [1, 2].map(LeaseId);
    for lease in leases {
        replica.apply(
            None,
            GrantLease { lease: Some(lease), ttl_millis: 1_000, for_lock: false }.into(),
        );
    }
    for (user, key, lease) in
        [("ada", "a", leases[0]), ("ada", "b", leases[0]), ("ada", "c", leases[1])]
    {
        replica.apply(None, by(user, attach(key, lease)));
    }
    replica.apply(None, by("bob", attach("d", leases[1])));
    replica.apply(None, ExpireLeases { leases: leases.to_vec() }.into());
    replica.apply(None, put(b"k", b"v"));
    let [ada, bob] = ["ada", "bob"].map(|user| Some(user.to_owned()));
    let attached = [ada.clone(), ada.clone(), ada.clone(), bob];
    assert_eq!(replica.authors(), [&attached[..], &[ada, None, None]].concat());
}

#[test]
fn leases_that_were_attached_by_a_huge_revision_expire_together() {
    let mut replica = TestMachine::default();
    replica.apply(None, trusted(set_role()));
    replica.apply(None, trusted(set_user(&["admin"])));

    let leases: Vec<_> = (1..=100).map(LeaseId).collect();
    for lease in &leases {
        replica.apply(
            None,
            GrantLease { lease: Some(*lease), ttl_millis: 1_000, for_lock: false }.into(),
        );
    }

    // Its row of changes is larger than a batch.
    let attached = leases.iter().map(|lease| TxnOp::put_expiring(lease.to_string(), "", *lease));
    let long_keys = (0..400).map(|number| TxnOp::put(format!("{number:012000}"), ""));
    let txn = Txn { then: attached.chain(long_keys).collect(), ..Txn::default() };
    replica.apply(None, by("ada", txn));
    assert_eq!(replica.machine.metadata.leased_keys, 100);

    replica.apply(None, ExpireLeases { leases }.into());
    assert_eq!(replica.machine.metadata.leases, 0);
}

#[test]
fn a_revision_names_the_user_who_made_it() {
    let mut replica = TestMachine::default();
    let once = Idempotent { key: "k".into(), fingerprint: 1, command: Box::new(put(b"k", b"1")) };
    replica.apply(None, by("ada", once.clone()));
    replica.apply(None, put(b"k", b"2"));
    replica.apply(None, by("bob", once));
    replica.apply(None, by("bob", delete(b"k")));
    assert_eq!(replica.authors(), [Some("ada".into()), None, Some("bob".into())]);
    let changes = replica.store.0.iter().filter(|((table, _), _)| *table == Table::Changes);
    for (_, row) in changes {
        assert_eq!(rows::decode_changes(row).unwrap().len(), 1);
    }
}

#[test]
fn a_user_has_a_limited_number_of_leases() {
    let mut replica = TestMachine::default();
    replica.apply(None, trusted(set_role()));
    replica.apply(None, trusted(set_user(&["admin"])));
    replica.change_settings(SettingsChange::LeasesPerUser(2));

    let grant = |id| GrantLease { lease: Some(LeaseId(id)), ttl_millis: 1_000, for_lock: false };
    let with_ttl = TxnOp::put_expiring("k", "v", RawExpiry::After { ttl_millis: 1_000 });
    let with_ttl = Txn { then: vec![with_ttl], ..Txn::default() };

    for (command, is_refused) in [
        (by("ada", grant(1)), false),
        (by("ada", grant(2)), false),
        (by("ada", grant(3)), true),
        (by("ada", with_ttl), false),
        (grant(4).into(), false),
        (ExpireLeases { leases: vec![LeaseId(1)] }.into(), false),
        (by("ada", grant(3)), false),
    ] {
        let outcome = replica.apply(None, command.clone());
        assert_eq!(matches!(outcome, Outcome::Rejected(_)), is_refused, "{command:?}");
        assert_eq!(replica.reload(), replica.machine);
    }
}
