//! etcd's wire formats: the protobuf messages generated from `proto/`, and the conversions between them and Kontiki's
//! own types. The API, the peer transport and the WAL use them, so that the core modules need no protobuf library.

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

/// The descriptors of all messages and services in `proto/`, for protobuf reflection. They are decoded on first use
/// from the set that the build script generates.
pub static DESCRIPTORS: std::sync::LazyLock<prost_reflect::DescriptorPool> = std::sync::LazyLock::new(|| {
    prost_reflect::DescriptorPool::decode(DESCRIPTOR_SET).expect("invalid generated file descriptor set")
});

/// The generated protobuf types of etcd's Raft messages and log entries.
#[allow(missing_docs, clippy::all)]
pub mod raftpb {
    tonic::include_proto!("raftpb");
}

/// The generated protobuf types of the records in etcd's WAL and snapshot files.
#[allow(missing_docs, clippy::all)]
pub mod walpb {
    tonic::include_proto!("walpb");

    pub use crate::deprecated::walpb::*;
}

/// The generated protobuf types of the requests in Raft log entries, such as `InternalRaftRequest`.
#[allow(missing_docs, clippy::all)]
pub mod internalpb {
    tonic::include_proto!("internalpb");
}

/// The generated protobuf types of etcd's key-values and watch events.
#[allow(missing_docs, clippy::all)]
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}

/// The generated protobuf types of etcd's users, roles and permissions.
#[allow(missing_docs, clippy::all)]
pub mod authpb {
    tonic::include_proto!("authpb");
}

/// The generated messages, clients and servers of etcd's v3 gRPC API.
#[allow(missing_docs, clippy::all, clippy::unwrap_used)]
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

/// The generated messages, client and server of etcd's Lock gRPC service.
#[allow(missing_docs, clippy::all, clippy::unwrap_used)]
pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
}

/// The generated messages, client and server of etcd's Election gRPC service.
#[allow(missing_docs, clippy::all, clippy::unwrap_used)]
pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
}

/// The generated code of Kontiki's own gRPC services, for the console and `ctl top`.
#[cfg(not(any(madsim, fuzzing)))]
#[allow(dead_code, clippy::all, clippy::unwrap_used)]
pub(crate) mod kontikipb {
    tonic::include_proto!("kontikipb");

    impl PrefixQuota {
        /// Returns the used fraction of the quota's byte limit or key limit, whichever is higher. A limit of 0 counts
        /// as fully used (1.0), and no limit as 0.0.
        pub fn ratio(&self) -> f64 {
            let bytes_ratio = used_fraction(self.used_bytes, self.max_bytes);
            let keys_ratio = used_fraction(self.used_keys, self.max_keys);
            bytes_ratio.max(keys_ratio)
        }
    }

    fn used_fraction(used: u64, limit: Option<u64>) -> f64 {
        match limit {
            None => 0.0,
            Some(0) => 1.0,
            Some(limit) => used as f64 / limit as f64,
        }
    }
}
