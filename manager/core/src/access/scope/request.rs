//! Checks the target of a limited viewer's call. An object of another stack gets the same error as
//! an object that does not exist.

use prost::Message as _;
use shoal_proto::v1::{self, PayloadKind};

use super::StackScope;
use crate::access::target::{Target, target};
use crate::access::{Denied, RequestError};
use crate::rules::lookup::{self, LookupError};
use crate::secrets_configs;
use crate::store::Service;

impl StackScope<'_> {
    /// Checks the first request message of a call of `method`, and replaces names with the IDs that
    /// were checked.
    ///
    /// # Errors
    /// Fails if the message is malformed, its target is not visible, or the method has no rule.
    pub fn authorize_request(
        &self,
        method: &str,
        message: &mut Vec<u8>,
    ) -> Result<(), RequestError> {
        if let Some(pinned) = self.pin_target(method, message)? {
            // Appending overrides the name, because protobuf keeps the last value of a field.
            message.extend(Target { name: pinned }.encode_to_vec());
            return Ok(());
        }

        let encoded = message.as_slice();
        match method {
            // The handlers filter these responses.
            "WhoAmI" | "GetClusterStatus" | "ListAlerts" | "ListStacks" | "ListNetworks"
            | "ListClusterVolumes" | "ListSecrets" | "ListConfigs" => {}
            // `filter_response` filters these.
            "GetInfo" | "GetCluster" | "GetIngress" | "GetNode" | "ListNodes"
            | "ListGitSources" | "ListContainers" | "ListVolumes" | "ListNodeNetworks"
            | "GetRouteTraffic" | "WatchHistory" | "WatchNode" => {}
            "GetStack" | "GetStackRevision" | "GetGitSource" | "WatchGitSync" => {
                self.require_stack(&target(encoded)?)?;
            }
            "ListServices" | "ListRoutes" | "ListStackRevisions" | "ListImageUpdates"
            | "ListOperations" => self.check_selection(&target(encoded)?, "")?,
            "ListTasks" => {
                let request = v1::ListTasksRequest::decode(encoded)?;
                self.check_selection(&request.stack, &request.service)?;
            }
            "ListClosedPorts" => {
                let request = v1::ListClosedPortsRequest::decode(encoded)?;
                self.check_selection(&request.stack, &request.service)?;
            }
            "Watch" => {
                let request = v1::WatchRequest::decode(encoded)?;
                self.check_selection(&request.stack, &request.service)?;
            }
            "ListJobRuns" => {
                let filter = v1::ListJobRunsRequest::decode(encoded)?.filter.unwrap_or_default();
                // A removed job is known only by its name.
                let job = if self.has_service(&filter.name) { "" } else { filter.name.as_str() };
                self.check_selection(&filter.stack, job)?;
            }
            "GetUsage" => {
                let request = v1::GetUsageRequest::decode(encoded)?;
                self.check_selection(&request.stack, &request.service)?;
            }
            "GetUsageHistory" => {
                let request = v1::GetUsageHistoryRequest::decode(encoded)?;
                if request.stack.is_empty() && request.service.is_empty() {
                    return Err(self.denial("the usage of the cluster or a node").into());
                }
                self.check_selection(&request.stack, &request.service)?;
            }
            "GetSecret" => self.require_payload(PayloadKind::Secret, &target(encoded)?)?,
            "GetConfig" => self.require_payload(PayloadKind::Config, &target(encoded)?)?,
            "InspectVolume" => self.require_volume(&target(encoded)?)?,
            "WatchRollout" => self.check_rollout(&v1::WatchRolloutRequest::decode(encoded)?)?,
            "Logs" => *message = self.pin_logs(v1::LogsRequest::decode(encoded)?)?.encode_to_vec(),
            "ContainerStats" => {
                let mut request = v1::ContainerStatsRequest::decode(encoded)?;
                for name in &mut request.containers {
                    *name = self.task_id("container", name)?;
                }
                *message = request.encode_to_vec();
            }
            _ => return Err(self.denial(method).into()),
        }
        Ok(())
    }

    /// Returns the ID of the object that field 1 names, or `None` for other methods.
    fn pin_target(&self, method: &str, message: &[u8]) -> Result<Option<String>, RequestError> {
        Ok(Some(match method {
            "GetService" => self.service(&target(message)?)?.id.to_string(),
            "GetNetwork" | "GetNodeNetwork" => {
                let name = target(message)?;
                let network = lookup::network(self.store, &name).ok();
                let network = network.filter(|network| self.has_stack_id(network.stack));
                network.ok_or_else(|| missing("network", &name))?.id.to_string()
            }
            "InspectContainer" | "ContainerLogs" | "WaitContainer" | "GetContainerCounters" => {
                self.task_id("container", &target(message)?)?
            }
            _ => return Ok(None),
        }))
    }

    fn denial(&self, subject: &str) -> Denied {
        Denied::OutOfScope { subject: subject.to_owned(), own: self.patterns.join(", ") }
    }

    fn require_stack(&self, name: &str) -> Result<(), Denied> {
        if self.has_stack(name) { Ok(()) } else { Err(self.denial(&format!("stack {name}"))) }
    }

    /// Checks the stack and the service by which a request filters. Either may be empty.
    fn check_selection(&self, stack: &str, service: &str) -> Result<(), RequestError> {
        if !stack.is_empty() {
            self.require_stack(stack)?;
        }
        if !service.is_empty() {
            self.service(service)?;
        }
        Ok(())
    }

    fn service(&self, name: &str) -> Result<&Service, LookupError> {
        let service = lookup::service(self.store, name).ok();
        let service = service.filter(|service| self.has_stack_id(service.stack));
        service.map(|service| &**service).ok_or_else(|| missing("service", name))
    }

    /// Resolves the name of a container or task. `kind` is the word for it in an error.
    fn task_id(&self, kind: &'static str, name: &str) -> Result<String, LookupError> {
        let name = name.trim_start_matches('/');
        let task = lookup::container(self.store, name).or_else(|_| lookup::task(self.store, name));
        let id = task.ok().map(|task| task.id.to_string());
        id.filter(|id| self.has_task(id)).ok_or_else(|| missing(kind, name))
    }

    fn require_payload(&self, kind: PayloadKind, name: &str) -> Result<(), LookupError> {
        match secrets_configs::find(self.store, kind, name) {
            Ok(payload) if self.has_payload(payload) => Ok(()),
            _ if kind == PayloadKind::Secret => Err(missing("secret", name)),
            _ => Err(missing("config", name)),
        }
    }

    fn require_volume(&self, name: &str) -> Result<(), LookupError> {
        if self.has_copies(name) { Ok(()) } else { Err(missing("volume", name)) }
    }

    fn check_rollout(&self, request: &v1::WatchRolloutRequest) -> Result<(), RequestError> {
        if !request.stack_id.is_empty() && !self.has_stack_id(request.stack_id.parse().ok()) {
            return Err(missing("stack", &request.stack_id).into());
        }
        for awaited in &request.services {
            self.service(&awaited.id)?;
        }
        Ok(())
    }

    /// Checks the source of logs, and returns a request that cannot resolve to another source.
    fn pin_logs(&self, request: v1::LogsRequest) -> Result<v1::LogsRequest, RequestError> {
        let mut pinned = v1::LogsRequest { options: request.options, ..Default::default() };
        if !request.stack.is_empty() {
            self.require_stack(&request.stack)?;
            pinned.stack = request.stack;
        } else if !request.task.is_empty() {
            pinned.task = self.task_id("task", &request.task)?;
        } else if let Ok(service) = self.service(&request.service) {
            pinned.service = service.id.to_string();
        } else {
            // As in Docker, accept a task in place of a service.
            pinned.task = self.task_id("service", &request.service)?;
        }
        Ok(pinned)
    }
}

fn missing(kind: &'static str, name: &str) -> LookupError {
    LookupError::Missing { kind, name: name.to_owned() }
}
