//! The HTTP server: connections ([`serve`]), the routes ([`api`]) and the files of the dashboard ([`ui`]).

pub mod api;
pub mod serve;
pub mod ui;

#[cfg(test)]
mod tests;
