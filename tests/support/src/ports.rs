//! Free ports on loopback.
