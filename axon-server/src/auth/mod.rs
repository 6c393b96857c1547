//! Authentication and authorization: who sends a request, and what they may do.
//!
//! Users, roles and tokens are replicated state ([`axon_core::access`]). This crate enforces them
//! for its clients; a process that embeds a replica may do everything. Once there are users, or the
//! node has a token of its own, a client needs that token or the credentials of a user with the
//! permission for its request. What cannot be decided is refused.
//!
//! | module | |
//! |---|---|
//! | `guard` | rejects cross-site requests; the node's own token |
//! | `caller` | identifies the sender of a request, and checks its permissions while it runs |
//! | `passwords` | hashes and verifies passwords, with bounded work |
//! | `tokens` | makes the tokens of users |
//! | [`invitation`], [`credentials`], `node_key` | how a node joins without the cluster's secret |
//! | [`audit`] | the log of sign-ins, refusals and administrative actions |

pub mod audit;
pub(crate) mod caller;
pub mod credentials;
pub(crate) mod guard;
pub mod invitation;
pub(crate) mod node_key;
pub(crate) mod passwords;
mod private_file;
pub(crate) mod tokens;

pub use private_file::{describe_owner, read_private};
