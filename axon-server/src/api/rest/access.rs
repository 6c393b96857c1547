//! Users, roles and tokens, and signing in.

use super::openapi::responses::{QUORUM, REPLICA, WRITE, problems};
use super::params::Params;
use super::{Answer, Request, json, parameter, receive_json, require_json};
use crate::service::Call;
use crate::wire::access::{
    LoginRequest, Me, NewToken, PermissionDocument, RoleRequest, Roles, TokenRequest, Tokens,
    UserRequest, Users,
};
use crate::wire::problem::{Code, Problem};
use crate::wire::{self, Success, key};
use axon_core::access::{Access, Edit, PasswordChange, Permission};
use serde::de::DeserializeOwned;
use std::borrow::Cow;
use std::sync::Arc;

/// The largest body: a role with many long keys.
const BODY_BYTES_MAX: usize = 1 << 20;
const DAY_SECONDS: u64 = 24 * 3600;
const TOKEN_DAYS_DEFAULT: u64 = 90;
const TOKEN_DAYS_MAX: u64 = 3650;

problems! {
    AccessProblems = REPLICA;
    ListProblems = REPLICA, QUORUM;
    EditProblems = [Code::NotFound, Code::TooLarge, Code::UnsupportedMediaType], WRITE, QUORUM;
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
/// The first user must have a password and a role with the permission `admin`. From then on, every request
/// needs a token, except health checks, signing in and joining. Changing the password ends the sessions of the user.
#[utoipa::path(
    put, path = "/v1/users/{name}", tag = "access", operation_id = "put_user",
    params(("name" = String, Path, description = "Up to 64 letters, digits, `-`, `_`, `.` and `@`.")),
    request_body = UserRequest,
    responses((status = 200, description = "The user exists.", body = Success), EditProblems),
)]
pub(crate) async fn put_user(call: Arc<Call>, request: Request) -> Answer {
    let name = key::text(parameter(&call, &request))?.into_owned();
    let expected = r#"{"password":"...","roles":["..."]}"#;
    let request: UserRequest = receive(&call, request, expected).await?;
    let password = match request.password {
        None => PasswordChange::Keep,
        Some(None) => PasswordChange::Replace(None),
        Some(Some(password)) => {
            let hash = call.passwords.hash(password, call.options.password_length_min.get());
            let hash = hash.await.map_err(Problem::bad_request)?;
            PasswordChange::Replace(Some(hash))
        }
    };
    let edit = Edit::SetUser { name, password, roles: request.roles };
    apply(&call, edit).await
}

/// Removes a user with all tokens.
///
/// The last administrator can only be removed as the last user. Then permissions are no longer checked.
#[utoipa::path(
    delete, path = "/v1/users/{name}", tag = "access", operation_id = "delete_user",
    params(("name" = String, Path, description = "The name of the user.")),
    responses((status = 200, description = "The user is removed.", body = Success), EditProblems),
)]
pub(crate) async fn delete_user(call: Arc<Call>, request: Request) -> Answer {
    let name = key::text(parameter(&call, &request))?.into_owned();
    apply(&call, Edit::RemoveUser(name)).await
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
    params(("name" = String, Path, description = "Up to 64 letters, digits, `-`, `_`, `.` and `@`.")),
    request_body = RoleRequest<'_>,
    responses((status = 200, description = "The role exists.", body = Success), EditProblems),
)]
pub(crate) async fn put_role(call: Arc<Call>, request: Request) -> Answer {
    let name = key::text(parameter(&call, &request))?.into_owned();
    let expected = r#"{"permissions":[{"allow":"read","prefix":"..."}]}"#;
    require_json(request.headers())?;
    let received = call.receive(request.into_body(), BODY_BYTES_MAX).await?;
    let request: RoleRequest<'_> =
        wire::parse_object(received.bytes(), expected).map_err(Problem::bad_request)?;
    let permissions = request.permissions.into_iter().enumerate().map(|(at, permission)| {
        permission.permission().map_err(|reason| {
            Problem::bad_request(format!("the permission {at} is malformed: {reason}"))
        })
    });
    let permissions = permissions.collect::<Result<_, _>>()?;
    let edit = Edit::SetRole { name, permissions };
    apply(&call, edit).await
}

/// Removes a role, also from its users.
#[utoipa::path(
    delete, path = "/v1/roles/{name}", tag = "access", operation_id = "delete_role",
    params(("name" = String, Path, description = "The name of the role.")),
    responses((status = 200, description = "The role is removed.", body = Success), EditProblems),
)]
pub(crate) async fn delete_role(call: Arc<Call>, request: Request) -> Answer {
    let name = key::text(parameter(&call, &request))?.into_owned();
    apply(&call, Edit::RemoveRole(name)).await
}

