//! Checks the target of a deployer's call, on the manager that receives it.

use prost::Message;
use shoal_proto::spec::image_name;
use shoal_proto::spec::settings::SettingError;
use shoal_proto::v1::{
    self, PayloadKind, build_request, exec_stream_request, import_image_request,
};

use super::target::{NestedTarget, PlanTarget, Target, nested_target, target};
use super::{Denied, Policy};
use crate::rules::lookup::{self, LookupError};
use crate::store::{Service, Task};
use crate::{secrets_configs, volume_operation};

/// How much of a response the caller may see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    /// Everything, because the call concerns only the caller's own objects.
    Full,
    /// The output of [`Policy::redact`].
    Redacted,
}

/// The reason why a request is not served.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The user lacks a permission.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The target does not exist.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// The message is malformed.
    #[error("invalid request: {0}")]
    Decode(#[from] prost::DecodeError),
    /// A setting of the service does not work in a one-off container.
    #[error(transparent)]
    Setting(#[from] SettingError),
    /// No node can run a one-off command.
    #[error(
        "no connected node within the constraints of service {service} has its data or one of its \
         tasks; scale the service up, or check its node (\"ctl service ps {service}\")"
    )]
    NoNode {
        /// The service's name.
        service: String,
    },
}

impl Policy<'_> {
    /// Checks the first request message of a deployer's call of `method`, and rewrites it where
    /// necessary. A method without a rule is denied unless it is open to viewers.
    ///
    /// # Errors
    /// Fails if the message is malformed, or its target is missing or not the user's.
    pub fn authorize_request(
        &self,
        method: &str,
        is_open_to_viewers: bool,
        message: &mut Vec<u8>,
    ) -> Result<Visibility, RequestError> {
        let checked = self.check_request(method, is_open_to_viewers, message);
        if let Err(RequestError::Denied(_)) = checked {
            self.list_needs(|policy| {
                match policy.check_request(method, is_open_to_viewers, &mut message.clone()) {
                    Err(RequestError::Denied(denied)) => Err(denied),
                    _ => Ok(()),
                }
            })?;
        }
        checked
    }

    /// Works like [`Self::authorize_request`], but stops at the first denial.
    fn check_request(
        &self,
        method: &str,
        is_open_to_viewers: bool,
        message: &mut Vec<u8>,
    ) -> Result<Visibility, RequestError> {
        if let Some(creator) = self.creator() {
            creator.check_request(method, is_open_to_viewers, &mut message.clone())?;
        }

        self.check_registry_quota(method, message)?;
        if self.authorize_stack_call(method, message)?
            || self.authorize_container_call(method, message)?
        {
            return Ok(Visibility::Full);
        }
        if self.authorize_object_call(method, message)?
            || self.authorize_image_call(method, message)?
            || self.authorize_volume_call(method, message)?
            || is_open_to_viewers
        {
            return Ok(Visibility::Redacted);
        }
        Err(Denied::Admin { subject: method.to_owned() }.into())
    }

    /// Checks a call that concerns a whole stack. Returns `false` for other methods.
    fn authorize_stack_call(&self, method: &str, message: &[u8]) -> Result<bool, RequestError> {
        let resolve = |name: String| {
            lookup::stack(self.store, &name).map_or(name, |stack| stack.spec.name.clone())
        };
        let name = match method {
            // Outside its stacks, a deployer is a viewer.
            "GetStackRevision" => return Ok(self.manages(&resolve(target(message)?))),
            "GetGitSource" | "WatchGitSync" => return Ok(self.manages(&target(message)?)),
            "RemoveStack" | "RollbackStack" | "GetDeployState" => resolve(target(message)?),
            "SetStackRunState" | "ApproveStack" => {
                lookup::stack(self.store, &target(message)?)?.spec.name.clone()
            }
            "RestoreStack" => {
                self.check_backup_node(&v1::RestoreStackRequest::decode(message)?.node)?;
                target(message)?
            }
            "CheckImageUpdates" => {
                let subject = "checking the images of all stacks".to_owned();
                let name = Some(target(message)?).filter(|name| !name.is_empty());
                let name = name.ok_or(Denied::Admin { subject })?;
                lookup::stack(self.store, &name)?.spec.name.clone()
            }
            "GetStackRestore" => target(message)?,
            "SetGitSource" | "RemoveGitSource" | "SyncGitSource" | "SuspendGitSource"
            | "ReviewGitSync" | "ScanGitHostKeys" => target(message)?,
            "StartBackupRun" | "ListBackups" | "GetBackupRun" => {
                self.stack_of_backup_call(method, message)?
            }
            "DeployStack" => nested_target(message)?,
            "PlanStack" | "AdmitStack" => {
                let deploy = PlanTarget::decode(message)?.deploy.unwrap_or_default();
                deploy.inner.unwrap_or_default().name
            }
            "PlanShutdown" => {
                self.check_shutdown(&Message::decode(message)?)?;
                return Ok(true);
            }
            // These handlers reach the cluster only through further calls as the same user.
            "ValidateProject" | "PlanProject" | "DeployProject" => return Ok(true),
            "ListTemplates" | "RenderTemplate" => return Ok(true),
            // These handlers read only the request.
            "ParseVariables" | "ProposeEdit" => return Ok(true),
            _ => return Ok(false),
        };

        self.require_stack(&name)?;
        Ok(true)
    }

    /// Checks that the user manages every stack and service that is about to stop.
    fn check_shutdown(&self, request: &v1::PlanShutdownRequest) -> Result<(), Denied> {
        for name in &request.stacks {
            self.require_stack(name)?;
        }
        for name in &request.services {
            if let Ok(service) = lookup::service(self.store, name) {
                self.require_service(service)?;
            }
        }
        Ok(())
    }

    /// Returns the stack whose backups a call concerns. Only admins may access those of the cluster.
    fn stack_of_backup_call(&self, method: &str, message: &[u8]) -> Result<String, RequestError> {
        let name = target(message)?;
        let stack = match method {
            "GetBackupRun" => self.store.backup_run(&name).map(|record| record.run.stack.clone()),
            _ => Some(name),
        };
        let denied = || Denied::Admin { subject: "a backup of the cluster".to_owned() };
        Ok(stack.filter(|name| !name.is_empty()).ok_or_else(denied)?)
    }

    /// Checks a call that concerns a service, secret or config. Returns `false` for other methods.
    fn authorize_object_call(
        &self,
        method: &str,
        message: &mut Vec<u8>,
    ) -> Result<bool, RequestError> {
        match method {
            "UpdateService" | "RollbackService" | "ScaleService" | "RemoveService"
            | "ApplyImageUpdate" => {
                self.require_service(lookup::service(self.store, &target(message)?)?)?;
            }
            // `target` returns only the last name. `authorize_changes` checks the other services.
            "SetServiceRunState" => {
                self.require_service(lookup::service(self.store, &target(message)?)?)?;
            }
            "Logs" => *message = self.pin_logs(Message::decode(&message[..])?)?.encode_to_vec(),
            // `authorize_changes` checks what these calls write.
            "CreateSecret" | "CreateConfig" | "RemoveSecret" | "RemoveConfig"
            | "SetMaintenance" => {}
            // Only the leader knows the waiting requests, so the handler checks the operation.
            "CancelOperation" => {}
            // An update with the current data writes nothing, so it would confirm a guess of the
            // data.
            "UpdateSecret" | "UpdateConfig" => {
                let is_secret = method == "UpdateSecret";
                let kind = if is_secret { PayloadKind::Secret } else { PayloadKind::Config };
                if let Ok(payload) = secrets_configs::find(self.store, kind, &target(message)?) {
                    self.check_payload_owner(payload)?;
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn require_service(&self, service: &Service) -> Result<(), Denied> {
        self.require_owner(service.stack, "service", &service.spec.name)
    }

    /// Checks that the user manages the service of `task`, and returns that service.
    fn require_task(&self, task: &Task) -> Result<&Service, RequestError> {
        let service = lookup::service(self.store, &task.service.to_string())?;
        self.require_service(service)?;
        Ok(service)
    }

    /// Checks the source of logs, and returns a request that cannot resolve to another source.
    fn pin_logs(&self, request: v1::LogsRequest) -> Result<v1::LogsRequest, RequestError> {
        let mut pinned = v1::LogsRequest { options: request.options, ..Default::default() };
        if !request.stack.is_empty() {
            pinned.stack.clone_from(&lookup::stack(self.store, &request.stack)?.spec.name);
            self.require_stack(&pinned.stack)?;
            return Ok(pinned);
        }

        let task = if request.task.is_empty() {
            match lookup::service(self.store, &request.service) {
                Ok(service) => {
                    self.require_service(service)?;
                    return Ok(v1::LogsRequest { service: service.id.to_string(), ..pinned });
                }
                // As in Docker, accept a task in place of a service.
                Err(error) => lookup::task(self.store, &request.service).map_err(|_| error)?,
            }
        } else {
            lookup::task(self.store, &request.task)?
        };
        self.require_task(task)?;
        Ok(v1::LogsRequest { task: task.id.to_string(), ..pinned })
    }

    /// Checks a call that concerns a container, and replaces the container's name with the ID of
    /// the checked task. Returns `false` for other methods.
    fn authorize_container_call(
        &self,
        method: &str,
        message: &mut Vec<u8>,
    ) -> Result<bool, RequestError> {
        // `has_header`: the container's name is in a nested header message.
        // `enters`: the call needs the same permissions as creating the container's task.
        let (has_header, enters) = match method {
            "InspectContainer" | "ContainerLogs" | "WaitContainer" | "RestartContainer"
            | "StopContainer" | "StartContainer" => (false, false),
            "KillContainer" | "TopContainer" | "DiffContainer" | "ExportContainer"
            | "CopyFromContainer" => (false, true),
            "ExecContainer" | "AttachContainer" | "CopyToContainer" | "ForwardPort" => (true, true),
            _ => return Ok(false),
        };

        let name = if has_header { nested_target(message)? } else { target(message)? };
        let name = name.trim_start_matches('/');
        let task = lookup::container(self.store, name)
            .or_else(|error| lookup::task(self.store, name).map_err(|_| error))?;
        let service = self.require_task(task)?;
        if enters {
            self.require_source_access_by_id(service.stack)?;
            if let Some(node) = task.node.and_then(|id| self.store.node(id)) {
                self.check_node(node, "entering a task", "wait until the task has moved")?;
            }
            let checked = self.check_task(service, &task.spec);
            checked.map_err(|denied| denied.within("entering a task of", &service.spec.name))?;
        }

        // Appending overrides the name, because protobuf keeps the last value of a field.
        let id = Target { name: task.id.to_string() };
        message.extend(match has_header {
            true => NestedTarget { inner: Some(id) }.encode_to_vec(),
            false => id.encode_to_vec(),
        });

        if method == "ExecContainer" {
            self.authorize_exec(message)?;
        }
        Ok(true)
    }

    /// Checks the options of an exec, and limits its image to those that the user may read.
    fn authorize_exec(&self, message: &mut Vec<u8>) -> Result<(), RequestError> {
        let mut request = v1::ExecStreamRequest::decode(&message[..])?;
        let Some(exec_stream_request::Part::Header(header)) = &mut request.part else {
            return Ok(());
        };
        self.check_fields(&*header)?;

        if !header.image.is_empty() {
            self.check_image_use(&header.image)?;
            header.reader = Some(self.image_reader());
            *message = request.encode_to_vec();
        }
        Ok(())
    }

    /// Checks a call that concerns images or builds. Returns `false` for other methods.
    fn authorize_image_call(
        &self,
        method: &str,
        message: &mut Vec<u8>,
    ) -> Result<bool, RequestError> {
        match method {
            "CheckLogin" => {}
            "ResolveImage" => self.check_image_use(&target(message)?)?,
            "PullImage" | "PushImage" | "RemoveImage" => {
                // A name without a tag would also match the images whose IDs start with it.
                let name = image_name::with_default_tag(&target(message)?);
                self.check_tag(&name)?;
                message.extend(Target { name }.encode_to_vec());
            }
            "ReplicateImage" => {
                let name = target(message)?;
                self.check_image_use(&name)?;
                if self.check_tag(&name).is_err() {
                    message.extend(Target { name: image_name::without_tag(&name) }.encode_to_vec());
                }
            }
            "TagImage" => {
                let request = v1::TagImageRequest::decode(&message[..])?;
                self.check_image_use(&request.image)?;
                self.check_tag(&request.name)?;
                if !request.stack.is_empty() {
                    self.require_stack(&request.stack)?;
                }
            }
            "CreateImageIndex" => {
                let request = v1::CreateImageIndexRequest::decode(&message[..])?;
                let mut names = request.images.iter().chain([&request.reference]);
                names.try_for_each(|name| self.check_tag(name))?;
            }
            // The handlers of the following streams reject any other first message.
            "ImportImage" => {
                if let Some(import_image_request::Part::Header(header)) =
                    v1::ImportImageRequest::decode(&message[..])?.part
                    && !header.reference.is_empty()
                {
                    self.check_tag(&header.reference)?;
                }
            }
            "Build" => {
                let mut request = v1::BuildRequest::decode(&message[..])?;
                if let Some(build_request::Request::Spec(spec)) = &mut request.request {
                    self.confine_build(spec)?;
                }
                *message = request.encode_to_vec();
            }
            _ => return Ok(false),
        }

        self.set_reader(method, message)?;
        Ok(true)
    }

    /// Checks a call that concerns volumes or their backups. Returns `false` for other methods.
    fn authorize_volume_call(
        &self,
        method: &str,
        encoded: &mut Vec<u8>,
    ) -> Result<bool, RequestError> {
        let message = encoded.as_slice();
        match method {
            // `authorize_changes` checks what these calls write.
            "StartVolumeImport" | "ResetVolume" | "RemoveClusterVolume" => {}
            "CancelVolumeOperation" => {
                let request = v1::VolumeOperationRequest::decode(message)?;
                self.authorize_volume_cancel(&request.operation_id)?;
            }
            "CompareVolumeFiles" => self.check_compared(&target(message)?)?,
            "ExportVolume" | "ListVolumeDirectory" | "ReadVolumeFile" => {
                self.check_volume(&target(message)?)?
            }
            "RemoveVolume" => *encoded = self.confine_removal(target(message)?)?.encode_to_vec(),
            "BackUpVolume" => {
                let request = v1::BackUpVolumeRequest::decode(message)?;
                self.check_repository(request.repository.as_ref())?;
            }
            "ListVolumeSnapshots" => self.check_backup_source(&Message::decode(message)?)?,
            "RestoreVolume" => {
                let request = v1::RestoreVolumeRequest::decode(message)?;
                self.check_backup_source(&request.source.unwrap_or_default())?;
            }
            "ImportVolume" => {
                let name = v1::VolumeChunk::decode(message)?.operation_id;
                let status = volume_operation::status(self.store, &name);
                let status =
                    status.map_err(|_| LookupError::Missing { kind: "operation", name })?;
                status.volumes.iter().try_for_each(|volume| self.check_volume(volume))?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}
