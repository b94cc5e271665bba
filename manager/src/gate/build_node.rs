//! Keeps the builds of a deployer or a Git source on the nodes that its imposed constraints select.

use http::HeaderValue;
use http::request::Parts;
use shoal_core::access::Policy;
use shoal_core::rules::lookup;
use shoal_core::store::Store;
use shoal_proto::api::git_source;
use shoal_rpc::auth::User;
use shoal_rpc::client::TARGET_NODE_KEY;
use shoal_rpc::method::Method;
use tonic::Status;

use super::Gate;
use crate::api::error::{denied_status, not_found};

/// The paths of the services whose calls use a node's own images.
const IMAGE_SERVICES: [&str; 2] = ["/shoal.v1.Builds/", "/shoal.v1.Images/"];

impl Gate {
    /// Refuses a build on a node that violates the user's constraints.
    ///
    /// A deployer's calls about images default to this manager, so they are all sent to one suitable
    /// node instead. A Git source must name its build node itself.
    pub(super) fn confine_builds(
        &self,
        store: &Store,
        user: &User,
        method: &Method,
        head: &mut Parts,
    ) -> Result<(), Status> {
        let path = head.uri.path();
        let concerns_images = IMAGE_SERVICES.iter().any(|service| path.starts_with(service));
        let is_build = method.name == "Build";
        let named = head.headers.get(TARGET_NODE_KEY).filter(|name| !name.is_empty());
        if !concerns_images || (named.is_some() && !is_build) {
            return Ok(());
        }

        let own_id = self.raft.status().id;
        let local = store.nodes().find(|node| node.raft_id.is_some_and(|id| id.get() == own_id));
        let local =
            local.ok_or_else(|| Status::unavailable("this manager is still joining; try again"))?;
        let policy = Policy::new(store, &user.access).for_user(&user.author.user);
        let node = match named.map(|name| String::from_utf8_lossy(name.as_bytes())) {
            Some(name) => &**lookup::node(store, &name).map_err(not_found)?,
            None if user.author.user.starts_with(git_source::USER_PREFIX) => &**local,
            None => policy.substitute_builder(local).unwrap_or(local),
        };

        if is_build {
            let checked = policy.check_node(node, "a build", "it needs a ready node that meets it");
            checked.map_err(|denied| denied_status(denied, user))?;
        }
        if node.id != local.id {
            let id = HeaderValue::try_from(node.id.to_string());
            let id = id.map_err(|error| Status::internal(error.to_string()))?;
            head.headers.insert(TARGET_NODE_KEY, id);
        }
        Ok(())
    }
}
