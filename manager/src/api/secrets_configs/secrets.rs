//! gRPC handlers of the `Secrets` service.

use shoal_core::secrets_configs::{PayloadUpdate, find};
use shoal_core::view;
use shoal_proto::v1::secrets_server::Secrets;
use shoal_proto::v1::{self, PayloadKind, PayloadSpec};
use tonic::{Request, Response, Status};

use super::{list, to_status};
use crate::api::Api;
use crate::api::paging::Page;

const KIND: PayloadKind = PayloadKind::Secret;

#[tonic::async_trait]
impl Secrets for Api {
    async fn create_secret(
        &self,
        request: Request<v1::CreateSecretRequest>,
    ) -> Result<Response<v1::CreateSecretResponse>, Status> {
        let v1::CreateSecretRequest { name, data, labels, is_template } = request.into_inner();
        let spec = PayloadSpec { kind: KIND.into(), name, labels, is_template };
        let id = self.handle_create_payload(&spec, &data).await?;
        Ok(Response::new(v1::CreateSecretResponse { id }))
    }

    async fn update_secret(
        &self,
        request: Request<v1::UpdateSecretRequest>,
    ) -> Result<Response<v1::UpdateSecretResponse>, Status> {
        let v1::UpdateSecretRequest { secret, data, add_labels, remove_labels } =
            request.into_inner();
        let update = PayloadUpdate { data, add_labels, remove_labels };
        let (id, services) = self.handle_update_payload(KIND, &secret, &update).await?;
        Ok(Response::new(v1::UpdateSecretResponse { id, services }))
    }

    async fn list_secrets(
        &self,
        request: Request<v1::ListSecretsRequest>,
    ) -> Result<Response<v1::ListSecretsResponse>, Status> {
        let store = self.store_for(&request).await?;
        let request = request.into_inner();
        let page = Page::parse(request.page_size, &request.page_token)?;
        let (secrets, next_page_token) =
            list(&store, self.scope(&store), KIND, &request.name_prefix, &request.labels, &page);
        Ok(Response::new(v1::ListSecretsResponse { secrets, next_page_token }))
    }

    async fn get_secret(
        &self,
        request: Request<v1::GetSecretRequest>,
    ) -> Result<Response<v1::GetSecretResponse>, Status> {
        let store = self.store_for(&request).await?;
        let newest = find(&store, KIND, &request.get_ref().secret).map_err(to_status)?;
        let summary = view::payload_summary(&store, newest);
        Ok(Response::new(v1::GetSecretResponse { secret: Some(summary) }))
    }

    async fn remove_secret(
        &self,
        request: Request<v1::RemoveSecretRequest>,
    ) -> Result<Response<v1::RemoveSecretResponse>, Status> {
        let name = self.handle_remove_payload(KIND, &request.get_ref().secret).await?;
        Ok(Response::new(v1::RemoveSecretResponse { name }))
    }
}
