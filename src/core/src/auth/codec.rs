//! Encodes and decodes the backend rows in which the auth store persists users and roles. They are etcd's protobuf
//! messages `authpb.User` (name 1, password 2, roles 3, options 4 with no_password 1) and `authpb.Role` (name 1,
//! permissions 2 with type 1, key 2, range_end 3). Empty and zero fields are omitted.

use bytes::Bytes;

use super::action::{Access, Permission, Role, User};
use crate::{
    protobuf::{Field, put_bytes, put_nonempty, take_field},
    varint::put_varint,
};

/// The protobuf tag of field 1 as a varint: `no_password` in a user's options, and `type` in a permission.
const FIRST_VARINT_TAG: u8 = 1 << 3;

/// Encodes a user as the `authpb.User` message that is stored in the backend.
pub fn encode_user(name: &str, user: &User) -> Vec<u8> {
    let mut out = Vec::new();
    put_nonempty(&mut out, 1, name.as_bytes());
    put_nonempty(&mut out, 2, &user.password);
    for role in &user.roles {
        put_bytes(&mut out, 3, role.as_bytes());
    }
    match user.no_password {
        None => {}
        Some(false) => put_bytes(&mut out, 4, &[]),
        Some(true) => put_bytes(&mut out, 4, &[FIRST_VARINT_TAG, 1]),
    }
    out
}

/// Decodes a stored `authpb.User` into the user's name and record, skipping unknown fields. Returns `None` if the
/// message is malformed.
pub fn decode_user(mut bytes: &[u8]) -> Option<(String, User)> {
    let mut name = String::new();
    let mut user = User { password: Bytes::new(), roles: Vec::new(), no_password: None };
    while !bytes.is_empty() {
        match take_field(&mut bytes)? {
            (1, Field::Bytes(bytes)) => name = String::from_utf8(bytes.to_vec()).ok()?,
            (2, Field::Bytes(bytes)) => user.password = Bytes::copy_from_slice(bytes),
            (3, Field::Bytes(bytes)) => user.roles.push(String::from_utf8(bytes.to_vec()).ok()?),
            (4, Field::Bytes(options)) => user.no_password = Some(decode_no_password(options)?),
            _ => {}
        }
    }
    Some((name, user))
}

/// Decodes a user's options, and returns their `no_password` field. Returns `None` if the message is malformed.
fn decode_no_password(mut options: &[u8]) -> Option<bool> {
    let mut no_password = false;
    while !options.is_empty() {
        if let (1, Field::Number(number)) = take_field(&mut options)? {
            no_password = number != 0;
        }
    }
    Some(no_password)
}

/// Encodes a role as the `authpb.Role` message that is stored in the backend.
pub fn encode_role(name: &str, role: &Role) -> Vec<u8> {
    let mut out = Vec::new();
    put_nonempty(&mut out, 1, name.as_bytes());
    for permission in &role.permissions {
        let mut message = Vec::new();
        if permission.access.number() != 0 {
            message.push(FIRST_VARINT_TAG);
            // Negative numbers take ten bytes, as in any protobuf.
            put_varint(&mut message, i64::from(permission.access.number()) as u64);
        }
        put_nonempty(&mut message, 2, &permission.key);
        put_nonempty(&mut message, 3, &permission.range_end);
        put_bytes(&mut out, 2, &message);
    }
    out
}

/// Decodes a stored `authpb.Role` into the role's name and record, skipping unknown fields. Returns `None` if the
/// message is malformed.
pub fn decode_role(mut bytes: &[u8]) -> Option<(String, Role)> {
    let mut name = String::new();
    let mut role = Role::default();
    while !bytes.is_empty() {
        match take_field(&mut bytes)? {
            (1, Field::Bytes(bytes)) => name = String::from_utf8(bytes.to_vec()).ok()?,
            (2, Field::Bytes(bytes)) => role.permissions.push(decode_permission(bytes)?),
            _ => {}
        }
    }
    Some((name, role))
}

fn decode_permission(mut bytes: &[u8]) -> Option<Permission> {
    let mut permission = Permission { access: Access::Read, key: Bytes::new(), range_end: Bytes::new() };
    while !bytes.is_empty() {
        match take_field(&mut bytes)? {
            (1, Field::Number(number)) => permission.access = Access::from_number(number as i32),
            (2, Field::Bytes(bytes)) => permission.key = Bytes::copy_from_slice(bytes),
            (3, Field::Bytes(bytes)) => permission.range_end = Bytes::copy_from_slice(bytes),
            _ => {}
        }
    }
    Some(permission)
}
