//! Users, roles and tokens, and signing in.
//!
//! Everything but signing in and a user's own tokens needs the permission `admin`. Each change is recorded in
//! the audit log.

use crate::api::rest::openapi::responses::{QUORUM, REPLICA, WRITE, problems};
use crate::api::rest::params::Params;
use crate::api::rest::{json, require_json};
use crate::auth::audit;
use crate::auth::caller::{Caller, unix_seconds};
use crate::auth::guard::{Token, random_digits, unauthorized};
use crate::net::receive;
use crate::service::node::Shared;
use crate::wire::access::{
    LoginRequest, Me, NewToken, PermissionDocument, RoleRequest, Roles, TokenRequest, Tokens,
    UserRequest, Users,
};
use crate::wire::problem::{Code, Problem};
use crate::wire::{self, Success};
use axon_core::Error;
use axon_core::access::reason::{NO_ROLE, NO_TOKEN, NO_USER};
use axon_core::access::{self, Edit, PasswordChange, Permission};
use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderMap, Response};
use std::borrow::Cow;
use std::sync::Arc;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// The largest body: a role with many long keys.
const BODY_BYTES_MAX: usize = 1 << 20;
/// How long a user stays signed in.
const SESSION_SECONDS: u64 = 12 * 3600;
const DAY_SECONDS: u64 = 24 * 3600;
const TOKEN_DAYS_DEFAULT: u64 = 90;
const TOKEN_DAYS_MAX: u64 = 3650;

problems! {
    AccessProblems = REPLICA;
    EditProblems = [Code::NotFound, Code::TooLarge, Code::UnsupportedMediaType], WRITE, QUORUM;
    LoginProblems = [Code::TooLarge, Code::UnsupportedMediaType], WRITE, QUORUM;
}

/// The routes of users, roles and tokens.
pub(crate) fn routes() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::new()
        .routes(routes!(users))
        .routes(routes!(put_user, delete_user))
        .routes(routes!(roles))
        .routes(routes!(put_role, delete_role))
        .routes(routes!(tokens, create_token))
        .routes(routes!(delete_token))
        .routes(routes!(login))
        .routes(routes!(logout))
        .routes(routes!(me))
}

type Answer = Result<Response<Body>, Problem>;

/// Lists the users.
#[utoipa::path(
    get, path = "/v1/users", tag = "access", operation_id = "users",
    responses((status = 200, description = "The users.", body = Users<'_>), AccessProblems),
)]
async fn users(State(shared): State<Arc<Shared>>) -> Answer {
    Ok(json(&Users::new(&*shared.cluster.access()?)))
}

/// Creates or changes a user.
///
/// The first user must have a password and a role with the permission `admin`. From then on, every request
/// except `/livez`, `/readyz` and `/v1/login` needs a token. Changing the password ends the sessions of the user.
#[utoipa::path(
    put, path = "/v1/users/{name}", tag = "access", operation_id = "put_user",
    params(("name" = String, Path, description = "Up to 64 letters, digits, `-`, `_`, `.` and `@`.")),
    request_body = UserRequest,
    responses((status = 200, description = "The user exists.", body = Success), EditProblems),
)]
async fn put_user(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let received = receive(&shared, &headers, body).await?;
    let expected = r#"{"password":"...","roles":["..."]}"#;
    let request: UserRequest = parse(received.bytes(), expected)?;
    let password = match request.password {
        None => PasswordChange::Keep,
        Some(None) => PasswordChange::Replace(None),
        Some(Some(password)) => {
            let hash = shared.passwords.hash(password).await.map_err(Problem::bad_request)?;
            PasswordChange::Replace(Some(hash))
        }
    };
    let edit = Edit::SetUser { name: name.clone(), password, roles: request.roles };
    apply(&shared, &caller, edit, "put_user", &name).await
}

