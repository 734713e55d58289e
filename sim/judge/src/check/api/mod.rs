//! Single answers and streams, judged when they arrive.
//!
//! | file | promise |
//! |---|---|
//! | [`refusals`] | a request that can never succeed is refused with etcd's code and text |
//! | [`answers`] | an answer fits the state of its member between the request's arrival and the answer |
//! | [`streams`] | the parts of a range or a backup make a whole; a stream that needs a leader ends without one |
//! | [`observe`] | an observer of an election sees each leader and each of its values |
//! | [`alarms`] | alarms are a set that all members share, and block the writes that etcd's block |

pub mod alarms;
pub mod answers;
pub mod observe;
pub mod refusals;
pub mod streams;
