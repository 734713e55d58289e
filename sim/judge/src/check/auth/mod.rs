//! Authorization: what each request needs, what each user may, and whether the answers agree with both.

pub mod authz;
pub(crate) mod cover;
pub(crate) mod needed;
pub(crate) mod rights;