/// Removes a user with all tokens.
///
/// The last administrator can only be removed as the last user. Then permissions are no longer checked.
#[utoipa::path(
    delete, path = "/v1/users/{name}", tag = "access", operation_id = "delete_user",
    params(("name" = String, Path, description = "The name of the user.")),
    responses((status = 200, description = "The user is removed.", body = Success), EditProblems),
)]
async fn delete_user(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Answer {
    apply(&shared, &caller, Edit::RemoveUser(name.clone()), "delete_user", &name).await
}

/// Lists the roles with their permissions.
#[utoipa::path(
    get, path = "/v1/roles", tag = "access", operation_id = "roles",
    responses((status = 200, description = "The roles.", body = Roles<'_>), AccessProblems),
)]
async fn roles(State(shared): State<Arc<Shared>>) -> Answer {
    Ok(json(&Roles::new(&*shared.cluster.access()?)))
}

/// Creates or replaces a role.
#[utoipa::path(
    put, path = "/v1/roles/{name}", tag = "access", operation_id = "put_role",
    params(("name" = String, Path, description = "Up to 64 letters, digits, `-`, `_`, `.` and `@`.")),
    request_body = RoleRequest<'_>,
    responses((status = 200, description = "The role exists.", body = Success), EditProblems),
)]
async fn put_role(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let received = receive(&shared, &headers, body).await?;
    let expected = r#"{"permissions":[{"allow":"read","prefix":"..."}]}"#;
    let request: RoleRequest<'_> = parse(received.bytes(), expected)?;
    let permissions = request.permissions.into_iter().enumerate().map(|(at, permission)| {
        permission.permission().map_err(|reason| {
            Problem::bad_request(format!("the permission {at} is malformed: {reason}"))
        })
    });
    let permissions = permissions.collect::<Result<_, _>>()?;
    let edit = Edit::SetRole { name: name.clone(), permissions };
    apply(&shared, &caller, edit, "put_role", &name).await
}

/// Removes a role, also from its users.
#[utoipa::path(
    delete, path = "/v1/roles/{name}", tag = "access", operation_id = "delete_role",
    params(("name" = String, Path, description = "The name of the role.")),
    responses((status = 200, description = "The role is removed.", body = Success), EditProblems),
)]
async fn delete_role(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Answer {
    apply(&shared, &caller, Edit::RemoveRole(name.clone()), "delete_role", &name).await
}

/// Lists the tokens of the user who requests them. An administrator can list those of others.
#[utoipa::path(
    get, path = "/v1/tokens", tag = "access", operation_id = "tokens",
    params(("user" = Option<String>, Query, description = "The name of another user, or `*` for all users.")),
    responses((status = 200, description = "The tokens.", body = Tokens<'_>), AccessProblems),
)]
async fn tokens(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    RawQuery(query): RawQuery,
) -> Answer {
    let mut params = Params::parse(query.as_deref())?;
    let user = params.text("user")?;
    params.finish()?;
    let user = user_or_self(&caller, user.or_else(|| caller.name().is_none().then(|| "*".into())));
    let user = user.await?;
    let access = shared.cluster.access()?;
    let tokens = access.tokens.iter().filter(|(_, token)| user == "*" || token.user == user);
    Ok(json(&Tokens::new(tokens)))
}

/// Creates a token for the user who requests it, or as an administrator for another user.
///
/// To replace a token, create another one with the same name: the previous one stays valid for an hour.
#[utoipa::path(
    post, path = "/v1/tokens", tag = "access", operation_id = "create_token",
    request_body = TokenRequest,
    responses((status = 200, description = "The token.", body = NewToken), EditProblems),
)]
async fn create_token(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let received = receive(&shared, &headers, body).await?;
    let request: TokenRequest = parse(received.bytes(), r#"{"name":"..."}"#)?;
    let user = user_or_self(&caller, request.user).await?;
    let days = request.expires_in_days.unwrap_or(TOKEN_DAYS_DEFAULT);
    if !(1..=TOKEN_DAYS_MAX).contains(&days) {
        let reason = format!("`expires_in_days` must be a number from 1 to {TOKEN_DAYS_MAX}");
        return Err(Problem::bad_request(reason));
    }
    let object = format!("{user}/{}", request.name);
    let token = new_token(&shared, user, Some(request.name), days * DAY_SECONDS).await?;
    audit::record(&caller, "create_token", &object);
    Ok(json(&token))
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
async fn delete_token(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    Path((user, name)): Path<(String, String)>,
) -> Answer {
    let user = user_or_self(&caller, Some(user)).await?;
    let object = format!("{user}/{name}");
    apply(&shared, &caller, Edit::RemoveToken { user, name }, "delete_token", &object).await
}

/// Signs in with a password. Returns a token that is valid for 12 hours.
#[utoipa::path(
    post, path = "/v1/login", tag = "access", operation_id = "login",
    request_body = LoginRequest,
    responses((status = 200, description = "The token.", body = NewToken), LoginProblems),
)]
async fn login(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let received = receive(&shared, &headers, body).await?;
    let request: LoginRequest = parse(received.bytes(), r#"{"user":"...","password":"..."}"#)?;
    Ok(json(&sign_in(&shared, &caller, request.user, request.password).await?))
}

/// Returns a token for a user who has a password.
pub(crate) async fn sign_in(
    shared: &Shared,
    caller: &Caller,
    user: String,
    password: String,
) -> Result<NewToken, Problem> {
    // A user who was just created on another node can sign in here.
    shared.store.snapshot().await?;
    let access = shared.cluster.access()?;
    let hash = access.users.get(&user).and_then(|user| user.password.clone());
    if !shared.passwords.verify(caller.address(), password.into_bytes(), hash).await? {
        audit::refused(caller, "wrong user or password");
        return Err(unauthorized("the user or the password is wrong"));
    }
    let token = new_token(shared, user.clone(), None, SESSION_SECONDS).await?;
    audit::record(caller, "login", &user);
    Ok(token)
}

/// Revokes the token of this request.
#[utoipa::path(
    post, path = "/v1/logout", tag = "access", operation_id = "logout",
    responses((status = 200, description = "The token is no longer valid.", body = Success), EditProblems),
)]
async fn logout(State(shared): State<Arc<Shared>>, Extension(caller): Extension<Caller>) -> Answer {
    match caller.token() {
        Some(token) => apply(&shared, &caller, Edit::Revoke(token), "logout", "").await,
        None => Ok(json(&Success::PLAIN)),
    }
}

