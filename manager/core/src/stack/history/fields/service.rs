//! The compose keys of a service that do not correspond to one field of its spec.

use serde_json::{Value, json};
use shoal_proto::api::json::value as to_json;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    Affinity, PayloadKind, PayloadReference, PortSpec, RestartCondition, Semantics, ServiceSpec,
    TaskSpec, UnhealthyAction,
};

use super::{Class, Field, Fields, add, add_list, flatten};
use crate::deploy::STACK_LABEL;

/// The path of a service's replica count.
pub(crate) const REPLICAS: &str = "deploy.replicas";

/// Returns the fields of a service.
pub(crate) fn of_service(spec: &ServiceSpec) -> Fields {
    let mut spec = spec.clone();
    let mut fields = Fields::new();
    let prefix = spec.labels.get(STACK_LABEL).map(|stack| format!("{stack}_")).unwrap_or_default();
    let short = |name: &str| name.strip_prefix(&prefix).unwrap_or(name).to_owned();

    add(&mut fields, "labels", "deploy.labels", &json!(std::mem::take(&mut spec.labels)));
    take_mode(&mut spec, &mut fields);
    spec.depends_on
        .iter_mut()
        .for_each(|dependency| dependency.service = short(&dependency.service));
    for dependency in spec.depends_on.iter().filter(|dependency| !dependency.required) {
        set(&mut fields, &format!("depends_on[{}].required", dependency.service), "false", "true");
    }
    add_ports(&std::mem::take(&mut spec.ports), &mut fields);

    let task = spec.task.get_or_insert_default();
    take_policies(task, spec.schedule.is_some(), &mut fields);
    let rules = std::mem::take(&mut task.placement.get_or_insert_default().affinities);
    for (anti, key) in [(false, "x-shoal-affinity"), (true, "x-shoal-anti-affinity")] {
        let items: Vec<Value> = rules
            .iter()
            .filter(|rule| rule.anti == anti)
            .map(|rule| Affinity { service: short(&rule.service), anti: false, ..rule.clone() })
            .map(|rule| to_json(&rule))
            .collect();
        add_list(&mut fields, "affinities", &format!("deploy.placement.{key}"), &items);
    }

    let container = task.container.get_or_insert_default();
    for attached in &mut task.networks {
        attached.network_id = short(&attached.network_id);
        attached.aliases.retain(|alias| *alias != short(&spec.name) && *alias != container.name);
    }
    let has_one_network = task.networks.len() == 1;

    // `flatten` below replaces these values unless the lists are empty.
    for (key, is_set) in [("entrypoint", container.set_command), ("command", container.set_args)] {
        if is_set {
            fields.insert(key.to_owned(), Field::new("[]", Class::Plain));
        }
    }
    add_payloads(&std::mem::take(&mut container.payloads), &mut fields);

    fields.extend(flatten(to_json(&spec)));
    if has_one_network && let Some(network) = fields.get_mut("networks[default]") {
        network.class = Class::Default;
    }
    fields
}

fn set(fields: &mut Fields, path: &str, text: &str, default: &str) {
    let class = if text == default { Class::Default } else { Class::Plain };
    fields.insert(path.to_owned(), Field::new(text, class));
}

fn take_mode(spec: &mut ServiceSpec, fields: &mut Fields) {
    let (mode, replicas) = match spec.mode.take().and_then(|mode| mode.mode) {
        Some(Mode::Replicated(mode)) => ("replicated", Some(mode.replicas)),
        Some(Mode::ReplicatedJob(mode)) => {
            set(fields, "deploy.x-shoal-max-concurrent", &mode.max_concurrent.to_string(), "0");
            ("replicated-job", Some(mode.total_completions))
        }
        Some(Mode::Global(_)) => ("global", None),
        Some(Mode::GlobalJob(_)) => ("global-job", None),
        None => return,
    };
    let default = if spec.schedule.is_some() { "replicated-job" } else { "replicated" };
    set(fields, "deploy.mode", mode, default);
    if let Some(replicas) = replicas {
        set(fields, REPLICAS, &replicas.to_string(), "1");
    }
}

/// Moves the settings whose defaults depend on the service's semantics to `fields`.
fn take_policies(task: &mut TaskSpec, is_scheduled: bool, fields: &mut Fields) {
    let is_compose = task.semantics() == Semantics::Compose;
    let reports = task.on_unhealthy() == UnhealthyAction::Report;
    let is_default_action = if is_compose { reports } else { !reports };
    let class = if is_default_action { Class::Derived } else { Class::Plain };
    let action = Field::new(if reports { "report" } else { "restart" }, class);
    fields.insert("x-shoal-on-unhealthy".to_owned(), action);
    task.on_unhealthy = 0;

    let policy = task.restart.get_or_insert_default();
    let condition = match policy.condition() {
        // Only a service without `restart` has this combination.
        RestartCondition::OnFailure if policy.require_successful_start => None,
        RestartCondition::OnFailure => Some("on-failure"),
        RestartCondition::Any => Some("always"),
        RestartCondition::None => Some("no"),
    };
    if let Some(condition) = condition {
        let default = if is_scheduled || is_compose { "no" } else { "always" };
        set(fields, "restart", condition, default);
    }
    policy.condition = 0;
}

/// Adds ports, with their ranges in the form `8000-8010`.
fn add_ports(ports: &[PortSpec], fields: &mut Fields) {
    let range = |first: u32, extra: u32| match extra {
        0 => json!(first),
        _ => json!(format!("{first}-{}", first.saturating_add(extra))),
    };

    let items = ports.iter().map(|port| {
        let mut item = to_json(&PortSpec {
            extra_ports: 0,
            published_from: 0,
            published_to: 0,
            ..port.clone()
        });
        let extra_targets = if port.single_target { 0 } else { port.extra_ports };
        item["targetPort"] = range(port.target_port, extra_targets);
        item["publishedPort"] = match (port.published_port, port.published_from) {
            (0, 0) => Value::Null,
            (0, first) => range(first, port.published_to.saturating_sub(first)),
            (first, _) => range(first, port.extra_ports),
        };
        item
    });
    add_list(fields, "ports", "ports", &items.collect::<Vec<_>>());
}

/// Adds secrets, configs and copied project files, which share one list in the spec.
fn add_payloads(payloads: &[PayloadReference], fields: &mut Fields) {
    for (kind, key) in [
        (PayloadKind::Secret, "secrets"),
        (PayloadKind::Config, "configs"),
        (PayloadKind::Files, "volumes"),
    ] {
        let items = payloads.iter().filter(|used| used.kind() == kind).map(|used| match kind {
            // Project files are named by their contents.
            PayloadKind::Files => json!({
                "target": used.target,
                "payloadId": used.name,
                "readOnly": (!used.writable && !used.merge).then_some(true),
            }),
            _ => to_json(used),
        });
        add_list(fields, "payloads", key, &items.collect::<Vec<_>>());
    }
}
