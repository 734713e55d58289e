//! Waits for a condition.
