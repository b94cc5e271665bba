//! The credentials in a restored state. A backup cannot know which of them were revoked after it.

use std::sync::Arc;

use shoal_proto::v1::{ClusterState, RouteTls};

use crate::access::source_access::record_former_deployers;
use crate::clock_random::Context;
use crate::git_source::new_webhook_secret;
use crate::store::{Changes, Cluster, GitSource, Object, Observation, Store, Token};

/// Ends all sessions and links, and the single sign-on logins that are in progress.
pub(super) fn end_logins(
    store: &Store,
    state: &mut ClusterState,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    for old in store.tokens() {
        let mut new = Token { sessions: Vec::new(), ..Token::clone(old) };
        if let Some(user) = &mut new.user {
            user.link = None;
        }
        if new != **old {
            changes.update(context, new);
        }
    }

    if let Some(oidc) = &mut state.oidc {
        oidc.flow_key = crate::access::oidc::new_flow_key(context);
    }
}

/// Deletes all API tokens and users, and replaces the secrets with which the cluster recognizes
/// webhooks, proxies and the holders of floating addresses. Discards the ingress's internal CA, which
/// is created again on first use. Stores `cluster`, in which the caller has replaced the managers' own
/// keys.
pub fn revoke_access(
    store: &Store,
    mut cluster: Cluster,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    replace_ingress_keys(&mut cluster.state, context);
    changes.update(context, cluster);

    for token in store.tokens() {
        changes.delete(&Object::Token(Arc::clone(token)));
    }
    record_former_deployers(store, context, changes);

    for source in store.git_sources() {
        let mut source = GitSource::clone(source);
        source.secrets.webhook_secret = new_webhook_secret(context);
        changes.update(context, source);
    }
    cancel_readmissions(store, changes);
    delete_internal_certificates(store, changes);
}

fn replace_ingress_keys(state: &mut ClusterState, context: &mut Context<'_>) {
    let Some(ingress) = &mut state.ingress else { return };
    ingress.internal_ca = None;
    for domain in ingress.dashboard.iter_mut().chain(&mut ingress.next_dashboard) {
        domain.passthrough_key = format!("{:032x}", context.bits());
    }
    for address in &mut ingress.addresses {
        address.key = format!("{:032x}", context.bits());
    }
}

/// Deletes the certificates of the internal CA, so that the new CA issues them again.
fn delete_internal_certificates(store: &Store, changes: &mut Changes) {
    for record in store.certificates().filter(|record| record.status.tls() == RouteTls::Internal) {
        changes.delete(&Object::Certificate(Arc::clone(record)));
    }
}

/// Keeps the key of an old node from obtaining a certificate of the new CA.
fn cancel_readmissions(store: &Store, changes: &mut Changes) {
    for node in store.nodes() {
        let mut status = node.status.clone();
        let Some(certificate) = &mut status.certificate else { continue };
        if certificate.readmitted_at.take().is_some() {
            changes.observe(node.id, Observation::Status(Box::new(status)));
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{
        Access, ClusterRecovery, DashboardDomain, KeyPairPem, StoredOidcProvider, TokenSession,
        UserRole,
    };

    use super::*;
    use crate::access::user::{self, Caller, link};
    use crate::testing::{self, edge_cluster, node};

    /// Returns a restored cluster in which the deployer ann had a session and an unused link, and a
    /// worker was about to be readmitted.
    fn restored() -> testing::Cluster {
        let mut cluster = testing::Cluster::default();
        let mut settings = edge_cluster(&[]);
        settings.state.oidc = Some(StoredOidcProvider::default());
        settings.state.ingress.get_or_insert_default().dashboard = Some(DashboardDomain::default());
        settings.state.ingress.get_or_insert_default().internal_ca = Some(KeyPairPem::default());
        cluster.put(settings);

        let mut worker = node(1);
        worker.status.certificate.get_or_insert_default().readmitted_at = Some(Default::default());
        cluster.put(worker);

        let ann = cluster.with(|store, context| {
            let admin = Caller { name: "root", session_hash: &[], is_admin: true };
            let stacks = vec!["shop".to_owned()];
            let access = Access { role: UserRole::Deployer.into(), stacks, grants: Vec::new() };
            let mut ann = user::invite(store, context, admin, "ann", access).unwrap();
            link::issue(store, context, admin, &mut ann, None).unwrap();
            Token { sessions: vec![TokenSession::default()], ..ann }
        });
        cluster.put(ann);

        cluster.store = cluster.with(|store, context| {
            let mut store = store.clone();
            super::super::begin(&mut store, ClusterRecovery::default(), |_| {}, context).unwrap();
            store
        });
        cluster
    }

    #[test]
    fn restore_keeps_users_but_ends_their_logins() {
        let store = restored().store;
        let ann = user::find(&store, "ann").unwrap();
        assert!(ann.sessions.is_empty());
        assert_eq!(ann.user.as_ref().unwrap().link, None);
        assert!(!store.cluster().unwrap().state.oidc.as_ref().unwrap().flow_key.is_empty());
    }

    #[test]
    fn revocation_leaves_no_user_readmission_or_proxy_key() {
        let mut cluster = restored();
        cluster.commit(|store, context, changes| {
            revoke_access(store, Cluster::clone(store.cluster().unwrap()), context, changes);
        });

        assert_eq!(cluster.store.tokens().count(), 0);
        let worker = cluster.store.nodes().next().unwrap();
        assert_eq!(worker.status.certificate.as_ref().unwrap().readmitted_at, None);
        let state = &cluster.store.cluster().unwrap().state;
        let domain = state.ingress.as_ref().unwrap().dashboard.as_ref().unwrap();
        assert!(!domain.passthrough_key.is_empty());
        assert_eq!(state.ingress.as_ref().unwrap().internal_ca, None);
        assert_eq!(state.former_deployers["shop"], "user:ann");
    }
}
