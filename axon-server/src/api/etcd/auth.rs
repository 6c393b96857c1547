//! The `Auth` service, on Axon's own users and roles.
//!
//! As in etcd, users and roles are prepared first and take effect with `AuthEnable`. The role `root` is created with
//! all permissions. Each change is recorded in the audit log.

use super::access::Client;
use super::convert::{current_header, range};
use super::messages::{
    AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, ChangePasswordRequest,
    GrantPermissionRequest, GrantRoleRequest, HeaderResponse, KeyPermission, PermissionType,
    RevokePermissionRequest, RevokeRoleRequest, RoleAddRequest, RoleRequest, RoleResponse,
    RolesResponse, UserAddRequest, UserRequest, UsersResponse,
};
use super::status::{Code, Status};
use crate::api::rest::access::sign_in;
use crate::auth::audit;
use crate::wire::problem;
use axon_core::Error;
use axon_core::access::Permission::{self, Admin, Monitor, Operator, Read, Write};
use axon_core::access::{Access, Amendment, Edit, reason};
use axon_core::types::KeyRange;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The name of etcd's administrator, and of its role.
const ROOT: &str = "root";

type Done = Result<HeaderResponse, Status>;

pub(super) async fn status(shared: Client, (): ()) -> Result<AuthStatusResponse, Status> {
    Ok(AuthStatusResponse {
        header: current_header(&shared).await?,
        enabled: current(&shared).await?.is_enforced(),
        auth_revision: 1,
    })
}

/// Returns a token for a user's password.
pub(super) async fn authenticate(
    shared: Client,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    if !current(&shared).await?.is_enforced() {
        return Err(Status::AUTH_NOT_ENABLED);
    }
    let AuthenticateRequest { name, password } = request;
    let signed_in = sign_in(&shared, &shared.caller, name, password).await;
    let token = signed_in.map_err(|problem| match problem.code() {
        problem::Code::Unauthorized => Status::AUTH_FAILED,
        _ => problem.into(),
    })?;
    Ok(AuthenticateResponse { header: current_header(&shared).await?, token: token.token })
}

/// Enforces permissions. Any administrator will do; the errors name `root`, as those of etcd do.
pub(super) async fn enable(shared: Client, (): ()) -> Done {
    let access = current(&shared).await?;
    if !access.users.keys().any(|user| access.allows(user, &Admin)) {
        return Err(failed(if access.users.contains_key(ROOT) {
            "root user does not have root role"
        } else {
            "root user does not exist"
        }));
    }
    amend(&shared, Amendment::Enforce(true), "enable_permissions", "").await
}

pub(super) async fn disable(shared: Client, (): ()) -> Done {
    amend(&shared, Amendment::Enforce(false), "disable_permissions", "").await
}

pub(super) async fn add_user(shared: Client, request: UserAddRequest) -> Done {
    let UserAddRequest { name, password, options } = request;
    if name.is_empty() {
        return Err(Status::NO_USER);
    }
    let password = match options {
        Some(options) if options.no_password => None,
        _ => Some(hash(&shared, password).await?),
    };
    amend(&shared, Amendment::AddUser { name: name.clone(), password }, "put_user", &name).await
}

/// Returns the roles of a user, to that user or an administrator.
pub(super) async fn user(shared: Client, request: UserRequest) -> Result<RolesResponse, Status> {
    let access = current(&shared).await?;
    if shared.caller.name() != Some(&request.name) {
        shared.caller.may(|| vec![Admin]).await?;
    }
    let user = access.users.get(&request.name).ok_or_else(|| refusal(reason::NO_USER))?;
    let roles = user.roles.iter().cloned().collect();
    Ok(RolesResponse { header: current_header(&shared).await?, roles })
}

pub(super) async fn users(shared: Client, (): ()) -> Result<UsersResponse, Status> {
    let users = current(&shared).await?.users.keys().cloned().collect();
    Ok(UsersResponse { header: current_header(&shared).await?, users })
}

pub(super) async fn delete_user(shared: Client, UserRequest { name }: UserRequest) -> Done {
    if name == ROOT && current(&shared).await?.is_enforced() {
        return Err(refusal(reason::NO_ADMINISTRATOR));
    }
    amend(&shared, Amendment::RemoveUser(name.clone()), "delete_user", &name).await
}

pub(super) async fn change_password(shared: Client, request: ChangePasswordRequest) -> Done {
    let (user, password) = (request.name.clone(), hash(&shared, request.password).await?);
    amend(&shared, Amendment::SetPassword { user, password }, "put_user", &request.name).await
}

pub(super) async fn grant_role(shared: Client, request: GrantRoleRequest) -> Done {
    let GrantRoleRequest { user, role } = request;
    // etcd grants this role even if it was never added.
    if role == ROOT
        && let Err(status) = add_role(shared.clone(), RoleAddRequest { name: role.clone() }).await
        && status != refusal(reason::ROLE_EXISTS)
    {
        return Err(status);
    }
    amend(&shared, Amendment::GrantRole { user: user.clone(), role }, "put_user", &user).await
}

pub(super) async fn revoke_role(shared: Client, request: RevokeRoleRequest) -> Done {
    let RevokeRoleRequest { name, role } = request;
    amend(&shared, Amendment::RevokeRole { user: name.clone(), role }, "put_user", &name).await
}

pub(super) async fn add_role(shared: Client, RoleAddRequest { name }: RoleAddRequest) -> Done {
    let permissions = match name.as_str() {
        "" => return Err(invalid("role name is empty")),
        ROOT => vec![Read(KeyRange::all()), Write(KeyRange::all()), Operator, Admin],
        _ => Vec::new(),
    };
    amend(&shared, Amendment::AddRole { name: name.clone(), permissions }, "put_role", &name).await
}

