//! `axon_server::Accounts`: what it changes is what clients meet.

use axon_core::{Error, KeyRange, Rejection, Store};
use axon_server::{Accounts, Permission, Token};
use axon_testkit::server::Server;
use std::time::{Duration, SystemTime};

const PASSWORD: &str = "correct horse battery";
const DAY: Duration = Duration::from_hours(24);

async fn with_admin() -> (Server, Accounts) {
    let server = Server::start().await;
    let accounts = Accounts::new(&server.cluster);
    accounts.set_role("admins", [Permission::ADMIN]).await.unwrap();

    let refused = accounts.set_user("admin", ["admins"], None).await;
    assert_eq!(refused, Err(Rejection::FirstUserNotAdmin.into()));
    assert!(accounts.set_user("admin", ["admins"], Some("short")).await.is_err());
    accounts.set_user("admin", ["admins"], Some(PASSWORD)).await.unwrap();
    (server, accounts)
}

async fn connect(server: &Server, token: &str) -> Result<Store, Error> {
    Store::connect([server.address.to_string()]).without_discovery().token(token).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_gets_a_token_for_its_keys() {
    let (server, accounts) = with_admin().await;
    let permissions = [Permission::read, Permission::write].map(|on| on(KeyRange::prefix("jobs/")));
    accounts.set_role("workers", permissions.clone()).await.unwrap();
    accounts.set_user("worker", ["workers"], None).await.unwrap();
    assert_eq!(accounts.roles().await.unwrap()["workers"], permissions);

    let first = accounts.create_token("worker", "one", DAY).await.unwrap();
    assert!(!format!("{first:?}").contains(first.secret()));
    assert!(first.expires() > SystemTime::now() + DAY / 2);
    let store = connect(&server, first.secret()).await.unwrap();
    store.put_many([("jobs/1", "v")]).await.unwrap();
    assert!(matches!(store.get_many(["jobs/1", "other"]).await, Err(Error::Forbidden { .. })));
    let all = axon_core::Op::range(KeyRange::all(), 1);
    assert!(matches!(store.txn().then([all]).commit().await, Err(Error::Forbidden { .. })));

    let again = accounts.create_token("worker", "one", DAY).await;
    assert_eq!(again.unwrap_err(), Rejection::TokenExists.into());
    let second = accounts.rotate_token("worker", "one", 2 * DAY).await.unwrap();
    assert_eq!(accounts.users().await.unwrap()["worker"].tokens["one"], second.expires());

    let works = async |token: &Token| connect(&server, token.secret()).await.is_ok();
    assert!(works(&first).await && works(&second).await);
    accounts.revoke_token("worker", "one").await.unwrap();
    assert!(!works(&first).await && !works(&second).await);

    accounts.remove_role("workers").await.unwrap();
    accounts.remove_user("worker").await.unwrap();
    assert!(accounts.users().await.unwrap().keys().eq(["admin"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_another_password_signs_a_user_out() {
    let (server, accounts) = with_admin().await;
    let login = format!(r#"{{"user":"admin","password":"{PASSWORD}"}}"#);
    let token = server.call("POST", "/v1/login", &login).await.json()["token"].clone();
    let token = token.as_str().unwrap();

    accounts.set_user("admin", ["admins"], Some(PASSWORD)).await.unwrap();
    assert!(connect(&server, token).await.is_ok());
    accounts.set_user("admin", ["admins"], Some("another password")).await.unwrap();
    assert!(matches!(connect(&server, token).await, Err(Error::Unauthenticated { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mistakes_are_refused() {
    let (_server, accounts) = with_admin().await;
    assert!(accounts.set_role("none", [Permission::read(("b".."a").into())]).await.is_err());
    assert!(accounts.set_user("ann", ["missing"], None).await.is_err());
    assert_eq!(accounts.remove_role("admins").await, Err(Rejection::NoAdminLeft.into()));

    for lifetime in [Duration::from_millis(999), Duration::MAX] {
        let error = accounts.create_token("admin", "t", lifetime).await.unwrap_err();
        assert!(matches!(error, Error::InvalidRequest { .. }), "{error}");
    }
}

#[tokio::test]
async fn a_test_cluster_can_have_users() {
    let cluster = axon_core::testing::TestCluster::start_replicas(1, |_| {}).await.unwrap();
    let accounts = Accounts::new(&cluster.replica(0));
    accounts.set_role("admins", [Permission::ADMIN]).await.unwrap();
    accounts.set_user("admin", ["admins"], Some(PASSWORD)).await.unwrap();
}
