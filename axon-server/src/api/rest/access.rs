//! Users, roles and tokens, and signing in.
//!
//! Creating a user here switches permissions on, so that nobody ends up with an open cluster by
//! mistake. In etcd's API that is a separate step.

use super::conditions;
use super::openapi::responses::{PRECONDITION, QUORUM, REPLICA, WRITE, problems};
use super::params::Params;
use super::{Answer, Request, json, path_parameter, receive_json};
use crate::auth::tokens::{DAY_SECONDS, TOKEN_DAYS_MAX};
use crate::service::Call;
use crate::wire::access::{
    AuthenticationRequest, ClusterIdentity, LoginRequest, Me, NewToken, PasswordRequest,
    PermissionDocument, RoleRequest, Roles, TokenRequest, Tokens, UserRequest, Users,
};
use crate::wire::problem::{Code, Problem};
use crate::wire::{self, Success, key};
use axon_core::Rejection;
use axon_core::access::{Access, Amendment, Edit, PasswordChange, Permission, Precondition};
use serde::de::DeserializeOwned;
use std::borrow::Cow;
use std::sync::Arc;

/// The largest body: a role with many long keys.
const BODY_BYTES_MAX: usize = 1 << 20;
/// The value of `user` that lists the tokens of all users.
const ALL_USERS: &str = "*";
const TOKEN_DAYS_DEFAULT: u64 = 90;

problems! {
    AccessProblems = REPLICA;
    ListProblems = REPLICA, QUORUM;
    EditProblems = [Code::NotFound, Code::TooLarge, Code::UnsupportedMediaType], WRITE, QUORUM;
    TokenProblems = [Code::AlreadyExists, Code::NotFound, Code::TooLarge, Code::UnsupportedMediaType], WRITE, QUORUM;
    ConditionalProblems = [Code::TooLarge, Code::UnsupportedMediaType], PRECONDITION, WRITE, QUORUM;
    LoginProblems = [Code::TooLarge, Code::UnsupportedMediaType], WRITE, QUORUM;
}

/// Lists the users.
#[utoipa::path(
    get, path = "/v1/users", tag = "access", operation_id = "users",
    responses((status = 200, description = "The users.", body = Users<'_>), ListProblems),
)]
pub(crate) async fn users(call: Arc<Call>, _: Request) -> Answer {
    Ok(json(&Users::new(&*latest_access(&call).await?)))
}

/// Creates or changes a user.
///
/// The first user must have a password and a role with the `admin` permission. From then on, every
/// request needs a token, except health checks, signing in and joining. Changing the password
/// revokes the user's login tokens.
#[utoipa::path(
    put, path = "/v1/users/{name}", tag = "access", operation_id = "put_user",
    params(
        ("name" = String, Path, description = "Up to 64 letters, digits, `-`, `_`, `.` and `@`. A new name cannot be `.` or `..`."),
        ("If-None-Match" = Option<String>, Header, description = "`*`: fails with `already_exists` if the user exists."),
        ("If-Match" = Option<String>, Header, description = "The `etag` that the user must have, or `*` for any. Fails with `not_found` if the user does not exist."),
    ),
    request_body(content = UserRequest,
        example = json!({"password": "correct horse battery", "roles": ["admin"]})),
    responses((status = 200, description = "The user was created or updated.", body = Success), ConditionalProblems),
)]
pub(crate) async fn put_user(call: Arc<Call>, request: Request) -> Answer {
    let name = path_name(&call, &request)?;
    let precondition = conditions::precondition(request.headers())?;
    let expected = r#"{"password":"...","roles":["..."]}"#;
    let request: UserRequest = receive(&call, request, expected).await?;

    // An absent field keeps the password, and `null` removes it.
    let password = match request.password {
        None => PasswordChange::Keep,
        Some(None) => PasswordChange::Replace(None),
        Some(Some(password)) => PasswordChange::Replace(Some(call.hash_password(password).await?)),
    };

    apply_with(&call, precondition, Edit::SetUser { name, password, roles: request.roles }).await
}

