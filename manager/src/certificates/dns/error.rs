//! The failures of DNS providers and name servers.

use std::io;

use shoal_core::store::PausedError;

use crate::alerts::webhook::WebhookError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ProviderError {
    #[error("invalid {0}: expected {1}")]
    Invalid(&'static str, &'static str),
    #[error(transparent)]
    Paused(#[from] PausedError),
    #[error("earlier challenge records are not deleted yet; see \"ctl ingress dns ls\"")]
    Untracked,
    #[error("it did not respond in time")]
    Timeout,
    #[error(transparent)]
    Http(#[from] WebhookError),
    #[error("Cloudflare responded with {response}")]
    Cloudflare { code: u64, response: String },
    #[error(
        "Cloudflare responded with {response}; use an API token, not the Global API Key, with the \
         permissions Zone:Read and DNS:Edit for the zone"
    )]
    CloudflareAccess { response: String },
    #[error("it has no zone that contains {0}, or the credentials have no access to that zone")]
    NoZone(String),
    #[error("cannot reach the name server: {0}")]
    Unreachable(#[from] io::Error),
    #[error("the name server refused to update {0}: {1}")]
    Refused(String, String),
    #[error("invalid DNS name or message: {0}")]
    Protocol(#[from] hickory_proto::ProtoError),
    #[error("cannot look up {0}; check the leader's DNS servers, or give the provider a resolver")]
    Lookup(String),
    #[error(
        "the record {0} belongs to a provider that does not allow all of this provider's stacks"
    )]
    Forbidden(String),
    #[error("the CNAME records of {0} form a loop")]
    CnameLoop(String),
    #[error(
        "the TXT record {0} did not appear on {1}; raise the provider's propagation timeout \
         (--propagation-timeout), or give the provider a public resolver if the leader sees a \
         private view of the zone"
    )]
    NotPropagated(String, String),
}
