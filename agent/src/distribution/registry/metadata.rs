//! Reads and writes registry tags and manifests in the Raft store. Changes are attributed to the
//! requesting user.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use http::{Request as HttpRequest, Response};
use serde_json::json;
use shoal_core::store::{Payload, Store};
use shoal_image::Digest;
use shoal_manager::LeaderProxy;
use shoal_proto::v1::UserRole;
use shoal_proto::v1::control_client::ControlClient;
use shoal_proto::v1::{
    Author, CreatePayloadRequest, PayloadKind, PayloadSpec, RemovePayloadRequest,
    UpdatePayloadRequest,
};
use shoal_rpc::auth::{LOCAL_ADDRESS, Principal, User};
use tonic::{Code, Request, Status};

use super::error::RegistryError;
use super::{Caller, RequestContext, json as json_response, query_param};

/// How long to wait for a committed change to reach this manager's store.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of attempts when concurrent pushes create the same tag.
const MAX_ATTEMPTS: usize = 3;

/// Looks up a manifest by repository and digest.
pub(super) fn manifest<'a>(
    store: &'a Store,
    repository: &str,
    digest: &Digest,
) -> Option<&'a Arc<Payload>> {
    store.newest_payload(PayloadKind::Manifest, &format!("{repository}@{digest}"))
}

/// Resolves a tag to a manifest digest.
pub(super) fn tag(store: &Store, repository: &str, tag: &str) -> Option<Digest> {
    let tag = store.newest_payload(PayloadKind::Tag, &format!("{repository}:{tag}"))?;
    std::str::from_utf8(&tag.data).ok()?.parse().ok()
}

/// Iterates over the manifests of a repository.
pub(super) fn manifests<'a>(
    store: &'a Store,
    repository: &str,
) -> impl Iterator<Item = (Digest, &'a Arc<Payload>)> {
    let prefix = format!("{repository}@");
    store.payloads().filter(|payload| payload.kind() == PayloadKind::Manifest).filter_map(
        move |payload| {
            let digest = payload.spec.name.strip_prefix(&prefix)?.parse().ok()?;
            Some((digest, payload))
        },
    )
}

fn tags(store: &Store) -> impl Iterator<Item = (&str, &str)> {
    let tags = store.payloads().filter(|payload| payload.kind() == PayloadKind::Tag);
    tags.filter_map(|payload| payload.spec.name.split_once(':'))
}

/// Returns the `REPOSITORY:TAG` names that point to a manifest.
pub(super) fn tags_of(store: &Store, repository: &str, digest: &Digest) -> Vec<String> {
    let matching = tags(store).filter(|(name, tag)| {
        *name == repository && self::tag(store, name, tag).as_ref() == Some(digest)
    });
    matching.map(|(name, tag)| format!("{name}:{tag}")).collect()
}

/// Returns the page selected by the `n` and `last` parameters, and the `Link` header for the next
/// page.
fn paginate(all: BTreeSet<&str>, request: &HttpRequest<Body>) -> (Vec<String>, Option<String>) {
    let last = query_param(request, "last").unwrap_or_default();
    let limit = query_param(request, "n").and_then(|text| text.parse().ok()).unwrap_or(usize::MAX);
    let mut rest = all.into_iter().filter(|name| **name > *last).map(str::to_owned);
    let page: Vec<String> = rest.by_ref().take(limit).collect();
    let next = rest
        .next()
        .and_then(|_| page.last())
        .map(|last| format!("<{}?n={limit}&last={last}>; rel=\"next\"", request.uri().path()));
    (page, next)
}

