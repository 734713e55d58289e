//! API coverage for gRPC, derived from the descriptors of `proto/`. It lists all methods, fields and enum values that a
//! client can send, and finds those that an encoded request contains.

use std::collections::{BTreeMap, BTreeSet};

use prost::{
    Message as _,
    encoding::{WireType, decode_key, decode_varint},
};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet, MethodDescriptorProto,
    field_descriptor_proto::{Label, Type},
};
use serde::{Deserialize, Serialize};

/// The protobuf packages that API coverage leaves out because no simulated client can use them, each with the reason.
pub(super) const LEFT_OUT: [(&str, &str); 4] = [
    ("kontikipb", "the services of the console and `ctl top` are not in the simulator's build"),
    ("raftpb", "messages between members, without a service"),
    ("internalpb", "entries of the log, without a service"),
    ("walpb", "records on disk, without a service"),
];

/// The category of an [`Item`] in the API coverage report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Kind {
    Method,
    /// A field of a request message. It counts as sent only if it is encoded, which a scalar with its default value is
    /// not.
    Field,
    /// One value of an enum in a particular request field.
    Value,
    /// A method, field, enum value or metadata key in a request to the gRPC proxy.
    Proxy,
    /// A method of the v2 API, or one of its options in combination with one method.
    V2,
    Metadata,
    Quota,
}

/// One unit of API coverage: a method, field, enum value or option that a client can send. A message type that several
/// methods accept has separate items for each method.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Item {
    /// The item's name in the report, such as `KV.Txn`, `KV.Txn Compare.result` or `KV.Txn Compare.result=LESS`.
    pub name: String,
    pub kind: Kind,
}

/// The protobuf descriptors of etcd's API: its methods, and its messages and enums by their fully qualified names.
#[derive(Debug, Default)]
pub(super) struct Schema {
    /// The descriptor of each gRPC method, with the name of its service.
    methods: Vec<(String, MethodDescriptorProto)>,
    messages: BTreeMap<String, DescriptorProto>,
    enums: BTreeMap<String, EnumDescriptorProto>,
}

impl Schema {
    pub fn new() -> Self {
        let set = FileDescriptorSet::decode(kontiki::wire::DESCRIPTOR_SET).expect("the build wrote it");
        let mut schema = Self::default();
        for file in &set.file {
            if LEFT_OUT.iter().any(|(package, _)| *package == file.package()) {
                continue;
            }
            for service in &file.service {
                let methods = service.method.iter().map(|method| (service.name().to_owned(), method.clone()));
                schema.methods.extend(methods);
            }
            schema.add(&format!(".{}", file.package()), &file.message_type, &file.enum_type);
        }
        schema
    }

