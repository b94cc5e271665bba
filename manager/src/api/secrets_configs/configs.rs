//! gRPC handlers of the `Configs` service.

use shoal_core::secrets_configs::{PayloadUpdate, find};
use shoal_core::view;
use shoal_proto::v1::configs_server::Configs;
use shoal_proto::v1::{self, PayloadKind, PayloadSpec};
use tonic::{Request, Response, Status};

use super::{list, to_status};
use crate::api::Api;
use crate::api::paging::Page;

const KIND: PayloadKind = PayloadKind::Config;

#[tonic::async_trait]
impl Configs for Api {
    async fn create_config(
        &self,
        request: Request<v1::CreateConfigRequest>,
    ) -> Result<Response<v1::CreateConfigResponse>, Status> {
        let v1::CreateConfigRequest { name, data, labels, is_template } = request.into_inner();
        let spec = PayloadSpec { kind: KIND.into(), name, labels, is_template };
        let id = self.handle_create_payload(&spec, &data).await?;
        Ok(Response::new(v1::CreateConfigResponse { id }))
    }

    async fn update_config(
        &self,
        request: Request<v1::UpdateConfigRequest>,
    ) -> Result<Response<v1::UpdateConfigResponse>, Status> {
        let v1::UpdateConfigRequest { config, data, add_labels, remove_labels } =
            request.into_inner();
        let update = PayloadUpdate { data, add_labels, remove_labels };
        let (id, services) = self.handle_update_payload(KIND, &config, &update).await?;
        Ok(Response::new(v1::UpdateConfigResponse { id, services }))
    }

    async fn list_configs(
        &self,
        request: Request<v1::ListConfigsRequest>,
    ) -> Result<Response<v1::ListConfigsResponse>, Status> {
        let store = self.store_for(&request).await?;
        let request = request.into_inner();
        let page = Page::parse(request.page_size, &request.page_token)?;
        let (configs, next_page_token) =
            list(&store, self.scope(&store), KIND, &request.name_prefix, &request.labels, &page);
        Ok(Response::new(v1::ListConfigsResponse { configs, next_page_token }))
    }

    async fn get_config(
        &self,
        request: Request<v1::GetConfigRequest>,
    ) -> Result<Response<v1::GetConfigResponse>, Status> {
        let store = self.store_for(&request).await?;
        let newest = find(&store, KIND, &request.get_ref().config).map_err(to_status)?;
        let summary = v1::PayloadSummary {
            payload: Some((&**newest).into()),
            ..view::payload_summary(&store, newest)
        };
        Ok(Response::new(v1::GetConfigResponse { config: Some(summary) }))
    }

    async fn remove_config(
        &self,
        request: Request<v1::RemoveConfigRequest>,
    ) -> Result<Response<v1::RemoveConfigResponse>, Status> {
        let name = self.handle_remove_payload(KIND, &request.get_ref().config).await?;
        Ok(Response::new(v1::RemoveConfigResponse { name }))
    }
}
