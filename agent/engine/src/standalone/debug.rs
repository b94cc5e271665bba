//! Debug containers, which run a command from another image beside a container (`exec --image`).
//!
//! The client chooses only the image and what it could choose for an exec. Everything else comes
//! from the target, so that the permission to exec is enough. A debug container is a
//! [`TemporaryContainer`]. It is nested in the target's cgroup, so whatever limits, freezes or kills the
//! target also reaches it.

mod process;

use std::sync::Arc;

use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{ContainerConfig, ContainerSpec, ExecHeader, HealthCheck, LogDriver};

use super::create::ClusterInputs;
use super::temporary::TemporaryContainer;
use super::{StandaloneContainer, StandaloneContainers, StandaloneError, Target, lock};
use crate::{Caller, container, task};
use process::MainProcess;

/// Environment variable with the path of the target's root directory.
const ROOT_VARIABLE: &str = "TARGET_ROOT";

impl StandaloneContainers {
    /// Creates a debug container beside `target`, pulling its image if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the target is not running, the options conflict, or the image cannot be pulled or
    /// belongs to stacks that the header's reader does not manage.
    pub(crate) async fn create_debug_session(
        &self,
        target: &Target,
        header: ExecHeader,
        caller: &Caller,
    ) -> Result<TemporaryContainer, StandaloneError> {
        if header.privileged || header.detach {
            return Err(StandaloneError::Invalid(
                "conflicting options: --image cannot be used with --privileged or --detach"
                    .to_owned(),
            ));
        }
        let config = self.debug_config(target, &header)?;

        let credentials = self.node().registry_auth(None).for_reader(header.reader);
        let image = self.pull_for_call(&header.image, &credentials, caller).await?;

        let inputs = ClusterInputs { debug_target: target.id().to_owned(), ..Default::default() };
        self.create_temporary(config, image, inputs).await
    }

    /// Returns the debug container of the container `target` whose command has the host PID `pid`.
    pub(crate) fn find_debug_container(
        &self,
        target: &str,
        pid: u32,
    ) -> Option<Arc<StandaloneContainer>> {
        self.all().into_iter().find(|container| {
            let is_of_target = lock(&container.record).debug_target == target;
            is_of_target && container.state().pid == pid
        })
    }

    /// Returns the configuration of a debug container for the running `target`.
    fn debug_config(
        &self,
        target: &Target,
        header: &ExecHeader,
    ) -> Result<ContainerConfig, StandaloneError> {
        let node = self.node();
        let target_spec = match target {
            Target::Standalone(container) => container.record().config().spec().clone(),
            Target::Task(target_task) => task::effective_spec(node, target_task)
                .map_err(|error| StandaloneError::Failed(error.to_string()))?,
        };
        let process =
            MainProcess::find(&node.runtime, target.id(), target.pid(node), target_spec.init)
                .ok_or_else(|| StandaloneError::NotRunning(header.container.clone()))?;

        let size = header.size.unwrap_or_default();
        Ok(ContainerConfig {
            spec: Some(debug_spec(target.id(), target_spec, &process, header)),
            auto_remove: true,
            console_columns: size.columns,
            console_rows: size.rows,
            ..ContainerConfig::default()
        })
    }
}

/// Derives the spec of a debug container from the spec and the main process of container `id`.
fn debug_spec(
    id: &str,
    target: ContainerSpec,
    process: &MainProcess,
    header: &ExecHeader,
) -> ContainerSpec {
    let joined = NamespaceMode::Container(id).to_string();
    let pid_mode = if target.pid_mode == "host" { "host".to_owned() } else { joined.clone() };
    let userns_mode = if process.is_remapped { "remapped" } else { "host" };
    let mut security = target.security.clone();
    security.extend(container::level_option(id, &target));

    // Without SYS_PTRACE, only a process with the same IDs may open /proc/PID/root (ptrace(2),
    // "Ptrace access mode checking").
    let (user, group_add) = match header.user.as_str() {
        "" => (process.user.clone(), process.groups.clone()),
        user => (user.to_owned(), Vec::new()),
    };
    let mut env = vec![format!("{ROOT_VARIABLE}=/proc/{}/root", process.pid)];
    env.extend_from_slice(&header.env);

    ContainerSpec {
        image: header.image.clone(),
        command: header.command.clone(),
        set_command: true,
        env,
        working_dir: header.working_dir.clone(),
        user,
        group_add,
        tty: header.tty,
        open_stdin: header.stdin,
        stdin_once: header.stdin,
        healthcheck: Some(HealthCheck { test: vec!["NONE".to_owned()], ..HealthCheck::default() }),
        log: Some(LogDriver { name: "none".to_owned(), ..LogDriver::default() }),

        network_mode: joined,
        pid_mode,
        userns_mode: userns_mode.to_owned(),

        privileged: target.privileged,
        cap_add: target.cap_add,
        cap_drop: target.cap_drop,
        no_new_privileges: target.no_new_privileges,
        security,
        // This also protects the target's /etc/hosts and /etc/resolv.conf, which are shared.
        read_only: target.read_only,
        ulimits: target.ulimits,
        oom_score_adj: target.oom_score_adj,
        ..ContainerSpec::default()
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::Mount;

    use super::*;

    #[test]
    fn debug_container_has_restrictions_of_target() {
        let target = ContainerSpec {
            user: "app".to_owned(),
            cap_drop: vec!["ALL".to_owned()],
            security: vec!["no-new-privileges".to_owned()],
            read_only: true,
            mounts: vec![Mount::default()],
            ..ContainerSpec::default()
        };
        let process = MainProcess {
            pid: 7,
            user: "70:71".to_owned(),
            groups: vec!["72".to_owned()],
            is_remapped: true,
        };
        let spec = debug_spec("id", target.clone(), &process, &ExecHeader::default());

        assert_eq!((spec.cap_drop, spec.security), (target.cap_drop, target.security));
        assert!(spec.read_only && !spec.privileged);
        assert!(spec.cap_add.is_empty() && spec.mounts.is_empty());
        assert_eq!((spec.user, spec.group_add), (process.user, process.groups));
        assert_eq!([spec.network_mode, spec.pid_mode], ["container:id", "container:id"]);
        assert_eq!(spec.userns_mode, "remapped");
        assert_eq!(spec.env, ["TARGET_ROOT=/proc/7/root"]);
    }
}
