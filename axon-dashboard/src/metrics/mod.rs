//! The metrics of the cluster: the [`work`] of each second, and the [`history`] of 24 hours.

pub(crate) mod history;
pub(crate) mod work;
