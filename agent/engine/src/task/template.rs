//! Expands templates such as `{{.Task.Slot}}` in a task's spec.

use anyhow::anyhow;
use shoal_proto::spec::label::STRICT_MOUNTS_LABEL;
use shoal_proto::spec::template::{TemplateContext, expand, has_placeholders};
use shoal_proto::v1::{ContainerSpec, MountType, PayloadKind, Task};

use super::{volume_claims, volumes_from};
use crate::container::drill;
use crate::node::Node;

/// Expands templates in the task's environment, hostname and mount sources, applies its volume
/// claims, and adds its `volumes_from` mounts.
pub(crate) fn expand_templates(node: &Node, task: &mut Task) -> anyhow::Result<()> {
    let original = task.clone();
    let context = TaskContext { node, task: &original, payload: None };
    match task.spec.as_mut().and_then(|spec| spec.container.as_mut()) {
        Some(container) => {
            expand_settings(container, &context)?;
            volume_claims::bind_mounts(node, &original, container);
            if original.strict_mounts {
                container.labels.insert(STRICT_MOUNTS_LABEL.to_owned(), "true".to_owned());
            }
            drill::apply(node, container);
            volumes_from::mount(node, &original, container)
        }
        None => Ok(()),
    }
}

fn expand_settings(
    container: &mut ContainerSpec,
    context: &impl TemplateContext,
) -> anyhow::Result<()> {
    for variable in &mut container.env {
        // Variable names are not expanded.
        if let Some((name, value)) =
            variable.split_once('=').filter(|(_, value)| has_placeholders(value))
        {
            let value =
                expand(value, context).map_err(|error| anyhow!("variable {name}: {error}"))?;
            *variable = format!("{name}={value}");
        }
    }
    container.hostname =
        expand(&container.hostname, context).map_err(|error| anyhow!("hostname: {error}"))?;
    for mount in &mut container.mounts {
        if !matches!(mount.r#type(), MountType::Volume | MountType::Bind) {
            continue;
        }
        mount.source = expand(&mount.source, context)
            .map_err(|error| anyhow!("mount at {}: {error}", mount.target))?;
    }
    Ok(())
}

/// Callback that returns the text of one of the task's secrets or configs by name.
pub(super) type Lookup<'a> = &'a dyn Fn(PayloadKind, &str) -> anyhow::Result<String>;

/// Template context for a task on this node.
pub(super) struct TaskContext<'a> {
    pub(super) node: &'a Node,
    pub(super) task: &'a Task,
    /// Lookup for other payloads. Available only when expanding secrets and configs.
    pub(super) payload: Option<Lookup<'a>>,
}

impl TemplateContext for TaskContext<'_> {
    type Error = anyhow::Error;

    fn field(&self, name: &str) -> Option<String> {
        let Task { id, service_id, service_name, slot, .. } = self.task;
        let platform = || crate::host::platform();
        Some(match name {
            ".Service.ID" => service_id.clone(),
            ".Service.Name" => service_name.clone(),
            ".Node.ID" => self.node.id.to_string(),
            // Use the node name, matching `ctl node ls` and `node.hostname`.
            ".Node.Hostname" => self.node.name.clone(),
            ".Node.Platform.OS" => platform().os,
            ".Node.Platform.Architecture" => platform().architecture,
            ".Task.ID" => id.clone(),
            ".Task.Name" => super::name(self.task),
            ".Task.Slot" => slot.to_string(),
            _ => return None,
        })
    }

    fn call(&self, function: &str, argument: &str) -> anyhow::Result<String> {
        let payload = self
            .payload
            .ok_or_else(|| anyhow!("{function} can be used only in secrets and configs"))?;
        match function {
            "env" => Ok(self.variable(argument)),
            "secret" => payload(PayloadKind::Secret, argument),
            _ => payload(PayloadKind::Config, argument),
        }
    }
}

impl TaskContext<'_> {
    /// Returns the value of a task's environment variable, or an empty string if it is unset.
    fn variable(&self, name: &str) -> String {
        let container = self.task.spec.as_ref().and_then(|spec| spec.container.as_ref());
        let env = container.map(|container| container.env.as_slice()).unwrap_or_default();
        let mut pairs = env.iter().filter_map(|pair| pair.split_once('='));
        pairs.rfind(|(key, _)| *key == name).map(|(_, value)| value.to_owned()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::Mount;

    use super::*;

    struct Example;

    impl TemplateContext for Example {
        type Error = anyhow::Error;

        fn field(&self, name: &str) -> Option<String> {
            (name == ".Task.Slot").then(|| "3".to_owned())
        }

        fn call(&self, function: &str, _: &str) -> anyhow::Result<String> {
            Err(anyhow!("no {function}"))
        }
    }

    #[test]
    fn expands_only_env_values_hostname_and_mount_sources() {
        let slot = "x-{{.Task.Slot}}".to_owned();
        let mount = |kind: MountType| Mount {
            r#type: kind.into(),
            source: slot.clone(),
            target: format!("/{slot}"),
            ..Mount::default()
        };
        let mut container = ContainerSpec {
            env: vec![format!("A={slot}"), format!("{slot}=b"), slot.clone()],
            hostname: slot.clone(),
            working_dir: slot.clone(),
            mounts: vec![mount(MountType::Volume), mount(MountType::Bind), mount(MountType::Tmpfs)],
            ..ContainerSpec::default()
        };
        expand_settings(&mut container, &Example).unwrap();
        assert_eq!(container.env, ["A=x-3", "x-{{.Task.Slot}}=b", "x-{{.Task.Slot}}"]);
        assert_eq!((container.hostname.as_str(), &container.working_dir), ("x-3", &slot));
        let sources = container.mounts.iter().map(|mount| mount.source.as_str());
        assert_eq!(sources.collect::<Vec<_>>(), ["x-3", "x-3", "x-{{.Task.Slot}}"]);
        assert_eq!(container.mounts[0].target, "/x-{{.Task.Slot}}");
    }

    #[test]
    fn preserves_application_templates() {
        let env = ["A={{range .}}{{.Message}}{{end}}", "B=x{{y"].map(str::to_owned).to_vec();
        let mut container = ContainerSpec { env: env.clone(), ..ContainerSpec::default() };
        expand_settings(&mut container, &Example).unwrap();
        assert_eq!(container.env, env);
    }

    #[test]
    fn invalid_template_error_names_field() {
        let wrong = "{{.Task.Colour}}".to_owned();
        let of = |mut container: ContainerSpec| {
            expand_settings(&mut container, &Example).unwrap_err().to_string()
        };
        let variable = ContainerSpec { env: vec![format!("A={wrong}")], ..Default::default() };
        assert!(of(variable).starts_with("variable A: template: {{.Task.Colour}} is unknown"));
        let named = ContainerSpec { hostname: wrong.clone(), ..Default::default() };
        assert!(of(named).starts_with("hostname: template: "));
        let mount = Mount { source: wrong, target: "/data".to_owned(), ..Mount::default() };
        let mounted = ContainerSpec { mounts: vec![mount], ..Default::default() };
        assert!(of(mounted).starts_with("mount at /data: template: "));
    }
}
