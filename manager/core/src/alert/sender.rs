//! How notifications identify the cluster.

use shoal_proto::v1::{ClusterState, NodeRole};

use super::notifier::NotifierError;
use crate::rules::name::is_name;
use crate::store::Store;

/// The cluster that a message comes from.
#[derive(Debug, Clone, Default)]
pub struct Sender {
    /// The cluster's ID.
    pub id: String,
    /// The configured name, or else that of the oldest manager. It is safe in a header.
    pub name: String,
    /// The dashboard's URL without a trailing slash. Empty if it is not configured.
    pub dashboard_url: String,
}

impl Sender {
    /// Reads the sender from the store.
    #[must_use]
    pub fn from_store(store: &Store) -> Self {
        let Some(cluster) = store.cluster() else { return Self::default() };
        let state = &cluster.state;
        let managers = store.nodes().filter(|node| node.spec.role() == NodeRole::Manager);
        let oldest = managers.min_by_key(|node| node.meta.created_version);
        let mut names = [&state.name].into_iter().chain(oldest.map(|node| &node.spec.name));
        let name = names.find(|name| is_name(name)).unwrap_or(&state.id).clone();
        let dashboard_url = crate::ingress::dashboard::public_url(store).unwrap_or_default();
        Self { id: state.id.clone(), name, dashboard_url }
    }
}

/// Sets those of the cluster's name and dashboard URL that are given. The caller validates the URL.
///
/// # Errors
///
/// Returns an error if the name is malformed.
pub fn configure(
    state: &mut ClusterState,
    name: Option<&str>,
    dashboard_url: Option<&str>,
) -> Result<(), NotifierError> {
    if name.is_some_and(|name| !name.is_empty() && !is_name(name)) {
        return Err(NotifierError::Name);
    }
    for (field, value) in [(&mut state.name, name), (&mut state.dashboard_url, dashboard_url)] {
        if let Some(value) = value {
            value.clone_into(field);
        }
    }
    Ok(())
}
