//! Concatenates the nodes' lists of containers, images and volumes.

use std::time::Duration;

use prost::Message;
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{self, NodeError};
use tonic::Status;

use super::{Call, MAX_SHARE_BYTES, QUERY_TIMEOUT, Selection, Target};

/// Maximum approximate size in bytes of a merged list.
const MAX_LIST_BYTES: usize = 128 << 20;
/// How long a node may take to respond if it must measure disk usage.
const SIZES_TIMEOUT: Duration = Duration::from_secs(60);

/// A response that lists objects of nodes.
pub(super) trait Listing: Message + Default + 'static {
    type Item: Send;

    /// Returns the objects, with their node set to `node` whatever the response claimed.
    fn into_items(self, node: &Target) -> Vec<Self::Item>;
    fn from_items(items: Vec<Self::Item>, node_errors: Vec<NodeError>) -> Self;
    /// Returns the approximate size in memory. An empty object takes only two bytes on the wire.
    fn size(&self) -> usize;
}

macro_rules! listing {
    ($response:ty, $field:ident, $item:ty) => {
        impl Listing for $response {
            type Item = $item;

            fn into_items(mut self, node: &Target) -> Vec<$item> {
                for item in &mut self.$field {
                    item.node_id = node.id.to_string();
                    item.node_name = node.name.clone();
                }
                self.$field
            }

            fn from_items(mut items: Vec<$item>, node_errors: Vec<NodeError>) -> Self {
                items.sort_by(|left, right| left.node_name.cmp(&right.node_name));
                Self { $field: items, node_errors }
            }

            fn size(&self) -> usize {
                self.encoded_len() + self.$field.len() * size_of::<$item>()
            }
        }
    };
}

listing!(v1::ListContainersResponse, containers, v1::ContainerSummary);
listing!(v1::ContainerStatsResponse, containers, v1::ContainerStatsEntry);
listing!(v1::ListImagesResponse, images, v1::ImageSummary);
listing!(v1::ListVolumesResponse, volumes, v1::Volume);

impl Call {
    pub(super) async fn list_containers(
        &self,
        request: v1::ListContainersRequest,
    ) -> Result<v1::ListContainersResponse, Status> {
        let selection = self.select(&request.node).await?;
        self.list(selection, timeout(request.sizes), |_: &Target| request.clone()).await
    }

    pub(super) async fn list_images(
        &self,
        request: v1::ListImagesRequest,
    ) -> Result<v1::ListImagesResponse, Status> {
        let selection = self.select(&request.node).await?;
        self.list(selection, QUERY_TIMEOUT, |_: &Target| request.clone()).await
    }

    pub(super) async fn list_volumes(
        &self,
        request: v1::ListVolumesRequest,
    ) -> Result<v1::ListVolumesResponse, Status> {
        let node_timeout = request.node_timeout.as_ref().map(std_duration);
        let selection = match self.select(&request.node).await? {
            // A node that must respond would be awaited without a limit.
            Selection::One(node) if node_timeout.is_some() => Selection::Several(vec![node]),
            selection => selection,
        };
        let limit = timeout(request.sizes).min(node_timeout.unwrap_or(Duration::MAX));
        self.list(selection, limit, |_: &Target| request.clone()).await
    }

    /// Returns the objects of the selected nodes, ordered by node name.
    pub(super) async fn list<Q: Message + 'static, R: Listing>(
        &self,
        selection: Selection,
        timeout: Duration,
        request: impl Fn(&Target) -> Q,
    ) -> Result<R, Status> {
        let has_several_nodes = matches!(selection, Selection::Several(_));
        let mut items = Vec::new();
        let mut budget = MAX_LIST_BYTES;
        let merge = |node: &Target, share: R| {
            if has_several_nodes {
                charge(&mut budget, share.size())?;
            }
            items.extend(share.into_items(node));
            Ok(())
        };
        let errors = self.gather(selection, timeout, request, merge).await?;
        Ok(R::from_items(items, errors))
    }
}

fn timeout(measures_sizes: bool) -> Duration {
    if measures_sizes { SIZES_TIMEOUT } else { QUERY_TIMEOUT }
}

/// Subtracts one node's share from `budget`, which no single node can exhaust.
fn charge(budget: &mut usize, size: usize) -> Result<(), Status> {
    if size > MAX_SHARE_BYTES.min(*budget) {
        return Err(Status::resource_exhausted(
            "the list is too large; query this node separately",
        ));
    }
    *budget -= size;
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_proto::NodeId;

    use super::*;

    #[test]
    fn node_cannot_speak_for_another_node() {
        let node = Target { id: NodeId::from_bits(1), name: "w1".to_owned(), is_down: false };
        let forged = v1::Volume { node_name: "m1".to_owned(), ..Default::default() };
        let items = v1::ListVolumesResponse::from_items(vec![forged], Vec::new()).into_items(&node);
        assert_eq!((&items[0].node_id, &items[0].node_name), (&node.id.to_string(), &node.name));
    }

    #[test]
    fn flood_of_empty_objects_does_not_use_the_budget() {
        let flood = vec![v1::Volume::default(); 50_000];
        let flood = v1::ListVolumesResponse::from_items(flood, Vec::new());
        let mut budget = MAX_LIST_BYTES;
        assert!(charge(&mut budget, flood.size()).is_err());
        assert_eq!(budget, MAX_LIST_BYTES);
    }
}
