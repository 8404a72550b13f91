//! The fields of the protobuf package `apache.rocketmq.v2` that the sink uses.

use std::collections::BTreeMap;

/// A value of `MessageType`.
pub(crate) const NORMAL: i32 = 1;
/// A value of `MessageType`.
pub(crate) const FIFO: i32 = 2;
/// The values of `Permission` that allow writes.
pub(crate) const WRITABLE: [i32; 2] = [3, 4];
/// A value of `Encoding`.
pub(crate) const IDENTITY: i32 = 1;
/// A value of `AddressScheme`.
pub(crate) const DOMAIN_NAME: i32 = 3;

#[derive(prost::Message)]
pub(crate) struct Resource {
    #[prost(string, tag = "2")]
    pub(crate) name: String,
}

#[derive(prost::Message)]
pub(crate) struct Status {
    #[prost(int32, tag = "1")]
    pub(crate) code: i32,
    #[prost(string, tag = "2")]
    pub(crate) message: String,
}

#[derive(prost::Message)]
pub(crate) struct Address {
    #[prost(string, tag = "1")]
    pub(crate) host: String,
    #[prost(int32, tag = "2")]
    pub(crate) port: i32,
}

#[derive(prost::Message)]
pub(crate) struct Endpoints {
    #[prost(int32, tag = "1")]
    pub(crate) scheme: i32,
    #[prost(message, repeated, tag = "2")]
    pub(crate) addresses: Vec<Address>,
}

#[derive(prost::Message)]
pub(crate) struct QueryRouteRequest {
    #[prost(message, optional, tag = "1")]
    pub(crate) topic: Option<Resource>,
    #[prost(message, optional, tag = "2")]
    pub(crate) endpoints: Option<Endpoints>,
}

#[derive(prost::Message)]
pub(crate) struct QueryRouteResponse {
    #[prost(message, optional, tag = "1")]
    pub(crate) status: Option<Status>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) message_queues: Vec<MessageQueue>,
}

#[derive(prost::Message)]
pub(crate) struct Broker {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// 0 for a master.
    #[prost(int32, tag = "2")]
    pub(crate) id: i32,
}

#[derive(prost::Message)]
pub(crate) struct Timestamp {
    #[prost(int64, tag = "1")]
    pub(crate) seconds: i64,
    #[prost(int32, tag = "2")]
    pub(crate) nanos: i32,
}

#[derive(prost::Message)]
pub(crate) struct MessageQueue {
    #[prost(int32, tag = "3")]
    pub(crate) permission: i32,
    #[prost(message, optional, tag = "4")]
    pub(crate) broker: Option<Broker>,
    #[prost(int32, repeated, tag = "5")]
    pub(crate) accept_message_types: Vec<i32>,
}

#[derive(prost::Message)]
pub(crate) struct SystemProperties {
    #[prost(string, tag = "1")]
    pub(crate) tag: String,
    #[prost(string, repeated, tag = "2")]
    pub(crate) keys: Vec<String>,
    #[prost(string, tag = "3")]
    pub(crate) message_id: String,
    #[prost(int32, tag = "5")]
    pub(crate) body_encoding: i32,
    #[prost(int32, tag = "6")]
    pub(crate) message_type: i32,
    #[prost(message, optional, tag = "7")]
    pub(crate) born_timestamp: Option<Timestamp>,
    #[prost(string, optional, tag = "17")]
    pub(crate) message_group: Option<String>,
}

#[derive(prost::Message)]
pub(crate) struct Message {
    #[prost(message, optional, tag = "1")]
    pub(crate) topic: Option<Resource>,
    #[prost(btree_map = "string, string", tag = "2")]
    pub(crate) user_properties: BTreeMap<String, String>,
    #[prost(message, optional, tag = "3")]
    pub(crate) system_properties: Option<SystemProperties>,
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) body: Vec<u8>,
}

#[derive(prost::Message)]
pub(crate) struct SendMessageRequest {
    #[prost(message, repeated, tag = "1")]
    pub(crate) messages: Vec<Message>,
}

#[derive(prost::Message)]
pub(crate) struct SendMessageResponse {
    #[prost(message, optional, tag = "1")]
    pub(crate) status: Option<Status>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) entries: Vec<SendResultEntry>,
}

#[derive(prost::Message)]
pub(crate) struct SendResultEntry {
    #[prost(message, optional, tag = "1")]
    pub(crate) status: Option<Status>,
}
