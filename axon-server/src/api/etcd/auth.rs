//! The `Auth` service, on Axon's own users and roles.
//!
//! As in etcd, users and roles are prepared first and take effect with `AuthEnable`. The role `root` is created with
//! all permissions.

use super::convert::{current_header, latest_header, permissions, range};
use super::messages::{
    AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, ChangePasswordRequest, Empty,
    GrantPermissionRequest, GrantRoleRequest, HeaderResponse, KeyPermission, PermissionType,
    RevokePermissionRequest, RevokeRoleRequest, RoleAddRequest, RoleRequest, RoleResponse,
    RolesResponse, UserAddRequest, UserRequest, UsersResponse,
};
use super::status::{Code, Status};
use crate::service::Call;
use crate::wire::problem;
use axon_core::KeyRange;
use axon_core::access::Permission::{self, Admin, Monitor, Operator, Read, Write};
use axon_core::access::{Access, Amendment, Edit, reason};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The name of etcd's administrator, and of its role.
pub(crate) const ROOT: &str = "root";

type Done = Result<HeaderResponse, Status>;

pub(crate) async fn status(call: Arc<Call>, _: Empty) -> Result<AuthStatusResponse, Status> {
    Ok(AuthStatusResponse {
        header: current_header(&call).await,
        enabled: current(&call).await?.is_enforced(),
        auth_revision: 1,
    })
}

/// Returns a token for a user's password.
pub(crate) async fn authenticate(
    call: Arc<Call>,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    if !current(&call).await?.is_enforced() {
        return Err(Status::AUTH_NOT_ENABLED);
    }
    let AuthenticateRequest { name, password } = request;
    let signed_in = call.sign_in(name, password).await;
    let token = signed_in.map_err(|problem| match problem.code() {
        problem::Code::Unauthorized => Status::AUTH_FAILED,
        _ => problem.into(),
    })?;
    Ok(AuthenticateResponse { header: current_header(&call).await, token: token.token })
}

/// Enforces permissions. Any administrator will do; the errors name `root`, as those of etcd do.
pub(crate) async fn enable(call: Arc<Call>, _: Empty) -> Done {
    let access = current(&call).await?;
    if !access.users.keys().any(|user| access.allows(user, &Admin)) {
        return Err(failed(if access.users.contains_key(ROOT) {
            "root user does not have root role"
        } else {
            "root user does not exist"
        }));
    }
    amend(&call, Amendment::Enforce(true), "").await
}

pub(crate) async fn disable(call: Arc<Call>, _: Empty) -> Done {
    amend(&call, Amendment::Enforce(false), "").await
}

pub(crate) async fn add_user(call: Arc<Call>, request: UserAddRequest) -> Done {
    let UserAddRequest { name, password, options } = request;
    if name.is_empty() {
        return Err(Status::NO_USER);
    }
    let password = match options {
        Some(options) if options.no_password => None,
        _ => Some(hash(&call, password).await?),
    };
    amend(&call, Amendment::AddUser { name: name.clone(), password }, &name).await
}

/// Returns the roles of a user, to that user or an administrator.
pub(crate) async fn user(call: Arc<Call>, request: UserRequest) -> Result<RolesResponse, Status> {
    let access = current(&call).await?;
    if !call.caller.is(&request.name) {
        call.authorize(&[Admin]).await?;
    }
    let user = access.users.get(&request.name).ok_or_else(|| refusal(reason::NO_USER))?;
    let roles = user.roles.iter().cloned().collect();
    Ok(RolesResponse { header: current_header(&call).await, roles })
}

pub(crate) async fn users(call: Arc<Call>, _: Empty) -> Result<UsersResponse, Status> {
    let users = current(&call).await?.users.keys().cloned().collect();
    Ok(UsersResponse { header: current_header(&call).await, users })
}

pub(crate) async fn delete_user(call: Arc<Call>, UserRequest { name }: UserRequest) -> Done {
    if name == ROOT && current(&call).await?.is_enforced() {
        return Err(refusal(reason::NO_ADMINISTRATOR));
    }
    amend(&call, Amendment::RemoveUser(name.clone()), &name).await
}

pub(crate) async fn change_password(call: Arc<Call>, request: ChangePasswordRequest) -> Done {
    let (user, password) = (request.name.clone(), hash(&call, request.password).await?);
    amend(&call, Amendment::SetPassword { user, password }, &request.name).await
}

pub(crate) async fn grant_role(call: Arc<Call>, request: GrantRoleRequest) -> Done {
    let GrantRoleRequest { user, role } = request;
    // etcd grants this role even if it was never added.
    if role == ROOT
        && let Err(status) = add_role(call.clone(), RoleAddRequest { name: role.clone() }).await
        && status != refusal(reason::ROLE_EXISTS)
    {
        return Err(status);
    }
    amend(&call, Amendment::GrantRole { user: user.clone(), role }, &user).await
}