/// Returns who sends the request, and what they may do.
#[utoipa::path(
    get, path = "/v1/me", tag = "access", operation_id = "me",
    responses((status = 200, description = "The user.", body = Me<'_>), AccessProblems),
)]
async fn me(State(shared): State<Arc<Shared>>, Extension(caller): Extension<Caller>) -> Answer {
    let access = shared.cluster.access()?;
    let permissions = caller.name().into_iter().flat_map(|name| access.permissions(name));
    Ok(json(&Me {
        user: caller.name().map(Cow::Borrowed),
        unrestricted: caller.name().is_none(),
        enforced: access.is_enforced(),
        permissions: permissions.map(PermissionDocument::new).collect(),
    }))
}

async fn receive<'a>(
    shared: &'a Shared,
    headers: &HeaderMap,
    body: Body,
) -> Result<receive::Received<'a>, Problem> {
    require_json(headers)?;
    receive::receive(body, BODY_BYTES_MAX, shared.options.body_timeout, &shared.bodies).await
}

fn parse<'a, T: serde::Deserialize<'a>>(body: &'a [u8], expected: &str) -> Result<T, Problem> {
    wire::parse_object(body, expected).map_err(Problem::bad_request)
}

/// Returns the user whose tokens are meant: `user`, which only an administrator may choose, or the caller.
async fn user_or_self(caller: &Caller, user: Option<String>) -> Result<String, Problem> {
    match (user, caller.name()) {
        (None, Some(own)) => Ok(own.to_owned()),
        (None, None) => {
            Err(Problem::bad_request("`user` is missing: the request is not from a user"))
        }
        (Some(user), own) => {
            if own != Some(&user) {
                caller.may(|| vec![Permission::Admin]).await?;
            }
            Ok(user)
        }
    }
}

/// Creates a token and returns its text.
async fn new_token(
    shared: &Shared,
    user: String,
    name: Option<String>,
    seconds: u64,
) -> Result<NewToken, Problem> {
    let text = format!("axon_{}", random_digits());
    let digest = Token::digest(text.as_bytes()).expect("it is short enough");
    let created = unix_seconds();
    let expires = created + seconds;
    let token = access::NewToken { digest, user, name, created, seconds };
    shared.cluster.edit_access(Edit::AddToken(token)).await.map_err(problem)?;
    Ok(NewToken { token: text, expires: expires * 1000 })
}

async fn apply(shared: &Shared, caller: &Caller, edit: Edit, action: &str, object: &str) -> Answer {
    shared.cluster.edit_access(edit).await.map_err(problem)?;
    audit::record(caller, action, object);
    Ok(json(&Success::PLAIN))
}

/// A rejected edit of something that does not exist is answered 404.
fn problem(error: Error) -> Problem {
    match error {
        Error::Refused { reason } if [NO_USER, NO_ROLE, NO_TOKEN].contains(&&*reason) => {
            Problem::new(Code::NotFound, reason)
        }
        error => error.into(),
    }
}
