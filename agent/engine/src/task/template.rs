//! Expands templates such as `{{.Task.Slot}}` in a task's spec.

use anyhow::anyhow;
use shoal_proto::spec::label::STRICT_MOUNTS_LABEL;
use shoal_proto::spec::template::{TemplateContext, expand_settings};
use shoal_proto::v1::{PayloadKind, Task};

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
