//! Orders registry logins: those in the request, then the service's, then the cluster's.

use prost::Message as _;
use shoal_image::{Credentials, LoginSource, RegistryCredentials};
use shoal_proto::v1::{Payload, PayloadKind, RegistryAuth, Task};

use super::Node;

/// Converts stored registry credentials to the registry client's type.
pub(crate) fn credentials(auth: RegistryAuth) -> Credentials {
    match auth.identity_token.is_empty() {
        true => Credentials::Password { username: auth.username, password: auth.password },
        false => Credentials::IdentityToken(auth.identity_token),
    }
}

impl Node {
    /// Returns the credentials for a client request: its own, then the cluster's.
    pub fn registry_auth(
        &self,
        own: impl IntoIterator<Item = RegistryAuth>,
    ) -> RegistryCredentials {
        self.merged_auth(own, |_| false)
    }

    /// Returns the credentials for pulling a task's image: its service's, then the cluster's.
    pub(crate) fn task_registry_auth(&self, task: &Task) -> RegistryCredentials {
        let is_own = |payload: &Payload| {
            let spec = payload.spec.as_ref();
            spec.is_some_and(|spec| {
                spec.kind() == PayloadKind::ServiceLogin && spec.name == task.service_id
            })
        };
        self.merged_auth(None, is_own)
    }

    fn merged_auth(
        &self,
        own: impl IntoIterator<Item = RegistryAuth>,
        is_own: impl Fn(&Payload) -> bool,
    ) -> RegistryCredentials {
        let mut stored = self.payloads.all();
        // Prefer the newest version, which can arrive before the old one is removed.
        stored.sort_by_key(|payload| std::cmp::Reverse(payload.number));
        let is_clusters = |payload: &Payload| {
            payload.spec.as_ref().is_some_and(|spec| spec.kind() == PayloadKind::Login)
        };
        let (services, others): (Vec<_>, Vec<_>) = stored.into_iter().partition(is_own);
        let clusters = others.into_iter().filter(is_clusters);

        let mut all = RegistryCredentials::default();
        let mut add = |source, auth: RegistryAuth| {
            all.push(&auth.registry.clone(), source, credentials(auth));
        };
        own.into_iter().for_each(|auth| add(LoginSource::Request, auth));
        let stored = services.into_iter().map(|payload| (LoginSource::Service, payload));
        for (source, payload) in
            stored.chain(clusters.map(|payload| (LoginSource::Cluster, payload)))
        {
            if let Ok(auth) = RegistryAuth::decode(&*payload.data) {
                add(source, auth);
            }
        }
        all
    }
}
