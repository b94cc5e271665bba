//! Fetches all pages of a listing.

use shoal_proto::v1;
use tonic::Status;

use super::Client;

/// A list request whose response is split into pages.
pub trait PagedRequest: Send {
    /// The listed object.
    type Item;

    /// Sends the request once per page and concatenates the results.
    fn fetch_all(
        self,
        client: &Client,
    ) -> impl Future<Output = Result<Vec<Self::Item>, Status>> + Send;
}

impl Client {
    /// Returns all objects that match `request`, however many pages they take.
    ///
    /// # Errors
    /// Returns the error of the first call that fails.
    pub async fn list<R: PagedRequest>(&self, request: R) -> Result<Vec<R::Item>, Status> {
        request.fetch_all(self).await
    }
}

macro_rules! paged_requests {
    ($($service:ident.$method:ident($request:ident).$field:ident: $item:ident;)*) => {$(
        impl PagedRequest for v1::$request {
            type Item = v1::$item;

            async fn fetch_all(mut self, client: &Client) -> Result<Vec<Self::Item>, Status> {
                let (mut service, mut items) = (client.$service.clone(), Vec::new());
                loop {
                    let page = service.$method(self.clone()).await?.into_inner();
                    items.extend(page.$field);
                    if page.next_page_token.is_empty() {
                        return Ok(items);
                    }
                    self.page_token = page.next_page_token;
                }
            }
        }
    )*};
}

paged_requests! {
    configs.list_configs(ListConfigsRequest).configs: PayloadSummary;
    control.list_cluster_volumes(ListClusterVolumesRequest).volumes: ClusterVolume;
    control.list_networks(ListNetworksRequest).networks: Network;
    control.list_nodes(ListNodesRequest).nodes: Node;
    control.list_payloads(ListPayloadsRequest).payloads: PayloadSummary;
    control.list_services(ListServicesRequest).services: ServiceSummary;
    control.list_stacks(ListStacksRequest).stacks: StackSummary;
    control.list_tasks(ListTasksRequest).tasks: Task;
    secrets.list_secrets(ListSecretsRequest).secrets: PayloadSummary;
}
