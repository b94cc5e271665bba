//! Converts `depends_on:` to service dependencies.

use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{ContainerSpec, Dependency, DependencyCondition};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::stack::ProjectIndex;

pub(super) fn read(
    names: &ProjectIndex<'_>,
    service: &mut Section<'_>,
    log: &mut Log,
) -> Vec<Dependency> {
    let Some(dependencies) = service.subsection("depends_on") else { return Vec::new() };
    let read = dependencies.entries().map(|(name, node)| {
        let mut section = Section::new(&dependencies.key_path(name), node);
        let condition = match section.text("condition").as_deref() {
            Some("service_healthy") => DependencyCondition::Healthy,
            Some("service_completed_successfully") => DependencyCondition::Completed,
            _ => DependencyCondition::Started,
        };
        if condition == DependencyCondition::Healthy && names.is_healthcheck_disabled(name) {
            let rule = format!("{name:?} has its health check disabled and is never healthy");
            log.error(section.location(), format!("{}: {rule}", section.path()));
        }

        let required = section.flag("required").unwrap_or(true);
        let restart = section.flag("restart").unwrap_or(false);
        section.finish(log);
        Dependency {
            service: names.qualified_name(name),
            condition: condition.into(),
            required,
            restart,
        }
    });
    read.collect()
}

/// Adds an implicit dependency on each service whose namespace the container shares.
pub(super) fn add_shared(container: &ContainerSpec, dependencies: &mut Vec<Dependency>) {
    for mode in [&container.network_mode, &container.ipc_mode, &container.pid_mode] {
        let Some(service) = NamespaceMode::parse(mode).service() else { continue };
        if dependencies.iter().all(|dependency| dependency.service != service) {
            let service = service.to_owned();
            dependencies.push(Dependency { service, required: true, ..Dependency::default() });
        }
    }
}
