//! Compares what `kontiki-core` encodes by hand with the messages that prost generates from `proto/`.

mod auth {
    use proptest::prelude::*;
    use prost::Message;

    use kontiki::{
        auth::{Access, Permission, Role, User, codec::*},
        wire::authpb,
    };

    proptest! {
        #[test]
        fn user_encoding_matches_protobuf(
            name in "[a-zä]{0,8}", password: Vec<u8>, roles in prop::collection::vec("[a-z]{0,4}", 0..4),
            no_password: Option<bool>,
        ) {
            let options = no_password.map(|no_password| authpb::UserAddOptions { no_password });
            let row = authpb::User {
                name: name.clone().into_bytes().into(), password: password.clone().into(), roles: roles.clone(), options,
            }.encode_to_vec();
            let user = User { password: password.into(), roles, no_password };
            prop_assert_eq!(&encode_user(&name, &user), &row);
            prop_assert_eq!(decode_user(&row), Some((name, user)));
        }

        #[test]
        fn role_encoding_matches_protobuf(
            name in "[a-z]{0,8}", permissions in prop::collection::vec((-3i32..5, any::<Vec<u8>>(), any::<Vec<u8>>()), 0..4),
        ) {
            let wire = permissions.iter().map(|(number, key, end)| authpb::Permission {
                perm_type: *number, key: key.clone().into(), range_end: end.clone().into(),
            }).collect();
            let row = authpb::Role { name: name.clone().into_bytes().into(), key_permission: wire }.encode_to_vec();
            let permissions = permissions.into_iter().map(|(number, key, end)| Permission {
                access: Access::from_number(number), key: key.into(), range_end: end.into(),
            }).collect();
            let role = Role { permissions };
            prop_assert_eq!(&encode_role(&name, &role), &row);
            prop_assert_eq!(decode_role(&row), Some((name, role)));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            if let Some((name, user)) = decode_user(&bytes) {
                prop_assert_eq!(decode_user(&encode_user(&name, &user)), Some((name, user)));
            }
            if let Some((name, role)) = decode_role(&bytes) {
                prop_assert_eq!(decode_role(&encode_role(&name, &role)), Some((name, role)));
            }
        }
    }
}

mod lease {
    use proptest::prelude::*;
    use prost::Message;

    use kontiki::{
        lease::codec::{decode, encode},
        types::LeaseId,
        wire::internalpb,
    };

    proptest! {
        #[test]
        fn encoding_matches_the_protobuf_message(id: i64, ttl: i64, remaining: i64) {
            let row = internalpb::Lease { id, ttl, remaining_ttl: remaining };
            prop_assert_eq!(encode(LeaseId(id), ttl, remaining), row.encode_to_vec());
            prop_assert_eq!(decode(&row.encode_to_vec()), Some((LeaseId(id), ttl, remaining)));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            if let Some((id, ttl, remaining)) = decode(&bytes) {
                prop_assert_eq!(decode(&encode(id, ttl, remaining)), Some((id, ttl, remaining)));
            }
        }
    }
}

mod configuration {
    use std::collections::BTreeSet;

    use kontiki::{
        membership::{ConfigError, Configuration},
        types::NodeId,
        wire::{raft::WireError, raftpb},
    };
    use proptest::{collection::btree_set, prelude::*};

    fn members(ids: std::ops::Range<u64>) -> impl Strategy<Value = BTreeSet<NodeId>> {
        btree_set(ids.prop_map(NodeId), 0..4)
    }

    proptest! {
        #[test]
        fn configuration_is_the_same_after_a_round_trip(
            incoming in members(1..6), outgoing in members(1..8), learners in members(8..12), auto_leave: bool,
        ) {
            prop_assume!(!incoming.is_empty());
            let next_learners = outgoing.difference(&incoming).step_by(2).copied().collect();
            let auto_leave = auto_leave && !outgoing.is_empty();
            let config = Configuration::new(incoming, outgoing, learners, next_learners, auto_leave).unwrap();
            prop_assert_eq!(Configuration::try_from(raftpb::ConfState::from(&config)), Ok(config));
        }
    }

    #[test]
    fn stored_member_that_is_both_voter_and_learner_is_rejected() {
        let stored = raftpb::ConfState { voters: vec![1], learners: vec![1], ..raftpb::ConfState::default() };
        let contradiction = ConfigError::Contradiction(NodeId(1));
        assert_eq!(Configuration::try_from(stored), Err(WireError::Configuration(contradiction)));
    }
}