/// Removes a user and all of their tokens.
///
/// While permissions are enforced, the last administrator with a password cannot be removed.
#[utoipa::path(
    delete, path = "/v1/users/{name}", tag = "access", operation_id = "delete_user",
    params(
        ("name" = String, Path, description = "The name of the user."),
        ("If-Match" = Option<String>, Header, description = "The `etag` that the user must have, or `*` for any. Fails with `not_found` if the user does not exist."),
    ),
    responses((status = 200, description = "The user was removed.", body = Success), ConditionalProblems),
)]
pub(crate) async fn delete_user(call: Arc<Call>, request: Request) -> Answer {
    let name = path_name(&call, &request)?;
    let precondition = conditions::precondition(request.headers())?;
    apply_with(&call, precondition, Edit::RemoveUser(name)).await
}

/// Turns authentication on or off. Users, roles and tokens stay.
///
/// Turning it on requires an administrator with a password.
#[utoipa::path(
    put, path = "/v1/authentication", tag = "access", operation_id = "put_authentication",
    request_body(content = AuthenticationRequest,
        example = json!({"enforced": true})),
    responses((status = 200, description = "The change was made.", body = Success), LoginProblems),
)]
pub(crate) async fn put_authentication(call: Arc<Call>, request: Request) -> Answer {
    let AuthenticationRequest { enforced } =
        receive(&call, request, r#"{"enforced":true}"#).await?;

    call.set_audit_object(if enforced { "on" } else { "off" });
    apply(&call, Edit::Amend(Amendment::Enforce(enforced))).await
}

/// Lists the roles with their permissions.
#[utoipa::path(
    get, path = "/v1/roles", tag = "access", operation_id = "roles",
    responses((status = 200, description = "The roles.", body = Roles<'_>), ListProblems),
)]
pub(crate) async fn roles(call: Arc<Call>, _: Request) -> Answer {
    Ok(json(&Roles::new(&*latest_access(&call).await?)))
}

/// Creates or replaces a role.
#[utoipa::path(
    put, path = "/v1/roles/{name}", tag = "access", operation_id = "put_role",
    params(
        ("name" = String, Path, description = "Up to 64 letters, digits, `-`, `_`, `.` and `@`. A new name cannot be `.` or `..`."),
        ("If-None-Match" = Option<String>, Header, description = "`*`: fails with `already_exists` if the role exists."),
        ("If-Match" = Option<String>, Header, description = "The `etag` that the role must have, or `*` for any. Fails with `not_found` if the role does not exist."),
    ),
    request_body(content = RoleRequest<'_>,
        examples(
            ("A team" = (value = json!({"permissions": [{"allow": "read", "prefix": "shop/"}, {"allow": "write", "prefix": "shop/"}]}))),
            ("The first administrator" = (value = json!({"permissions": [{"allow": "admin"}]}))),
        )),
    responses((status = 200, description = "The role was created or replaced.", body = Success), ConditionalProblems),
)]
pub(crate) async fn put_role(call: Arc<Call>, request: Request) -> Answer {
    let name = path_name(&call, &request)?;
    let precondition = conditions::precondition(request.headers())?;

    let permissions = receive_json(&call, request, BODY_BYTES_MAX, parse_permissions).await?;
    apply_with(&call, precondition, Edit::SetRole { name, permissions }).await
}

/// Returns the permissions in the body of a role.
fn parse_permissions(body: &[u8]) -> Result<Vec<Permission>, String> {
    let expected = r#"{"permissions":[{"allow":"read","prefix":"..."}]}"#;
    let request: RoleRequest<'_> = wire::parse_object(body, expected)?;

    let mut permissions = Vec::new();
    for (at, document) in request.permissions.into_iter().enumerate() {
        let malformed = |reason| format!("the permission {at} is malformed: {reason}");
        permissions.push(document.permission().map_err(malformed)?);
    }
    Ok(permissions)
}

/// Removes a role and revokes it from all users.
#[utoipa::path(
    delete, path = "/v1/roles/{name}", tag = "access", operation_id = "delete_role",
    params(
        ("name" = String, Path, description = "The name of the role."),
        ("If-Match" = Option<String>, Header, description = "The `etag` that the role must have, or `*` for any. Fails with `not_found` if the role does not exist."),
    ),
    responses((status = 200, description = "The role was removed.", body = Success), ConditionalProblems),
)]
pub(crate) async fn delete_role(call: Arc<Call>, request: Request) -> Answer {
    let name = path_name(&call, &request)?;
    let precondition = conditions::precondition(request.headers())?;
    apply_with(&call, precondition, Edit::RemoveRole(name)).await
}

