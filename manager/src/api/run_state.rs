//! Handlers that stop, start and restart stacks and services.

use std::sync::Arc;

use shoal_core::deploy::{self, RunStateError};
use shoal_core::rules::lookup;
use shoal_core::store::{Service, Store};
use shoal_proto::StatusExt as _;
use shoal_proto::v1::{RunState, SetRunStateResponse};
use tonic::{Response, Status};

use super::Api;
use super::error::{missing_field, not_found};

/// The services that a request names.
pub(super) enum Selection {
    Stack(String),
    Services(Vec<String>),
}

impl Selection {
    fn resolve<'a>(&self, store: &'a Store) -> Result<Vec<&'a Service>, Status> {
        match self {
            Self::Stack(name) => {
                let stack = lookup::stack(store, name).map_err(not_found)?;
                let services = store.stack_services(stack.id).map(Arc::as_ref);
                Ok(services.filter(|service| stack.removing || !service.removing).collect())
            }
            Self::Services(names) if names.is_empty() => Err(missing_field("services")),
            Self::Services(names) => {
                let found = names.iter().map(|name| lookup::service(store, name));
                found.map(|service| service.map(Arc::as_ref).map_err(not_found)).collect()
            }
        }
    }
}

fn to_status(error: RunStateError) -> Status {
    Status::failed_precondition(error.to_string()).with_optional_remedy(error.remedy())
}

impl Api {
    pub(super) async fn set_run_state(
        &self,
        selection: Selection,
        state: Option<i32>,
    ) -> Result<Response<SetRunStateResponse>, Status> {
        let state = state.ok_or_else(|| missing_field("state"))?;
        let state = RunState::try_from(state)
            .map_err(|_| Status::invalid_argument(format!("unknown state {state}")))?;
        let changed = self.change_with_warnings(None, |store, context, changes| {
            deploy::set_run_state(store, selection.resolve(store)?, state, context, changes)
                .map_err(to_status)
        });
        let ((mut response, warnings), _) = changed.await?;
        response.warnings.extend(warnings);
        Ok(Response::new(response))
    }
}