/// Lists the tokens of the caller. An administrator can list those of others.
#[utoipa::path(
    get, path = "/v1/tokens", tag = "access", operation_id = "tokens",
    params(("user" = Option<String>, Query, description = "The name of another user, or `*` for all users.")),
    responses((status = 200, description = "The tokens.", body = Tokens<'_>), ListProblems),
)]
pub(crate) async fn tokens(call: Arc<Call>, request: Request) -> Answer {
    let mut params = Params::parse(request.uri().query())?;
    let user = params.text("user")?;
    params.finish()?;
    let user = user.or_else(|| call.caller.name().is_none().then(|| "*".into()));
    let user = user_or_self(&call, user).await?;
    let access = latest_access(&call).await?;
    let tokens = access.tokens.iter().filter(|(_, token)| user == "*" || token.user == user);
    Ok(json(&Tokens::new(tokens)))
}

/// Creates a token for the caller, or as an administrator for another user.
///
/// To rotate a token, create another one with the same name: the previous one stays valid for an hour.
/// A request with a named token or a client certificate cannot create one for the same user.
#[utoipa::path(
    post, path = "/v1/tokens", tag = "access", operation_id = "create_token",
    request_body = TokenRequest,
    responses((status = 200, description = "The token.", body = NewToken), EditProblems),
)]
pub(crate) async fn create_token(call: Arc<Call>, request: Request) -> Answer {
    let request: TokenRequest = receive(&call, request, r#"{"name":"..."}"#).await?;
    let user = user_or_self(&call, request.user).await?;
    let days = request.expires_in_days.unwrap_or(TOKEN_DAYS_DEFAULT);
    if !(1..=TOKEN_DAYS_MAX).contains(&days) {
        let reason = format!("`expires_in_days` must be a number from 1 to {TOKEN_DAYS_MAX}");
        return Err(Problem::bad_request(reason));
    }
    call.acts_on(format!("{user}/{}", request.name));
    let (author, name) = (call.caller.author(), Some(request.name));
    Ok(json(&call.create_token(author, user, name, days * DAY_SECONDS).await?))
}

/// Removes the tokens with a name.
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
    let (user, name) = (next()?, next()?);
    let user = user_or_self(&call, Some(user)).await?;
    apply(&call, Edit::RemoveToken { user, name }).await
}

/// Signs in with a password. Returns a token that is valid for 12 hours.
#[utoipa::path(
    post, path = "/v1/login", tag = "access", operation_id = "login",
    request_body = LoginRequest,
    responses((status = 200, description = "The token.", body = NewToken), LoginProblems),
)]
pub(crate) async fn login(call: Arc<Call>, request: Request) -> Answer {
    let request: LoginRequest =
        receive(&call, request, r#"{"user":"...","password":"..."}"#).await?;
    Ok(json(&call.sign_in(request.user, request.password).await?))
}

/// Ends the session of this request. A named token stays valid, because other programs may share
/// it.
#[utoipa::path(
    post, path = "/v1/logout", tag = "access", operation_id = "logout",
    responses((status = 200, description = "The session has ended.", body = Success), EditProblems),
)]
pub(crate) async fn logout(call: Arc<Call>, _: Request) -> Answer {
    match call.caller.session() {
        Some(token) => apply(&call, Edit::Revoke(token)).await,
        None => Ok(json(&Success::PLAIN)),
    }
}

/// Returns the authenticated user and their permissions.
#[utoipa::path(
    get, path = "/v1/me", tag = "access", operation_id = "me",
    responses((status = 200, description = "The user.", body = Me<'_>), AccessProblems),
)]
pub(crate) async fn me(call: Arc<Call>, _: Request) -> Answer {
    let access = call.cluster.access()?;
    let permissions = call.caller.name().into_iter().flat_map(|name| access.permissions(name));
    Ok(json(&Me {
        user: call.caller.name().map(|name| Cow::Borrowed(&**name)),
        unrestricted: call.caller.name().is_none(),
        enforced: access.is_enforced(),
        permissions: permissions.map(PermissionDocument::new).collect(),
    }))
}

async fn receive<T: DeserializeOwned>(
    call: &Call,
    request: Request,
    expected: &str,
) -> Result<T, Problem> {
    receive_json(call, request, BODY_BYTES_MAX, |body| wire::parse_object(body, expected)).await
}

/// Returns the user whose tokens are meant: `user`, which only an administrator may choose, or the caller.
async fn user_or_self(call: &Call, user: Option<String>) -> Result<String, Problem> {
    let missing = || Problem::bad_request("`user` is missing: the request is not from a user");
    let user = user.or_else(|| call.caller.name().map(ToString::to_string)).ok_or_else(missing)?;
    if !call.caller.is(&user) {
        call.authorize(&[Permission::Admin]).await?;
    }
    Ok(user)
}

async fn apply(call: &Call, edit: Edit) -> Answer {
    call.edit_access(edit).await?;
    Ok(json(&Success::PLAIN))
}

/// Returns the users, roles and tokens with every change that was acknowledged before.
async fn latest_access(call: &Call) -> Result<Arc<Access>, Problem> {
    call.latest_snapshot().await?;
    Ok(call.cluster.access()?)
}