/// Lists the caller's tokens. Administrators can also list other users' tokens.
#[utoipa::path(
    get, path = "/v1/tokens", tag = "access", operation_id = "tokens",
    params(("user" = Option<String>, Query, description = "The name of another user, or `*` for all users.")),
    responses((status = 200, description = "The tokens.", body = Tokens<'_>), ListProblems),
)]
pub(crate) async fn tokens(call: Arc<Call>, request: Request) -> Answer {
    let mut params = Params::parse(request.uri().query())?;
    let user = params.text("user")?;
    params.finish()?;

    // A caller who is not a user has no tokens, and sees those of all users by default.
    let user = match user {
        None if call.user().is_none() => Some(ALL_USERS.to_owned()),
        user => user,
    };
    let user = user_or_self(&call, user).await?;

    let access = latest_access(&call).await?;
    let tokens = access.tokens.iter().filter(|(_, token)| user == ALL_USERS || token.user == user);
    Ok(json(&Tokens::new(tokens)))
}

/// Creates a token for the caller. Administrators can also create tokens for other users.
///
/// The name must be unused unless `rotate` is set. With `rotate`, the new token replaces the
/// existing token of that name, which stays valid for an hour. A request authenticated with a named
/// token or a client certificate cannot create a token for the same user.
#[utoipa::path(
    post, path = "/v1/tokens", tag = "access", operation_id = "create_token",
    request_body(content = TokenRequest,
        example = json!({"name": "ci", "expires_in_days": 30})),
    responses((status = 200, description = "The token.", body = NewToken), TokenProblems),
)]
pub(crate) async fn create_token(call: Arc<Call>, request: Request) -> Answer {
    let request: TokenRequest = receive(&call, request, r#"{"name":"..."}"#).await?;
    let user = user_or_self(&call, request.user).await?;

    let days = match request.expires_in_days {
        Some(days) => days,
        None if request.rotate => days_of_token(&call, &user, &request.name).await?,
        None => TOKEN_DAYS_DEFAULT,
    };
    if !(1..=TOKEN_DAYS_MAX).contains(&days) {
        let reason = format!("`expires_in_days` must be a number from 1 to {TOKEN_DAYS_MAX}");
        return Err(Problem::bad_request(reason));
    }

    call.set_audit_object(format!("{user}/{}", request.name));
    let precondition = if request.rotate { Precondition::Present } else { Precondition::Absent };
    let token = call.create_token(user, request.name, days * DAY_SECONDS, precondition).await?;
    Ok(json(&token))
}

/// Returns for how many days the latest token `name` of `user` was created.
async fn days_of_token(call: &Call, user: &str, name: &str) -> Result<u64, Problem> {
    let access = latest_access(call).await?;
    let tokens = access.tokens.of(user, Some(name)).map(|digest| &access.tokens[&digest]);

    // A token that was replaced expires early, so the latest one expires last.
    let latest = tokens.max_by_key(|token| token.expires);
    let token = latest.ok_or(Rejection::TokenNotFound)?;
    Ok(token.expires.saturating_sub(token.created).div_ceil(DAY_SECONDS))
}

/// Removes the tokens with the given name.
#[utoipa::path(
    delete, path = "/v1/tokens/{user}/{name}", tag = "access", operation_id = "delete_token",
    params(
        ("user" = String, Path, description = "The name of the user."),
        ("name" = String, Path, description = "The name of the token."),
    ),
    responses((status = 200, description = "The token is no longer valid.", body = Success), EditProblems),
)]
pub(crate) async fn delete_token(call: Arc<Call>, request: Request) -> Answer {
    let mut names = call.route.parameters(request.uri().path()).map(key::text);
    let mut next = || names.next().expect("the path has two").map(Cow::into_owned);
    let user = next()?;
    let name = next()?;

    let user = user_or_self(&call, Some(user)).await?;
    apply(&call, Edit::RemoveToken { user, name }).await
}

