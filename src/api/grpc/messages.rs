//! The messages of Consul's gRPC services. Enumerations are numbers, because they have the same encoding.

use std::collections::BTreeMap;

use prost::{Message, Oneof};

#[derive(Message)]
pub struct LoginRequest {
    #[prost(string, tag = "1")]
    pub auth_method: String,
    #[prost(string, tag = "2")]
    pub bearer_token: String,
    #[prost(btree_map = "string, string", tag = "3")]
    pub meta: BTreeMap<String, String>,
    #[prost(string, tag = "4")]
    pub namespace: String,
    #[prost(string, tag = "5")]
    pub partition: String,
    #[prost(string, tag = "6")]
    pub datacenter: String,
}

#[derive(Message)]
pub struct LoginResponse {
    #[prost(message, optional, tag = "1")]
    pub token: Option<LoginToken>,
}

#[derive(Message)]
pub struct LoginToken {
    #[prost(string, tag = "1")]
    pub accessor_id: String,
    #[prost(string, tag = "2")]
    pub secret_id: String,
}

#[derive(Message)]
pub struct LogoutRequest {
    #[prost(string, tag = "1")]
    pub token: String,
    #[prost(string, tag = "2")]
    pub datacenter: String,
}

#[derive(Message)]
pub struct SignRequest {
    #[prost(string, tag = "1")]
    pub csr: String,
}

#[derive(Message)]
pub struct SignResponse {
    #[prost(string, tag = "2")]
    pub cert_pem: String,
}

#[derive(Message)]
pub struct WatchRootsResponse {
    #[prost(string, tag = "1")]
    pub active_root_id: String,
    #[prost(string, tag = "2")]
    pub trust_domain: String,
    #[prost(message, repeated, tag = "3")]
    pub roots: Vec<Root>,
}

#[derive(Message)]
pub struct Root {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(uint64, tag = "3")]
    pub serial_number: u64,
    #[prost(string, tag = "4")]
    pub signing_key_id: String,
    #[prost(string, tag = "5")]
    pub root_cert: String,
    #[prost(string, repeated, tag = "6")]
    pub intermediate_certs: Vec<String>,
    #[prost(bool, tag = "7")]
    pub active: bool,
}

#[derive(Message)]
pub struct FeaturesResponse {
    #[prost(message, repeated, tag = "1")]
    pub features: Vec<Feature>,
}

#[derive(Message)]
pub struct Feature {
    #[prost(int32, tag = "1")]
    pub name: i32,
    #[prost(bool, tag = "2")]
    pub supported: bool,
}

#[derive(Message)]
pub struct BootstrapRequest {
    #[prost(string, tag = "1")]
    pub node_id: String,
    #[prost(string, tag = "2")]
    pub node_name: String,
    #[prost(string, tag = "3")]
    pub service_id: String,
    #[prost(string, tag = "4")]
    pub partition: String,
    #[prost(string, tag = "5")]
    pub namespace: String,
}

#[derive(Message)]
pub struct BootstrapResponse {
    #[prost(int32, tag = "1")]
    pub service_kind: i32,
    #[prost(string, tag = "2")]
    pub service: String,
    #[prost(string, tag = "3")]
    pub namespace: String,
    #[prost(string, tag = "4")]
    pub partition: String,
    #[prost(string, tag = "5")]
    pub datacenter: String,
    #[prost(message, optional, tag = "6")]
    pub config: Option<Struct>,
    #[prost(string, tag = "7")]
    pub node_id: String,
    #[prost(string, tag = "8")]
    pub node_name: String,
}

#[derive(Message)]
pub struct DnsRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub message: Vec<u8>,
    #[prost(int32, tag = "2")]
    pub protocol: i32,
}

#[derive(Message)]
pub struct DnsResponse {
    #[prost(bytes = "vec", tag = "1")]
    pub message: Vec<u8>,
}

#[derive(Message)]
pub struct WatchServersRequest {
    #[prost(bool, tag = "1")]
    pub wan: bool,
}

#[derive(Message)]
pub struct WatchServersResponse {
    #[prost(message, repeated, tag = "1")]
    pub servers: Vec<Server>,
}

#[derive(Message)]
pub struct Server {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(string, tag = "3")]
    pub version: String,
}

/// `google.protobuf.Struct`: a JSON object.
#[derive(Clone, PartialEq, Message)]
pub struct Struct {
    #[prost(btree_map = "string, message", tag = "1")]
    pub fields: BTreeMap<String, Value>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListValue {
    #[prost(message, repeated, tag = "1")]
    pub values: Vec<Value>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Value {
    #[prost(oneof = "ValueKind", tags = "1, 2, 3, 4, 5, 6")]
    pub kind: Option<ValueKind>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum ValueKind {
    #[prost(int32, tag = "1")]
    Null(i32),
    #[prost(double, tag = "2")]
    Number(f64),
    #[prost(string, tag = "3")]
    Text(String),
    #[prost(bool, tag = "4")]
    Bool(bool),
    #[prost(message, tag = "5")]
    Struct(Struct),
    #[prost(message, tag = "6")]
    List(ListValue),
}
