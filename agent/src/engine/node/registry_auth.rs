//! Selects registry credentials. Those in the request take precedence, then the service's, then the
//! cluster-wide ones.

use prost::Message as _;
use shoal_image::{Credentials, Logins};
use shoal_proto::v1::{Payload, PayloadKind, RegistryLogin, Task};

use super::Node;

/// Converts stored registry credentials to the registry client's type.
pub(crate) fn credentials(login: RegistryLogin) -> Credentials {
    match login.identity_token.is_empty() {
        true => Credentials::Password { username: login.username, password: login.password },
        false => Credentials::IdentityToken(login.identity_token),
    }
}

impl Node {
    /// Returns the credentials for a client request: its own, then the cluster's.
    pub(crate) fn logins(&self, own: impl IntoIterator<Item = RegistryLogin>) -> Logins {
        self.logins_beside(own, |_| false)
    }

    /// Returns the credentials for pulling a task's image: its service's, then the cluster's.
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
        // Prefer the newest version, which can arrive before the old one is removed.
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