/// Signs in with a password. Returns a token that expires after 12 hours of inactivity.
#[utoipa::path(
    post, path = "/v1/login", tag = "access", operation_id = "login",
    request_body(content = LoginRequest,
        example = json!({"user": "ada", "password": "correct horse battery"})),
    responses((status = 200, description = "The token.", body = NewToken), LoginProblems),
)]
pub(crate) async fn login(call: Arc<Call>, request: Request) -> Answer {
    let request: LoginRequest =
        receive(&call, request, r#"{"user":"...","password":"..."}"#).await?;
    Ok(json(&call.sign_in(request.user, request.password).await?))
}

/// Revokes the login token used for this request. A named token stays valid, because other programs
/// may share it.
#[utoipa::path(
    post, path = "/v1/logout", tag = "access", operation_id = "logout",
    responses((status = 200, description = "The login token was revoked.", body = Success), EditProblems),
)]
pub(crate) async fn logout(call: Arc<Call>, _: Request) -> Answer {
    match call.caller.login_token() {
        Some(token) => apply(&call, Edit::Revoke(token)).await,
        None => Ok(json(&Success::PLAIN)),
    }
}

/// Returns the authenticated user, their permissions, and the cluster. Works without a quorum.
#[utoipa::path(
    get, path = "/v1/me", tag = "access", operation_id = "me",
    responses((status = 200, description = "The user.", body = Me<'_>), AccessProblems),
)]
pub(crate) async fn me(call: Arc<Call>, _: Request) -> Answer {
    let access = call.cluster.access()?;
    let permissions = call.user().into_iter().flat_map(|name| access.permissions(name));

    // A node that is still joining has no settings yet.
    let name = call.cluster.settings().map(|settings| settings.name).unwrap_or_default();
    let cluster = ClusterIdentity::new(call.origin().cluster_id.to_string(), name);

    Ok(json(&Me {
        user: call.user().map(Cow::Borrowed),
        unrestricted: call.user().is_none(),
        enforced: access.is_enforced(),
        permissions: permissions.map(PermissionDocument::new).collect(),
        cluster,
    }))
}

/// Changes the caller's own password.
///
/// This revokes all of the user's login tokens and returns a new one. Named tokens stay valid.
#[utoipa::path(
    put, path = "/v1/me/password", tag = "access", operation_id = "change_password",
    request_body(content = PasswordRequest,
        example = json!({"current_password": "correct horse battery", "password": "another long password"})),
    responses((status = 200, description = "The new login token.", body = NewToken), LoginProblems),
)]
pub(crate) async fn change_password(call: Arc<Call>, request: Request) -> Answer {
    let expected = r#"{"current_password":"...","password":"..."}"#;
    let PasswordRequest { current_password, password } = receive(&call, request, expected).await?;
    let Some(user) = call.user() else {
        return Err(Problem::bad_request("the request is not authenticated as a user"));
    };

    Ok(json(&call.change_password(user.into(), &current_password, password).await?))
}

/// Returns the name of the user or the role in the path.
fn path_name(call: &Call, request: &Request) -> Result<String, Problem> {
    Ok(key::text(path_parameter(call, request))?.into_owned())
}

/// Receives a JSON object. `expected` shows its shape in the error.
async fn receive<T: DeserializeOwned>(
    call: &Call,
    request: Request,
    expected: &str,
) -> Result<T, Problem> {
    receive_json(call, request, BODY_BYTES_MAX, |body| wire::parse_object(body, expected)).await
}

/// Returns the user whose tokens are meant: `user`, or by default the caller. Only an administrator
/// may name another user.
async fn user_or_self(call: &Call, user: Option<String>) -> Result<String, Problem> {
    let missing =
        || Problem::bad_request("`user` is missing: the request is not authenticated as a user");
    let user = user.or_else(|| call.user().map(str::to_owned)).ok_or_else(missing)?;

    if !call.caller.is(&user) {
        call.authorize(&[Permission::Admin]).await?;
    }
    Ok(user)
}

async fn apply(call: &Call, edit: Edit) -> Answer {
    call.edit_access(edit).await?;
    Ok(json(&Success::PLAIN))
}

/// Applies `edit`, restricted to the `precondition` of the request if that has one.
async fn apply_with(call: &Call, precondition: Option<Precondition>, edit: Edit) -> Answer {
    match precondition {
        Some(precondition) => apply(call, edit.only(precondition)).await,
        None => apply(call, edit).await,
    }
}

/// Returns the users, roles and tokens with every change that was acknowledged before.
async fn latest_access(call: &Call) -> Result<Arc<Access>, Problem> {
    call.read_barrier().await?;
    Ok(call.cluster.access()?)
}