    fn add(&mut self, scope: &str, messages: &[DescriptorProto], enums: &[EnumDescriptorProto]) {
        for descriptor in enums {
            self.enums.insert(format!("{scope}.{}", descriptor.name()), descriptor.clone());
        }
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add(&name, &message.nested_type, &message.enum_type);
            self.messages.insert(name, message.clone());
        }
    }

    /// Returns all methods, request fields and enum values that a client can send.
    pub fn items(&self) -> BTreeSet<Item> {
        let mut items = BTreeSet::new();
        for (service, method) in &self.methods {
            let name = format!("{service}.{}", method.name());
            self.add_possible_items(&name, &self.messages[method.input_type()], &mut items);
            items.insert(Item { name, kind: Kind::Method });
        }
        items
    }

    fn add_possible_items(&self, method: &str, message: &DescriptorProto, items: &mut BTreeSet<Item>) {
        for field in &message.field {
            // Stop at a field that is already listed, because transactions nest recursively.
            if !items.insert(field_item(method, message, field)) {
                continue;
            }
            if let Some(nested) = self.messages.get(field.type_name()) {
                self.add_possible_items(method, nested, items);
            }
            if let Some(descriptor) = self.enums.get(field.type_name()) {
                for value in &descriptor.value {
                    items.extend(self.value_item(method, message, field, value.number()));
                }
            }
        }
    }

    /// Returns the method, fields and enum values that an encoded `request` contains. The case of `method` is ignored,
    /// so Rust's spelling of the name works too.
    pub fn items_of(&self, method: &str, request: &[u8]) -> BTreeSet<Item> {
        let found = self.methods.iter().find(|(_, known)| known.name().eq_ignore_ascii_case(method));
        let (service, method) = found.expect("clients call the methods of proto/");
        let name = format!("{service}.{}", method.name());
        let mut items = BTreeSet::new();
        self.add_present_items(&name, &self.messages[method.input_type()], request, &mut items)
            .expect("prost encoded it");
        items.insert(Item { name, kind: Kind::Method });
        items
    }

    /// Adds the fields and enum values in `bytes`, an encoded `message`, to `items`. Returns `None` if the bytes are
    /// not a valid message of that type.
    fn add_present_items(
        &self,
        method: &str,
        message: &DescriptorProto,
        mut bytes: &[u8],
        items: &mut BTreeSet<Item>,
    ) -> Option<()> {
        let mut absent: Vec<&FieldDescriptorProto> = message.field.iter().collect();
        while !bytes.is_empty() {
            let (tag, wire_type) = decode_key(&mut bytes).ok()?;
            let field = message.field.iter().find(|field| i64::from(field.number()) == i64::from(tag))?;
            absent.retain(|other| other.number != field.number);
            items.insert(field_item(method, message, field));
            // The API has no numbers of fixed width, so this is a value or a length.
            let number = decode_varint(&mut bytes).ok()?;
            if wire_type == WireType::Varint {
                items.extend(self.value_item(method, message, field, number as i32));
                continue;
            }
            let mut body = bytes.split_off(..usize::try_from(number).ok()?)?;
            if let Some(nested) = self.messages.get(field.type_name()) {
                self.add_present_items(method, nested, body, items)?;
            }
            while field.r#type() == Type::Enum && !body.is_empty() {
                let value = decode_varint(&mut body).ok()?;
                items.extend(self.value_item(method, message, field, value as i32));
            }
        }
        // An enum's first value is sent by leaving its field out.
        let single = absent.into_iter().filter(|field| field.label() != Label::Repeated);
        items.extend(single.filter_map(|field| self.value_item(method, message, field, 0)));
        Some(())
    }

    /// Returns the coverage item for the enum value `number` in `field`. Returns `None` if the field is not an enum, or
    /// has no such value.
    fn value_item(
        &self,
        method: &str,
        message: &DescriptorProto,
        field: &FieldDescriptorProto,
        number: i32,
    ) -> Option<Item> {
        let value = self.enums.get(field.type_name())?.value.iter().find(|value| value.number() == number)?;
        let name = format!("{}={}", field_item(method, message, field).name, value.name());
        Some(Item { name, kind: Kind::Value })
    }
}

fn field_item(method: &str, message: &DescriptorProto, field: &FieldDescriptorProto) -> Item {
    Item { name: format!("{method} {}.{}", message.name(), field.name()), kind: Kind::Field }
}

#[cfg(test)]
mod tests {
    use kontiki::wire::etcdserverpb::{self as pb, compare::TargetUnion, watch_request::RequestUnion};

    use super::*;

    fn names(method: &str, request: &impl prost::Message) -> Vec<String> {
        let schema = Schema::new();
        let items = schema.items_of(method, &request.encode_to_vec());
        assert!(items.is_subset(&schema.items()), "{items:?}");
        items.into_iter().map(|item| item.name).collect()
    }

    #[test]
    fn nested_fields_oneof_arms_and_default_enum_values_count_as_sent() {
        let target_union = Some(TargetUnion::Version(0));
        let compare = vec![pb::Compare { result: 2, target_union, ..Default::default() }];
        let expected = [
            "KV.Txn",
            "KV.Txn Compare.result",
            "KV.Txn Compare.result=LESS",
            "KV.Txn Compare.target=VERSION",
            "KV.Txn Compare.version",
            "KV.Txn TxnRequest.compare",
        ];
        assert_eq!(names("Txn", &pb::TxnRequest { compare, ..Default::default() }), expected);
    }

    #[test]
    fn repeated_enum_field_counts_only_the_values_that_it_contains() {
        let create = pb::WatchCreateRequest { filters: vec![1, 9], ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let values: Vec<_> = names("Watch", &request).into_iter().filter(|name| name.contains('=')).collect();
        assert_eq!(values, ["Watch.Watch WatchCreateRequest.filters=NODELETE"]);
    }
}
