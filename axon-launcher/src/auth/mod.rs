//! Authenticates and authorizes requests to the launcher.
//!
//! [`guard`] is the middleware in front of every route. It identifies a client by a token or a [`session`], which
//! [`sign_in`] opens, and asks the cluster for the permissions of its [`users`].

pub mod guard;
pub mod session;
pub mod sign_in;
pub mod users;
