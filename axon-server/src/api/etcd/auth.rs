//! The `Auth` service, on Axon's own users and roles.
//!
//! As in etcd, users and roles are prepared first and take effect with `AuthEnable`. Adding a user
//! must not switch permissions on, as it does in Axon's own API, because etcd's tools create `root`
//! before its role. The role `root` is created with all permissions.

use super::convert::{latest_header, local_header, permissions, range};
use super::messages::{
    AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, ChangePasswordRequest, Empty,
    GrantPermissionRequest, GrantRoleRequest, HeaderResponse, KeyPermission, PermissionType,
    RevokePermissionRequest, RevokeRoleRequest, RoleAddRequest, RoleRequest, RoleResponse,
    RolesResponse, UserAddRequest, UserRequest, UsersResponse,
};
use super::status::{GrpcStatus, failed_precondition, invalid_argument};
use crate::service::Call;
use crate::wire::problem;
use axon_core::access::Permission::{self, Admin, Monitor, Operator, Read, Write};
use axon_core::access::{Access, Amendment, Edit};
use axon_core::{KeyRange, Rejection};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The name of etcd's administrator, and of its role.
pub(crate) const ROOT: &str = "root";

/// What the audit log names as the object of a change that concerns no single user or role.
const NO_AUDIT_OBJECT: &str = "";

/// The result of a call that changes something, and returns only a header.
type Done = Result<HeaderResponse, GrpcStatus>;

/// Reports whether permissions are enforced.
pub(crate) async fn status(call: Arc<Call>, _: Empty) -> Result<AuthStatusResponse, GrpcStatus> {
    Ok(AuthStatusResponse {
        header: local_header(&call).await,
        enabled: latest_access(&call).await?.is_enforced(),
        // etcd raises this number with each change of its users and roles. Here it is constant.
        auth_revision: 1,
    })
}

