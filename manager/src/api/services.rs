//! Control API handlers for individual services.

use shoal_core::image::registry_auth;
use shoal_core::{deploy, lookup};
use shoal_proto::ServiceId;
use shoal_proto::v1::{
    CreateServiceRequest, CreateServiceResponse, RemoveServiceRequest, RemoveServiceResponse,
    RollbackServiceRequest, RollbackServiceResponse, ScaleServiceRequest, ScaleServiceResponse,
    UpdateServiceRequest, UpdateServiceResponse,
};
use tonic::Status;

use super::Api;
use super::error::{not_deployed, not_found};

fn spec<T>(spec: Option<T>) -> Result<T, Status> {
    spec.ok_or_else(|| Status::invalid_argument("the request has no spec"))
}

impl Api {
    pub(super) async fn make_service(
        &self,
        request: CreateServiceRequest,
    ) -> Result<CreateServiceResponse, Status> {
        let CreateServiceRequest { spec: wanted, login } = request;
        let spec = spec(wanted)?;
        let (id, store): (ServiceId, _) = self
            .change(|store, context, changes| {
                let made = deploy::create_service(store, spec.clone(), context, changes);
                let id = made.map_err(not_deployed)?;
                registry_auth::give(store, &spec.name, login.as_ref(), context, changes);
                Ok(id)
            })
            .await?;
        let service = store.service(id).map(|service| (&**service).into());
        Ok(CreateServiceResponse { service })
    }

    pub(super) async fn change_service(
        &self,
        request: UpdateServiceRequest,
    ) -> Result<UpdateServiceResponse, Status> {
        let UpdateServiceRequest { service: name, version, spec: wanted, login } = request;
        let wanted = spec(wanted)?;
        let (id, store) = self
            .change(|store, context, changes| {
                let service = lookup::service(store, &name).map_err(not_found)?;
                let spec = wanted.clone();
                deploy::update_service(store, service, version, spec, context, changes)
                    .map_err(not_deployed)?;
                registry_auth::give(store, &service.spec.name, login.as_ref(), context, changes);
                Ok(service.id)
            })
            .await?;
        let service = store.service(id).map(|service| (&**service).into());
        Ok(UpdateServiceResponse { service })
    }

    pub(super) async fn take_service_back(
        &self,
        request: RollbackServiceRequest,
    ) -> Result<RollbackServiceResponse, Status> {
        let RollbackServiceRequest { service: name, revision } = request;
        let ((id, revision, unchanged), store) = self
            .change(|store, context, changes| {
                let service = lookup::service(store, &name).map_err(not_found)?;
                let revision =
                    deploy::roll_back_service(store, service, revision, context, changes)
                        .map_err(not_deployed)?;
                Ok((service.id, revision, changes.is_empty()))
            })
            .await?;
        let service = store.service(id).map(|service| (&**service).into());
        Ok(RollbackServiceResponse { service, revision, unchanged })
    }

    pub(super) async fn scale(
        &self,
        request: ScaleServiceRequest,
    ) -> Result<ScaleServiceResponse, Status> {
        let ScaleServiceRequest { service: name, replicas } = request;
        let (id, store) = self
            .change(|store, context, changes| {
                let service = lookup::service(store, &name).map_err(not_found)?;
                deploy::scale_service(service, replicas, context, changes).map_err(not_deployed)?;
                Ok(service.id)
            })
            .await?;
        let service = store.service(id).map(|service| (&**service).into());
        Ok(ScaleServiceResponse { service })
    }

    pub(super) async fn take_service_away(
        &self,
        request: RemoveServiceRequest,
    ) -> Result<RemoveServiceResponse, Status> {
        let name = request.service;
        let (id, _) = self
            .change(|store, context, changes| {
                let service = lookup::service(store, &name).map_err(not_found)?;
                deploy::remove_service(service, context, changes);
                Ok(service.id)
            })
            .await?;
        Ok(RemoveServiceResponse { id: id.to_string() })
    }
}
