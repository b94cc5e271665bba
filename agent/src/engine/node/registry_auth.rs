//! Whom this node is at registries: who asks for an image may bring a login along, a service may have one of
//! its own, and the cluster has some for all nodes. The first of these counts.

use prost::Message as _;
use shoal_image::{Credentials, Logins};
use shoal_proto::v1::{Payload, PayloadKind, RegistryLogin, Task};

use super::Node;

/// What a registry is shown of a login.
pub(crate) fn credentials(login: RegistryLogin) -> Credentials {
    match login.identity_token.is_empty() {
        true => Credentials::Password { username: login.username, password: login.password },
        false => Credentials::IdentityToken(login.identity_token),
    }
}

impl Node {
    /// For one who asks by himself.
    pub(crate) fn logins(&self, own: impl IntoIterator<Item = RegistryLogin>) -> Logins {
        self.logins_beside(own, |_| false)
    }

    /// For a task's image.
    pub(crate) fn task_logins(&self, task: &Task) -> Logins {
        let is_own = |payload: &Payload| {
            let spec = payload.spec.as_ref();
            spec.is_some_and(|spec| {
                spec.kind() == PayloadKind::ServiceLogin && spec.name == task.service_id
            })
        };
        self.logins_beside(None, is_own)
    }

    fn logins_beside(
        &self,
        own: impl IntoIterator<Item = RegistryLogin>,
        is_own: impl Fn(&Payload) -> bool,
    ) -> Logins {
        let mut kept = self.payloads.all();
        // A newer one may be here before the older is taken away.
        kept.sort_by_key(|payload| std::cmp::Reverse(payload.number));
        let is_clusters = |payload: &Payload| {
            payload.spec.as_ref().is_some_and(|spec| spec.kind() == PayloadKind::Login)
        };
        let (services, others): (Vec<_>, Vec<_>) = kept.into_iter().partition(is_own);
        let kept = services.into_iter().chain(others.into_iter().filter(is_clusters));
        let kept = kept.filter_map(|payload| RegistryLogin::decode(&*payload.data).ok());
        let all = own.into_iter().chain(kept);
        all.map(|login| (login.registry.clone(), credentials(login))).collect()
    }
}
