//! Control API handlers for deploying and removing stacks.

use shoal_core::deploy::{DeployError, WriterOptions};
use shoal_core::image::registry_auth;
use shoal_core::{deploy, lookup};
use shoal_proto::v1::{
    DeployStackRequest, DeployStackResponse, RemoveStackRequest, RemoveStackResponse,
    RenamedService,
};
use tonic::Status;

use super::error::{deploy_status, not_found, with_source_path};
use super::{Api, secrets_configs};

impl Api {
    pub(super) async fn deploy(
        &self,
        request: DeployStackRequest,
    ) -> Result<DeployStackResponse, Status> {
        let options = WriterOptions {
            replicas: request.volume_replicas(),
            relocate_paths: request.relocate_paths,
        };
        let DeployStackRequest { spec, prune, registry_auths, .. } = request;
        let spec = spec.unwrap_or_default();
        let name = spec.name.clone();
        // A newly created volume takes a moment to be reported.
        self.await_report(|store| deploy::missing_volume(store, &spec).is_none()).await;
        let to_status =
            |error: DeployError| with_source_path(error.source_path(&spec), deploy_status(error));
        let ((deployed, warnings), store) = self
            .change(|store, context, changes| {
                let deployed = deploy::deploy_stack(store, spec.clone(), prune, context, changes)
                    .map_err(to_status)?;
                let warnings =
                    deploy::check_writers(store, options, context, changes).map_err(to_status)?;
                for service in spec.services.iter().filter_map(|service| service.spec.as_ref()) {
                    let login = registry_auths.get(&service.name);
                    registry_auth::set_for_service(store, &service.name, login, context, changes);
                }
                Ok((deployed, warnings))
            })
            .await?;
        let stack = lookup::stack(&store, &name).map_err(not_found)?;
        let services = store.stack_services(stack.id).map(|service| (&**service).into());
        Ok(DeployStackResponse {
            stack: Some((&**stack).into()),
            services: services.collect(),
            created: deployed.created,
            updated: deployed.updated,
            removed: deployed.removed,
            warnings: [warnings, deployed.warnings].concat(),
            orphaned_services: deployed.orphaned,
            renamed: deployed
                .renamed
                .into_iter()
                .map(|(from, to)| RenamedService { from, to })
                .collect(),
        })
    }

    pub(super) async fn handle_remove_stack(
        &self,
        request: RemoveStackRequest,
    ) -> Result<RemoveStackResponse, Status> {
        let name = request.stack;
        let removed = self.change(|store, context, changes| {
            let stack = lookup::stack(store, &name).map_err(not_found)?;
            deploy::remove_stack(stack, context, changes);
            let services = store.stack_services(stack.id);
            let networks = store.stack_networks(stack.id);
            let (secrets, configs) = secrets_configs::stack_payload_names(store, stack.id);
            Ok(RemoveStackResponse {
                secrets,
                configs,
                services: services.map(|service| service.spec.name.clone()).collect(),
                networks: networks.map(|network| network.spec.name.clone()).collect(),
            })
        });
        Ok(removed.await?.0)
    }
}
