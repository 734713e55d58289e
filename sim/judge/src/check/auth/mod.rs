//! The authorization oracle ([`authz`]) and its parts. `needed` says which permissions each request needs, `rights`
//! works out which permissions each user may have had at a given time, and `cover` compares key ranges.

pub mod authz;
pub(crate) mod cover;
pub(crate) mod needed;
pub(crate) mod rights;
