//! Expands the templates in the settings of a service's container.

use std::fmt::Display;

use super::{FIELDS, TemplateContext, expand, has_placeholders};
use crate::spec::settings::SettingError;
use crate::v1::{ContainerSpec, MountType};

/// Expands the templates in a container's environment, hostname and mount sources.
///
/// # Errors
///
/// Returns an error that names the first setting whose template cannot be expanded.
pub fn expand_settings(
    container: &mut ContainerSpec,
    context: &impl TemplateContext,
) -> Result<(), SettingError> {
    for variable in &mut container.env {
        // Variable names are not expanded.
        if let Some((name, value)) =
            variable.split_once('=').filter(|(_, value)| has_placeholders(value))
        {
            let value = expand(value, context)
                .map_err(|error| failed(format!("variable {name}"), error))?;
            *variable = format!("{name}={value}");
        }
    }

    container.hostname = expand(&container.hostname, context)
        .map_err(|error| failed("hostname".to_owned(), error))?;

    for mount in &mut container.mounts {
        if matches!(mount.r#type(), MountType::Volume | MountType::Bind) {
            mount.source = expand(&mount.source, context)
                .map_err(|error| failed(format!("mount at {}", mount.target), error))?;
        }
    }
    Ok(())
}

fn failed(setting: String, error: impl Display) -> SettingError {
    SettingError::Template { setting, reason: error.to_string() }
}

/// A context for validating settings without a task. Every field is empty, so that the result is
/// never longer than a task's.
pub(in crate::spec) struct EmptyFields;

impl TemplateContext for EmptyFields {
    type Error = String;

    fn field(&self, name: &str) -> Option<String> {
        FIELDS.contains(&name).then(String::new)
    }

    fn call(&self, function: &str, _: &str) -> Result<String, String> {
        Err(format!("{function} can be used only in secrets and configs"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::Mount;

    struct Example;

    impl TemplateContext for Example {
        type Error = String;

        fn field(&self, name: &str) -> Option<String> {
            (name == ".Task.Slot").then(|| "3".to_owned())
        }

        fn call(&self, function: &str, _: &str) -> Result<String, String> {
            Err(format!("no {function}"))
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
