//! Reviews the stop or removal of several stacks and services as one change, without making it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use shoal_core::clock_random::Context;
use shoal_core::rules::lookup;
use shoal_core::store::{Changes, Service, Stack, Store};
use shoal_core::{consequence, deploy, git_source};
use shoal_proto::v1::{PlanShutdownRequest, PlanShutdownResponse, RunState};
use shoal_proto::{ServiceId, StackId};
use tonic::Status;

use super::Api;
use crate::random;

impl Api {
    pub(super) async fn handle_plan_shutdown(
        &self,
        request: &PlanShutdownRequest,
    ) -> Result<PlanShutdownResponse, Status> {
        let store = self.store().await?;
        let mut random = random::bits;
        let context = Context { now: SystemTime::now(), random: &mut random };
        let mut changes = Changes::default();

        let targets = Targets::find(&store, request);
        if request.remove {
            targets.remove(&context, &mut changes);
        } else {
            targets.stop(&context, &mut changes)?;
        }

        self.authorize_changes(&store, &mut changes)?;
        let consequences = self.review(&store, &changes, None)?.unaccepted;
        Ok(PlanShutdownResponse { consequences })
    }
}

/// The objects that a request names, each once.
struct Targets<'a> {
    store: &'a Store,
    /// The stack names as given. A Git source can exist without its stack.
    sources: BTreeSet<&'a str>,
    stacks: BTreeMap<StackId, &'a Stack>,
    services: BTreeMap<ServiceId, &'a Service>,
}

impl<'a> Targets<'a> {
    /// Skips the names that match no single object, which the actual requests then report.
    fn find(store: &'a Store, request: &'a PlanShutdownRequest) -> Self {
        let stacks = request.stacks.iter().filter_map(|name| lookup::stack(store, name).ok());
        let services = request.services.iter().filter_map(|name| lookup::service(store, name).ok());
        Self {
            store,
            sources: request.stacks.iter().map(String::as_str).collect(),
            stacks: stacks.map(|stack| (stack.id, &**stack)).collect(),
            services: services.map(|service| (service.id, &**service)).collect(),
        }
    }

    fn remove(&self, context: &Context<'_>, changes: &mut Changes) {
        for name in &self.sources {
            git_source::remove(self.store, name, context, changes);
        }
        for stack in self.stacks.values() {
            deploy::remove_stack(stack, context, changes);
        }
        for service in self.services.values() {
            deploy::remove_service(service, context, changes);
        }
    }

    fn stop(&self, context: &Context<'_>, changes: &mut Changes) -> Result<(), Status> {
        let store = self.store;
        let of_stacks = self.stacks.keys().flat_map(|id| store.stack_services(*id));
        let services = of_stacks.map(Arc::as_ref).chain(self.services.values().copied());
        let remaining =
            services.filter_map(|service| consequence::remaining(store, service.id)).collect();

        deploy::set_run_state(store, remaining, RunState::Stopped, context, changes)
            .map(drop)
            .map_err(|error| Status::failed_precondition(error.to_string()))
    }
}
