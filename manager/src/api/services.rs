//! Control API handlers for individual services.

use std::sync::Arc;

use shoal_core::clock_random::Context;
use shoal_core::deploy;
use shoal_core::deploy::WriterOptions;
use shoal_core::image::registry_auth;
use shoal_core::rules::lookup;
use shoal_core::rules::version::check_update;
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::{
    ConsequenceKind, CreateServiceRequest, CreateServiceResponse, RemoveServiceRequest,
    RemoveServiceResponse, RollbackServiceRequest, RollbackServiceResponse, ScaleServiceRequest,
    ScaleServiceResponse, SecretChoice, UpdateServiceRequest, UpdateServiceResponse,
};
use shoal_rpc::newer_client::client_protocol;
use tonic::{Request, Status};

use super::error::{deploy_status, missing_field, not_found};
use super::platforms::FoundImages;
use super::turns::Basis;
use super::{Api, stack_size};

fn spec<T>(spec: Option<T>) -> Result<T, Status> {
    spec.ok_or_else(|| missing_field("spec"))
}

impl Api {
    /// Checks the data that a service writes to. A missing grant is reported first, because a
    /// conflict names other stacks' services and suggests remedies that the user cannot apply.
    fn check_writers(
        &self,
        store: &Store,
        images: &FoundImages,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Result<Vec<String>, Status> {
        let options = WriterOptions::default();
        let mut warnings =
            deploy::check_writers(store, options, context, changes).or_else(|error| {
                self.authorize_changes(store, changes)?;
                Err(deploy_status(error))
            })?;
        warnings.extend(self.check_data(store, images, options.replicas, context, changes)?.all());
        Ok(warnings)
    }

    pub(super) async fn handle_create_service(
        &self,
        request: CreateServiceRequest,
    ) -> Result<CreateServiceResponse, Status> {
        let CreateServiceRequest { spec: requested, registry_auth } = request;
        let spec = spec(requested)?;
        let images = self.look_up_images(None, vec![(&spec, registry_auth.clone())]).await;
        let (((id, mut warnings), reviewed), store) = self
            .change_with_warnings(Some(&images.volumes), |store, context, changes| {
                let created = deploy::create_service(store, spec.clone(), context, changes);
                let id = created.map_err(deploy_status)?;
                self.join_labeled_stack(store, context, changes)?;
                stack_size::check_growth(store, changes)?;
                registry_auth::set_for_service(
                    store,
                    &spec.name,
                    registry_auth.as_ref(),
                    context,
                    changes,
                );
                let mut warnings = self.check_writers(store, &images, context, changes)?;
                warnings.extend(images.record(store, changes));
                Ok((id, warnings))
            })
            .await?;
        let service = store.service(id).map(|service| (&**service).into());
        warnings.extend(deploy::lan_port_warning(&store, &spec));
        warnings.extend(reviewed);
        Ok(CreateServiceResponse { service, warnings })
    }

    pub(super) async fn handle_update_service(
        &self,
        request: Request<UpdateServiceRequest>,
    ) -> Result<UpdateServiceResponse, Status> {
        let protocol = client_protocol(&request);
        let UpdateServiceRequest { service: name, version, spec: requested, registry_auth } =
            request.into_inner();
        let requested = spec(requested)?;
        let images = self.look_up_images(None, vec![(&requested, registry_auth.clone())]).await;
        let (((id, mut warnings), reviewed), store) = self
            .change_with_warnings(Some(&images.volumes), |store, context, changes| {
                let service = lookup::service(store, &name).map_err(not_found)?;
                check_update(&service.spec, protocol).map_err(super::too_old)?;
                let mut spec = requested.clone();
                spec.mode = spec.mode.filter(|mode| mode.mode.is_some()).or(service.spec.mode);
                let basis = Basis::Service(Arc::clone(&service.spec));
                let is_current = self.is_current(version, service.meta.version, basis);
                let version = if is_current { service.meta.version } else { version };
                deploy::update_service(store, service, version, spec, context, changes)
                    .map_err(deploy_status)?;
                self.join_labeled_stack(store, context, changes)?;
                stack_size::check_growth(store, changes)?;
                registry_auth::set_for_service(
                    store,
                    &service.spec.name,
                    registry_auth.as_ref(),
                    context,
                    changes,
                );
                let mut warnings = self.check_writers(store, &images, context, changes)?;
                warnings.extend(images.record(store, changes));
                Ok((service.id, warnings))
            })
            .await?;
        let service = store.service(id).map(|service| (&**service).into());
        warnings.extend(deploy::lan_port_warning(&store, &requested));
        warnings.extend(deploy::stopped_warning(&store, id));
        warnings.extend(reviewed);
        Ok(UpdateServiceResponse { service, warnings })
    }

    pub(super) async fn handle_rollback_service(
        &self,
        request: RollbackServiceRequest,
    ) -> Result<RollbackServiceResponse, Status> {
        let secrets = request.secrets();
        let RollbackServiceRequest { service: name, revision, .. } = request;
        let mut intent = self.intent.clone();
        if secrets == SecretChoice::Replace {
            intent.consent = intent.consent.with(ConsequenceKind::RevertedVariable);
        }

        let consent = intent.consent;
        let drop_access_rules = consent.covers(ConsequenceKind::PublicRoute);
        let options = deploy::ServiceRollbackOptions { secrets, drop_access_rules };

        let (((id, revision, unchanged, notes), mut warnings), store) = self
            .with_intent(intent)
            .change_with_warnings(None, |store, context, changes| {
                let service = lookup::service(store, &name).map_err(not_found)?;
                let mut notes =
                    Vec::from_iter(deploy::rollback_scale_note(store, service, revision));
                if !drop_access_rules {
                    notes.extend(deploy::kept_access_rules(store, service, revision));
                }
                let mut roll_back = |options| {
                    deploy::roll_back_service(store, service, revision, options, context, changes)
                };
                let result = match roll_back(options) {
                    Err(error) if error.is_answered_by(consent) => {
                        let secrets = SecretChoice::Replace;
                        roll_back(deploy::ServiceRollbackOptions { secrets, ..options })
                    }
                    result => result,
                };
                let revision = result.map_err(deploy_status)?;
                stack_size::check_growth(store, changes)?;
                let unchanged = changes.is_empty();
                let stack = service.stack.and_then(|id| store.stack(id)).filter(|_| !unchanged);
                let action = format!("service {} was rolled back", service.spec.name);
                let warning = stack.and_then(|stack| {
                    self.suspend_source(store, &stack.spec.name, &action, context, changes)
                });
                notes.extend(warning.map(|warning| warning.text));
                Ok((service.id, revision, unchanged, notes))
            })
            .await?;
        let service = store.service(id).map(|service| (&**service).into());
        warnings.extend(notes);
        Ok(RollbackServiceResponse { service, revision, unchanged, warnings })
    }

    pub(super) async fn scale(
        &self,
        request: ScaleServiceRequest,
    ) -> Result<ScaleServiceResponse, Status> {
        let options =
            WriterOptions { replicas: request.volume_replicas(), ..WriterOptions::default() };
        let ScaleServiceRequest { service: name, replicas, .. } = request;
        let replicas = replicas.ok_or_else(|| missing_field("replicas"))?;
        let images = self.look_up_scaled_image(&name, replicas).await;
        let (((id, mut warnings), reviewed), store) = self
            .change_with_warnings(None, |store, context, changes| {
                let service = lookup::service(store, &name).map_err(not_found)?;
                deploy::scale_service(store, service, replicas, context, changes)
                    .map_err(deploy_status)?;
                let mut warnings = deploy::check_writers(store, options, context, changes)
                    .map_err(deploy_status)?;
                let checked =
                    self.check_data(store, &images, options.replicas, context, changes)?;
                warnings.extend(checked.all());
                Ok((service.id, warnings))
            })
            .await?;
        let service = store.service(id).map(|service| (&**service).into());
        warnings.extend(deploy::stopped_warning(&store, id));
        warnings.extend(reviewed);
        Ok(ScaleServiceResponse { service, warnings })
    }

    pub(super) async fn handle_remove_service(
        &self,
        request: RemoveServiceRequest,
    ) -> Result<RemoveServiceResponse, Status> {
        let name = request.service;
        let ((id, warnings), _) = self
            .change_with_warnings(None, |store, context, changes| {
                let service = lookup::service(store, &name).map_err(not_found)?;
                deploy::remove_service(service, context, changes);
                Ok(service.id)
            })
            .await?;
        Ok(RemoveServiceResponse { id: id.to_string(), warnings })
    }
}
