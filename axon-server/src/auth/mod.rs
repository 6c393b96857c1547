//! Who sends a request, and what they may do.

pub mod audit;
pub(crate) mod caller;
pub mod credentials;
pub(crate) mod guard;
pub mod invitation;
pub(crate) mod passwords;
mod private_file;

pub use private_file::read_private;