pub(crate) async fn revoke_role(call: Arc<Call>, request: RevokeRoleRequest) -> Done {
    let RevokeRoleRequest { name, role } = request;
    amend(&call, Amendment::RevokeRole { user: name.clone(), role }, &name).await
}

pub(crate) async fn add_role(call: Arc<Call>, RoleAddRequest { name }: RoleAddRequest) -> Done {
    let permissions = match name.as_str() {
        "" => return Err(invalid("role name is empty")),
        ROOT => root_permissions(),
        _ => Vec::new(),
    };
    amend(&call, Amendment::AddRole { name: name.clone(), permissions }, &name).await
}

/// Returns the permissions of the role [`ROOT`].
pub(crate) fn root_permissions() -> Vec<Permission> {
    vec![Read(KeyRange::all()), Write(KeyRange::all()), Operator, Admin]
}

/// Returns a role's permissions for keys, to a user with that role or an administrator.
pub(crate) async fn role(call: Arc<Call>, request: RoleRequest) -> Result<RoleResponse, Status> {
    let access = current(&call).await?;
    let caller = call.caller.name().and_then(|name| access.users.get(&**name));
    if !caller.is_some_and(|user| user.roles.contains(&request.role)) {
        call.authorize(&[Admin]).await?;
    }
    let permissions = access.roles.get(&request.role).ok_or_else(|| refusal(reason::NO_ROLE))?;
    let mut kinds = BTreeMap::new();
    for (keys, kind) in permissions.iter().filter_map(keys_and_kind) {
        let known = kinds.entry(keys).or_insert(kind);
        if *known != kind {
            *known = PermissionType::READWRITE;
        }
    }
    let perm = kinds.into_iter().map(|((key, range_end), kind)| KeyPermission {
        perm_type: kind,
        key,
        range_end,
    });
    Ok(RoleResponse { header: current_header(&call).await, perm: perm.collect() })
}

pub(crate) async fn roles(call: Arc<Call>, _: Empty) -> Result<RolesResponse, Status> {
    let roles = current(&call).await?.roles.keys().cloned().collect();
    Ok(RolesResponse { header: current_header(&call).await, roles })
}

pub(crate) async fn delete_role(call: Arc<Call>, RoleRequest { role }: RoleRequest) -> Done {
    edit(&call, Edit::RemoveRole(role.clone()), &role).await
}

/// Sets what a role may do with a range of keys.
pub(crate) async fn grant_permission(call: Arc<Call>, request: GrantPermissionRequest) -> Done {
    let granted = request.perm.ok_or_else(|| invalid("permission not given"))?;
    let keys = range(&granted.key, &granted.range_end);
    let new = permissions(&granted).ok_or_else(|| invalid("unknown permission type"))?;
    replace_permissions(&call, request.name, keys, new).await
}

pub(crate) async fn revoke_permission(call: Arc<Call>, request: RevokePermissionRequest) -> Done {
    let keys = range(&request.key, &request.range_end);
    replace_permissions(&call, request.role, keys, Vec::new()).await
}

async fn replace_permissions(
    call: &Call,
    role: String,
    keys: KeyRange,
    new: Vec<Permission>,
) -> Done {
    let old = vec![Read(keys.clone()), Write(keys)];
    let amendment = Amendment::ReplacePermissions { role: role.clone(), old, new };
    amend(call, amendment, &role).await
}

/// Returns the `key` and `range_end` of a permission for keys, and its type.
fn keys_and_kind(permission: &Permission) -> Option<((Bytes, Bytes), i32)> {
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
async fn current(call: &Call) -> Result<Arc<Access>, Status> {
    call.latest_snapshot().await?;
    call.recheck()?;
    Ok(call.cluster.access()?)
}

async fn hash(call: &Call, password: String) -> Result<String, Status> {
    call.passwords
        .hash(password, call.options.password_length_min.get())
        .await
        .map_err(|reason| invalid(&reason))
}

async fn amend(call: &Call, amendment: Amendment, object: &str) -> Done {
    edit(call, Edit::Amend(amendment), object).await
}

/// `object`: the user or the role, for the audit log.
async fn edit(call: &Call, edit: Edit, object: &str) -> Done {
    call.acts_on(object);
    call.edit_access(edit).await.map_err(|problem| match problem.code() {
        problem::Code::NotFound | problem::Code::BadRequest => refusal(problem.message()),
        _ => problem.into(),
    })?;
    Ok(HeaderResponse { header: latest_header(call).await })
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
