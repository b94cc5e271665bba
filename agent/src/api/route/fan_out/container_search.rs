//! Finds a standalone container on another node. The store does not list all such containers.

use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use http::request::Parts;
use shoal_core::rules::lookup;
use shoal_core::store::Store;
use shoal_engine::StandaloneError;
use shoal_manager::not_found;
use shoal_proto::StatusExt;
use shoal_proto::v1::{
    ContainerSummary, ErrorReason, ListContainersRequest, ListContainersResponse,
};
use shoal_rpc::client::{LOCAL_CONTAINER_KIND, NO_SEARCH_KEY, TARGET_NODE_KEY};
use tonic::Status;

use super::{Call, FanOut, Selection, Target};

/// How long a node may take to respond. A mistyped name waits this long for an unresponsive node.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum length of an ID prefix, as listings print it. A shorter prefix could be a mistyped name.
const MIN_ID_PREFIX_LEN: usize = 12;

impl FanOut {
    /// Returns the node ID and the ID of the container `name`, which is searched for on behalf of
    /// the request `head`. See [`Call::find_container`].
    pub(in crate::api::route) async fn find_container(
        &self,
        head: &Parts,
        store: &Store,
        name: &str,
        needs_node: bool,
    ) -> Result<Option<(String, String)>, Status> {
        let Self { nodes, permits } = self.clone();
        let call = Call { nodes, permits, head: Arc::new(head.clone()) };
        let found = call.find_container(store, name, needs_node).await?;
        Ok(found.map(|(node, id)| (node.id.to_string(), id)))
    }
}

impl Call {
    /// Resolves a name, an ID or `NAME@NODE` to a node and a container ID. Returns `None` if this
    /// node knows `text` or no node does. With `needs_node`, a name alone is not enough.
    pub(super) async fn find_container(
        &self,
        store: &Store,
        text: &str,
        needs_node: bool,
    ) -> Result<Option<(Target, String)>, Status> {
        let forbids_search =
            [NO_SEARCH_KEY, TARGET_NODE_KEY].iter().any(|key| self.head.headers.contains_key(*key));
        if forbids_search
            || !matches!(self.nodes.standalone.target(text), Err(StandaloneError::Missing(_)))
        {
            return Ok(None);
        }

        let name = text.trim_start_matches('/');
        if let Some((name, node)) = name.split_once('@') {
            let node = lookup::node(store, node).map_err(not_found)?;
            return Ok(Some((Target::from(&**node), name.to_owned())));
        }

        let mut head = Parts::clone(&self.head);
        head.uri = Uri::from_static("/shoal.v1.Containers/ListContainers");
        let call = Self { head: Arc::new(head), ..self.clone() };
        let others = store.nodes().filter(|node| node.id != self.nodes.standalone.node().id);
        let others = Selection::Several(others.map(|node| Target::from(&**node)).collect());

        let is_id = |id: &str| name.len() >= MIN_ID_PREFIX_LEN && id.starts_with(name);
        let is_match =
            |container: &ContainerSummary| container.name == name || is_id(&container.id);
        let mut found = Vec::new();
        let request = |_: &Target| ListContainersRequest { all: true, ..Default::default() };
        let merge = |node: &Target, listed: ListContainersResponse| {
            let container = listed.containers.into_iter().find(is_match);
            found.extend(container.map(|container| (node.clone(), container.id)));
            Ok(())
        };
        call.gather(others, SEARCH_TIMEOUT, request, merge).await?;

        let is_specific = found.iter().all(|(_, id)| !needs_node || is_id(id));
        if found.len() <= 1 && is_specific {
            return Ok(found.pop());
        }

        let mut names: Vec<_> =
            found.iter().map(|(node, _)| format!("{name}@{}", node.name)).collect();
        names.sort();
        let names = names.join(" or ");
        Err(Status::not_found(format!(
            "no such container on this node: {name}; to select it on another node, use {names}"
        ))
        .with_object(ErrorReason::NotFound, LOCAL_CONTAINER_KIND, name))
    }
}
