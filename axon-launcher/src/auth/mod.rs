//! Authenticates and authorizes requests to the launcher.
//!
//! [`guard`] is the middleware in front of every route. It identifies a client by its token, and
//! asks the cluster for the permissions of its [`users`].

pub mod guard;
pub mod users;