/// Returns a role's permissions for keys, to a user with that role or an administrator.
pub(super) async fn role(shared: Client, request: RoleRequest) -> Result<RoleResponse, Status> {
    let access = current(&shared).await?;
    let caller = shared.caller.name().and_then(|name| access.users.get(name));
    if !caller.is_some_and(|user| user.roles.contains(&request.role)) {
        shared.caller.may(|| vec![Admin]).await?;
    }
    let permissions = access.roles.get(&request.role).ok_or_else(|| refusal(reason::NO_ROLE))?;
    let mut kinds = BTreeMap::new();
    for (keys, kind) in permissions.iter().filter_map(keys_and_kind) {
        let known = kinds.entry(keys).or_insert(kind);
        if *known != kind {
            *known = PermissionType::READWRITE;
        }
    }
    let perm =
        kinds.into_iter().map(|((key, range_end), kind)| KeyPermission { kind, key, range_end });
    Ok(RoleResponse { header: current_header(&shared).await?, perm: perm.collect() })
}

pub(super) async fn roles(shared: Client, (): ()) -> Result<RolesResponse, Status> {
    let roles = current(&shared).await?.roles.keys().cloned().collect();
    Ok(RolesResponse { header: current_header(&shared).await?, roles })
}

pub(super) async fn delete_role(shared: Client, RoleRequest { role }: RoleRequest) -> Done {
    edit(&shared, Edit::RemoveRole(role.clone()), "delete_role", &role).await
}

/// Sets what a role may do with a range of keys.
pub(super) async fn grant_permission(shared: Client, request: GrantPermissionRequest) -> Done {
    let KeyPermission { kind, key, range_end } =
        request.perm.ok_or_else(|| invalid("permission not given"))?;
    let keys = range(&key, &range_end);
    let new = match kind {
        PermissionType::READ => vec![Read(keys.clone())],
        PermissionType::WRITE => vec![Write(keys.clone())],
        PermissionType::READWRITE => vec![Read(keys.clone()), Write(keys.clone())],
        _ => return Err(invalid("unknown permission type")),
    };
    replace_permissions(&shared, request.name, keys, new).await
}

pub(super) async fn revoke_permission(shared: Client, request: RevokePermissionRequest) -> Done {
    let keys = range(&request.key, &request.range_end);
    replace_permissions(&shared, request.role, keys, Vec::new()).await
}

async fn replace_permissions(
    shared: &Client,
    role: String,
    keys: KeyRange,
    new: Vec<Permission>,
) -> Done {
    let old = vec![Read(keys.clone()), Write(keys)];
    let amendment = Amendment::ReplacePermissions { role: role.clone(), old, new };
    amend(shared, amendment, "put_role", &role).await
}

/// Returns the `key` and `range_end` of a permission for keys, and its type.
fn keys_and_kind(permission: &Permission) -> Option<((Bytes, Bytes), PermissionType)> {
    let (keys, kind) = match permission {
        Read(keys) => (keys, PermissionType::READ),
        Write(keys) => (keys, PermissionType::WRITE),
        Monitor | Operator | Admin => return None,
    };
    let after = |key: &[u8]| Bytes::from([key, &[0]].concat());
    let start = match &keys.start {
        Bound::Included(key) => key.clone(),
        Bound::Excluded(key) => after(key),
        Bound::Unbounded => after(&[]),
    };
    let end = match &keys.end {
        Bound::Included(key) if *key == start => Bytes::new(),
        Bound::Included(key) => after(key),
        Bound::Excluded(key) => key.clone(),
        Bound::Unbounded => after(&[]),
    };
    Some(((start, end), kind))
}

/// Reads the users and roles, linearizably.
async fn current(shared: &Client) -> Result<Arc<Access>, Status> {
    shared.store.snapshot().await?;
    shared.caller.still_may()?;
    Ok(shared.cluster.access()?)
}

async fn hash(shared: &Client, password: String) -> Result<String, Status> {
    shared.passwords.hash(password).await.map_err(|reason| invalid(&reason))
}

async fn amend(shared: &Client, amendment: Amendment, action: &str, object: &str) -> Done {
    edit(shared, Edit::Amend(amendment), action, object).await
}

async fn edit(shared: &Client, edit: Edit, action: &str, object: &str) -> Done {
    // A node that lags may have admitted a caller who has lost the permission.
    current(shared).await?;
    shared.cluster.edit_access(edit).await.map_err(|error| match error {
        Error::Refused { reason } => refusal(&reason),
        other => other.into(),
    })?;
    audit::record(&shared.caller, action, object);
    Ok(HeaderResponse { header: current_header(shared).await? })
}

/// Returns etcd's error for a rejected edit.
fn refusal(reason: &str) -> Status {
    match reason {
        reason::NO_USER => failed("user name not found"),
        reason::NO_ROLE => failed("role name not found"),
        reason::USER_EXISTS => failed("user name already exists"),
        reason::ROLE_EXISTS => failed("role name already exists"),
        reason::ROLE_NOT_GRANTED => failed("role is not granted to the user"),
        reason::PERMISSION_NOT_GRANTED => failed("permission is not granted to the role"),
        reason::NO_ADMINISTRATOR => invalid("invalid auth management"),
        other => invalid(other),
    }
}

fn failed(text: &str) -> Status {
    Status::new(Code::FailedPrecondition, format!("etcdserver: {text}"))
}

fn invalid(text: &str) -> Status {
    Status::new(Code::InvalidArgument, format!("etcdserver: {text}"))
}
