//! Checks of individual gRPC responses and streams. Unlike the oracles that read a finished history, these are called
//! by the simulator's clients as each response arrives.
//!
//! | module | guarantee |
//! |---|---|
//! | [`refusals`] | a request that can never succeed is rejected with etcd's code and message |
//! | [`responses`] | a response fits the state of its member between the request's arrival and the response |
//! | [`streams`] | the parts of a range or backup stream fit together; a stream that requires a leader closes without one |
//! | [`observe`] | an observer of an election sees each leader and each of that leader's values |
//! | [`alarms`] | all members share one set of alarms, which block the same writes as in etcd |

pub mod alarms;
pub mod observe;
pub mod refusals;
pub mod responses;
pub mod streams;

pub use crate::deprecated::api::*;
