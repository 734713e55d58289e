//! etcd's encodings: the generated messages, and the conversions between them and Kontiki's own types.

pub mod accept;
pub mod auth;
pub mod codec;
pub mod command;
pub(crate) mod grpc;
pub mod kv;
pub mod nested;
pub mod raft;
mod raw;

pub use raw::RawKeyValue;

/// The descriptors of `proto/`, as an encoded `FileDescriptorSet`.
#[doc(hidden)]
pub static DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The descriptors of `proto/`, which the build has written.
pub static DESCRIPTORS: std::sync::LazyLock<prost_reflect::DescriptorPool> = std::sync::LazyLock::new(|| {
    prost_reflect::DescriptorPool::decode(DESCRIPTOR_SET).expect("invalid generated file descriptor set")
});

/// Raft's messages and entries.
#[allow(missing_docs, clippy::all)]
pub mod raftpb {
    tonic::include_proto!("raftpb");
}

/// Records of the log and snapshot files.
#[allow(missing_docs, clippy::all)]
pub mod walpb {
    tonic::include_proto!("walpb");

    pub use crate::deprecated::walpb::*;
}

/// The payloads of the log's entries.
#[allow(missing_docs, clippy::all)]
pub mod internalpb {
    tonic::include_proto!("internalpb");
}

/// Key-values and events.
#[allow(missing_docs, clippy::all)]
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}

/// Users and roles.
#[allow(missing_docs, clippy::all)]
pub mod authpb {
    tonic::include_proto!("authpb");
}

/// etcd's API.
#[allow(missing_docs, clippy::all, clippy::unwrap_used)]
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

/// The lock service.
#[allow(missing_docs, clippy::all, clippy::unwrap_used)]
pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
}

/// The election service.
#[allow(missing_docs, clippy::all, clippy::unwrap_used)]
pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
}

/// Kontiki's own services, for the console and `ctl top`.
#[cfg(not(any(madsim, fuzzing)))]
#[allow(dead_code, clippy::all, clippy::unwrap_used)]
pub(crate) mod kontikipb {
    tonic::include_proto!("kontikipb");

    impl PrefixQuota {
        /// How much is used of the limit that is nearer; 1 for a limit of 0.
        pub fn ratio(&self) -> f64 {
            let of = |used: u64, max: Option<u64>| {
                max.map_or(0.0, |max| if max == 0 { 1.0 } else { used as f64 / max as f64 })
            };
            of(self.used_bytes, self.max_bytes).max(of(self.used_keys, self.max_keys))
        }
    }
}
