//! Tests the decisions of managed membership: when a process bootstraps, joins, adds or removes a member, leaves, or
//! may force a new cluster. `notation` explains how the tables of cases are written.

mod force;
mod leaving;
mod newcomer;
mod notation;
mod reconciler;