/// Returns a token for a user's password.
pub(crate) async fn authenticate(
    call: Arc<Call>,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, GrpcStatus> {
    if !latest_access(&call).await?.is_enforced() {
        return Err(GrpcStatus::AUTH_NOT_ENABLED);
    }

    let issued = match call.sign_in(request.name, request.password).await {
        Ok(issued) => issued,
        Err(problem) if problem.code() == problem::Code::Unauthorized => {
            return Err(GrpcStatus::AUTH_FAILED);
        }
        Err(problem) => return Err(problem.into()),
    };
    Ok(AuthenticateResponse { header: local_header(&call).await, token: issued.token })
}

/// Enforces permissions. Any administrator will do; the errors name `root`, as those of etcd do.
pub(crate) async fn enable(call: Arc<Call>, _: Empty) -> Done {
    let access = latest_access(&call).await?;
    let has_administrator = access.users.keys().any(|user| access.allows(user, &Admin));
    if !has_administrator {
        let has_root = access.users.contains_key(ROOT);
        let error =
            if has_root { "root user does not have root role" } else { "root user does not exist" };
        return Err(failed_precondition(error));
    }

    amend(&call, Amendment::Enforce(true), NO_AUDIT_OBJECT).await
}

/// Stops enforcing permissions. The users and roles stay.
pub(crate) async fn disable(call: Arc<Call>, _: Empty) -> Done {
    amend(&call, Amendment::Enforce(false), NO_AUDIT_OBJECT).await
}

pub(crate) async fn add_user(call: Arc<Call>, request: UserAddRequest) -> Done {
    let UserAddRequest { name, password, options } = request;
    if name.is_empty() {
        return Err(GrpcStatus::NO_USER);
    }

    let password = match options {
        Some(options) if options.no_password => None,
        _ => Some(hash_password(&call, password).await?),
    };
    amend(&call, Amendment::AddUser { name: name.clone(), password }, &name).await
}

/// Returns the roles of a user, to that user or an administrator.
pub(crate) async fn user(
    call: Arc<Call>,
    request: UserRequest,
) -> Result<RolesResponse, GrpcStatus> {
    let access = latest_access(&call).await?;
    if !call.caller.is(&request.name) {
        call.authorize(&[Admin]).await?;
    }

    let user = access.users.get(&request.name).ok_or(Rejection::UserNotFound)?;
    let roles = user.roles.iter().cloned().collect();
    Ok(RolesResponse { header: local_header(&call).await, roles })
}

pub(crate) async fn users(call: Arc<Call>, _: Empty) -> Result<UsersResponse, GrpcStatus> {
    let users = latest_access(&call).await?.users.keys().cloned().collect();
    Ok(UsersResponse { header: local_header(&call).await, users })
}

/// Removes a user. As in etcd, `root` cannot be removed while permissions are enforced.
pub(crate) async fn delete_user(call: Arc<Call>, UserRequest { name }: UserRequest) -> Done {
    if name == ROOT && latest_access(&call).await?.is_enforced() {
        return Err(Rejection::NoAdminLeft.into());
    }
    amend(&call, Amendment::RemoveUser(name.clone()), &name).await
}

pub(crate) async fn change_password(call: Arc<Call>, request: ChangePasswordRequest) -> Done {
    let user = request.name.clone();
    let password = hash_password(&call, request.password).await?;
    amend(&call, Amendment::SetPassword { user, password }, &request.name).await
}

pub(crate) async fn grant_role(call: Arc<Call>, request: GrantRoleRequest) -> Done {
    let GrantRoleRequest { user, role } = request;

    // etcd grants this role even if it was never added.
    if role == ROOT {
        match add_role(call.clone(), RoleAddRequest { name: role.clone() }).await {
            Err(status) if status != GrpcStatus::from(Rejection::RoleExists) => return Err(status),
            _ => {}
        }
    }

    amend(&call, Amendment::GrantRole { user: user.clone(), role }, &user).await
}

pub(crate) async fn revoke_role(call: Arc<Call>, request: RevokeRoleRequest) -> Done {
    let RevokeRoleRequest { name, role } = request;
    amend(&call, Amendment::RevokeRole { user: name.clone(), role }, &name).await
}

pub(crate) async fn add_role(call: Arc<Call>, RoleAddRequest { name }: RoleAddRequest) -> Done {
    let permissions = match name.as_str() {
        "" => return Err(invalid_argument("role name is empty")),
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
pub(crate) async fn role(
    call: Arc<Call>,
    request: RoleRequest,
) -> Result<RoleResponse, GrpcStatus> {
    let access = latest_access(&call).await?;
    let caller = call.user().and_then(|name| access.users.get(name));
    if !caller.is_some_and(|user| user.roles.contains(&request.role)) {
        call.authorize(&[Admin]).await?;
    }

    let role = access.roles.get(&request.role).ok_or(Rejection::RoleNotFound)?;
    let perm = key_permissions(role.permissions());
    Ok(RoleResponse { header: local_header(&call).await, perm })
}

pub(crate) async fn roles(call: Arc<Call>, _: Empty) -> Result<RolesResponse, GrpcStatus> {
    let roles = latest_access(&call).await?.roles.keys().cloned().collect();
    Ok(RolesResponse { header: local_header(&call).await, roles })
}

pub(crate) async fn delete_role(call: Arc<Call>, RoleRequest { role }: RoleRequest) -> Done {
    edit(&call, Edit::RemoveRole(role.clone()), &role).await
}

/// Sets what a role may do with a range of keys.
pub(crate) async fn grant_permission(call: Arc<Call>, request: GrantPermissionRequest) -> Done {
    let granted = request.perm.ok_or_else(|| invalid_argument("permission not given"))?;
    let keys = range(&granted.key, &granted.range_end);
    let new = permissions(&granted).ok_or_else(|| invalid_argument("unknown permission type"))?;
    replace_permissions(&call, request.name, keys, new).await
}

pub(crate) async fn revoke_permission(call: Arc<Call>, request: RevokePermissionRequest) -> Done {
    let keys = range(&request.key, &request.range_end);
    replace_permissions(&call, request.role, keys, Vec::new()).await
}

/// Replaces what `role` may do with exactly the range `keys` by `new`.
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

/// Converts the permissions for keys, in the order of their ranges. To read and to write the same
/// range is one permission in etcd.
fn key_permissions(permissions: &[Permission]) -> Vec<KeyPermission> {
    let mut types = BTreeMap::new();
    for permission in permissions {
        let (keys, perm_type) = match permission {
            Read(keys) => (keys, PermissionType::READ),
            Write(keys) => (keys, PermissionType::WRITE),
            Monitor | Operator | Admin => continue,
        };

        let known = types.entry(key_and_range_end(keys)).or_insert(perm_type);
        if *known != perm_type {
            *known = PermissionType::READWRITE;
        }
    }

    let convert = |((key, range_end), perm_type)| KeyPermission { perm_type, key, range_end };
    types.into_iter().map(convert).collect()
}

/// Returns `keys` as etcd writes a range: the inverse of [`range`].
fn key_and_range_end(keys: &KeyRange) -> (Bytes, Bytes) {
    let unbounded = || Bytes::from_static(&[0]);

    let key = match &keys.start {
        Bound::Included(start) => start.clone(),
        Bound::Excluded(start) => KeyRange::key_after(start),
        Bound::Unbounded => unbounded(),
    };
    let range_end = match &keys.end {
        // A single key has no end.
        Bound::Included(end) if *end == key => Bytes::new(),
        Bound::Included(end) => KeyRange::key_after(end),
        Bound::Excluded(end) => end.clone(),
        Bound::Unbounded => unbounded(),
    };
    (key, range_end)
}

/// Reads the users and roles, linearizably.
async fn latest_access(call: &Call) -> Result<Arc<Access>, GrpcStatus> {
    call.read_barrier().await?;
    call.recheck_permissions()?;
    Ok(call.cluster.access()?)
}

async fn hash_password(call: &Call, password: String) -> Result<String, GrpcStatus> {
    let length_min = call.options.password_length_min.get();
    call.passwords.hash(password, length_min).await.map_err(|reason| invalid_argument(&reason))
}

/// Like [`edit`], for an `amendment`: one of the small steps in which etcd changes users and roles.
async fn amend(call: &Call, amendment: Amendment, object: &str) -> Done {
    edit(call, Edit::Amend(amendment), object).await
}

/// Applies `edit` in the name of the caller. `object` is the user or the role, for the audit log.
async fn edit(call: &Call, edit: Edit, object: &str) -> Done {
    call.set_audit_object(object);
    call.edit_access(edit).await?;
    Ok(HeaderResponse { header: latest_header(call).await })
}
