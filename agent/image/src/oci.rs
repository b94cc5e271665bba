//! The OCI image data model: digests, references, manifests and image configuration.
//!
//! Must not depend on the registry client or the store.

pub(crate) mod config_json;
pub(crate) mod digest;
pub(crate) mod image;
pub(crate) mod json;
pub(crate) mod manifest;
pub(crate) mod manifest_refs;
pub(crate) mod owners;
pub(crate) mod reference;
pub(crate) mod signature_policy;
