//! `Control.Solve` (`api/services/control/control.proto`).

use std::collections::BTreeMap;

use super::llb::Definition;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SolveRequest {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) definition: Option<Definition>,
    #[prost(string, tag = "3")]
    pub(crate) legacy_exporter: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub(crate) legacy_exporter_attrs: BTreeMap<String, String>,
    #[prost(string, tag = "5")]
    pub(crate) session: String,
    #[prost(string, tag = "6")]
    pub(crate) frontend: String,
    #[prost(btree_map = "string, string", tag = "7")]
    pub(crate) frontend_attrs: BTreeMap<String, String>,
    #[prost(message, optional, tag = "8")]
    pub(crate) cache: Option<CacheOptions>,
    #[prost(string, repeated, tag = "9")]
    pub(crate) entitlements: Vec<String>,
    #[prost(bytes = "vec", tag = "12")]
    pub(crate) source_policy: Vec<u8>,
    #[prost(message, repeated, tag = "13")]
    pub(crate) exporters: Vec<Backend>,
    #[prost(string, tag = "15")]
    pub(crate) source_policy_session: String,
    #[prost(bool, tag = "17")]
    pub(crate) proxy_network: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct CacheOptions {
    #[prost(message, repeated, tag = "4")]
    pub(crate) exports: Vec<Backend>,
    #[prost(message, repeated, tag = "5")]
    pub(crate) imports: Vec<Backend>,
}

/// An `Exporter` or a `CacheOptionsEntry`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Backend {
    #[prost(string, tag = "1")]
    pub(crate) kind: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub(crate) attrs: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SolveResponse {
    #[prost(btree_map = "string, string", tag = "1")]
    pub(crate) metadata: BTreeMap<String, String>,
}