impl RequestContext<'_> {
    pub(super) fn catalog(
        &self,
        request: &HttpRequest<Body>,
    ) -> Result<Response<Body>, RegistryError> {
        let store = self.manager.store();
        let (names, next) = paginate(tags(&store).map(|(name, _)| name).collect(), request);
        Ok(list_response(json!({"repositories": names}), next))
    }

    pub(super) fn tags(
        &self,
        repository: &str,
        request: &HttpRequest<Body>,
    ) -> Result<Response<Body>, RegistryError> {
        let store = self.manager.store();
        let all_tags = tags(&store).filter(|(name, _)| *name == repository).map(|(_, tag)| tag);
        let all_tags: BTreeSet<&str> = all_tags.collect();
        if all_tags.is_empty() && manifests(&store, repository).next().is_none() {
            return Err(RegistryError::NoRepository(repository.to_owned()));
        }
        let (tags, next) = paginate(all_tags, request);
        Ok(list_response(json!({"name": repository, "tags": tags}), next))
    }

    /// Stores a manifest unless it already exists.
    pub(super) async fn store_manifest(
        &self,
        name: String,
        labels: impl IntoIterator<Item = (&'static str, String)>,
        data: Vec<u8>,
    ) -> Result<(), RegistryError> {
        let labels = labels.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        let kind = PayloadKind::Manifest.into();
        let spec = PayloadSpec { kind, name, labels, ..PayloadSpec::default() };
        match self.create(spec, data).await {
            Err(status) if status.code() != Code::AlreadyExists => {
                Err(RegistryError::Managers(status))
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn store_tag(&self, name: &str, digest: &Digest) -> Result<(), RegistryError> {
        let kind = PayloadKind::Tag.into();
        let data = digest.to_string().into_bytes();
        let mut last_error = Status::aborted("the tag is being modified concurrently");

        for _ in 0..MAX_ATTEMPTS {
            let payload = name.to_owned();
            let data = data.clone();
            let update = UpdatePayloadRequest {
                kind,
                payload,
                data: Some(data.clone()),
                ..Default::default()
            };
            match self.control().update_payload(self.request_as_user(update)).await {
                Err(status) if status.code() == Code::NotFound => {}
                updated => return updated.map(drop).map_err(RegistryError::Managers),
            }

            let spec = PayloadSpec { kind, name: name.to_owned(), ..PayloadSpec::default() };
            match self.create(spec, data).await {
                // A concurrent push has just created the tag.
                Err(status) if status.code() == Code::AlreadyExists => last_error = status,
                created => return created.map_err(RegistryError::Managers),
            }
        }
        Err(RegistryError::Managers(last_error))
    }

    async fn create(&self, spec: PayloadSpec, data: Vec<u8>) -> Result<(), Status> {
        let request = CreatePayloadRequest { spec: Some(spec), data };
        self.control().create_payload(self.request_as_user(request)).await.map(drop)
    }

    /// Removes a tag or manifest. Returns `false` if it does not exist.
    pub(super) async fn remove(
        &self,
        kind: PayloadKind,
        name: String,
    ) -> Result<bool, RegistryError> {
        let request = RemovePayloadRequest { kind: kind.into(), payload: name };
        match self.control().remove_payload(self.request_as_user(request)).await {
            Err(status) if status.code() == Code::NotFound => Ok(false),
            removed => removed.map(|_| true).map_err(RegistryError::Managers),
        }
    }

    /// Waits until a change is visible locally, so that clients of a follower read their own
    /// writes.
    pub(super) async fn wait_until(&self, condition: impl Fn(&Store) -> bool) {
        let _ = tokio::time::timeout(REPLICATION_TIMEOUT, self.manager.wait_until(condition)).await;
    }

    fn control(&self) -> ControlClient<LeaderProxy> {
        ControlClient::new(self.manager.control.clone())
    }

    /// Builds a control request that is attributed to the registry user. It has the admin role,
    /// because the registry has already checked the access.
    fn request_as_user<T>(&self, message: T) -> Request<T> {
        let remote = format!("{} (registry)", self.user.name);
        let (user, address) = match self.caller {
            Caller::Local => (self.user.name.clone(), LOCAL_ADDRESS.to_owned()),
            Caller::External(address, _) => (remote, address.to_canonical().to_string()),
            Caller::Node(id) => {
                let address = self.manager.store().node(id).map(|node| node.status.address.clone());
                let address = address.unwrap_or_default();
                (remote, address.rsplit_once(':').map_or(&*address, |(host, _)| host).to_owned())
            }
        };
        let node = self.registry.shared.node.name.clone();
        let author = Author { user, node, address };
        let mut request = Request::new(message);
        request.extensions_mut().insert(Principal::User(User::new(author, UserRole::Admin)));
        request
    }
}

fn list_response(list: serde_json::Value, next: Option<String>) -> Response<Body> {
    let mut response = json_response(&list);
    if let Some(next) = next.and_then(|next| next.parse().ok()) {
        response.headers_mut().insert(http::header::LINK, next);
    }
    response
}
