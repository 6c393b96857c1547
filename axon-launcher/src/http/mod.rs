//! The HTTP server: connections ([`serve`]) and routes ([`api`]).

pub mod api;
pub mod serve;

#[cfg(test)]
mod tests;
