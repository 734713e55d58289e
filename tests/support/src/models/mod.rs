//! Reference models and drivers.
