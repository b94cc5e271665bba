//! Reverts one deploy by a three-way merge, so that changes made during its rollout survive.
//!
//! The functions take a value `before` the deploy, as `deployed`, and `current`. A value returns to
//! `before` only if it is still as deployed.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::{DynamicMessage, ReflectMessage, Value};
use shoal_proto::api::descriptor;
use shoal_proto::v1::{ServiceSpec, StackPayload, StackService, StackSpec};

use crate::secrets_configs::references_mut;

/// Returns the snapshot `current` without the changes that led from `before` to `deployed`.
pub(super) fn stack(before: &StackSpec, deployed: &StackSpec, current: &StackSpec) -> StackSpec {
    let all = [before, deployed, current];
    let [old, new, now] = all.map(services);
    let names: BTreeSet<&String> = old.keys().chain(now.keys()).collect();
    let services = names.into_iter().filter_map(|name| {
        let spec = match [&old, &new, &now].map(|services| services.get(name)) {
            [Some(old), Some(new), Some(now)] => Some(service([old, new, now])),
            // The deploy created the service.
            [None, Some(_), _] => None,
            versions => select(versions).cloned(),
        };
        let declared =
            before.services.iter().chain(&current.services).find(|service| service.name == *name);
        Some(StackService { spec: Some(spec?), ..declared?.clone() })
    });
    let mut merged = StackSpec { services: services.collect(), ..before.clone() };

    let [old, new, now] = all.map(payloads);
    let mut needed: BTreeSet<_> = old.keys().cloned().collect();
    let choose = |name: &(i32, String)| {
        let versions = [&old, &new, &now].map(|payloads| payloads.get(name).copied());
        select(versions).or(versions[0]).or(versions[2])
    };

    for spec in merged.services.iter_mut().flat_map(|service| &mut service.spec) {
        for used in references_mut(spec) {
            let name = (used.kind, used.name.clone());
            used.payload_id = choose(&name).map(|payload| payload.key.clone()).unwrap_or_default();
            needed.insert(name);
        }
        for attached in spec.task.iter().flat_map(|task| &task.networks) {
            if !merged.networks.iter().any(|network| network.key == attached.network_id) {
                let added =
                    current.networks.iter().find(|network| network.key == attached.network_id);
                merged.networks.extend(added.cloned());
            }
        }
    }
    merged.payloads = needed.iter().filter_map(choose).cloned().collect();
    merged
}

/// Returns the value from before the deploy, unless the value has changed since the deploy.
fn select<T: PartialEq>([before, deployed, current]: [T; 3]) -> T {
    if current == deployed { before } else { current }
}

/// Returns the services by short name, without the versions of their secrets and configs.
fn services(stack: &StackSpec) -> BTreeMap<String, ServiceSpec> {
    let services = stack.services.iter().filter_map(|service| {
        let mut spec = service.spec.clone()?;
        references_mut(&mut spec).for_each(|used| used.payload_id.clear());
        Some((service.name.clone(), spec))
    });
    services.collect()
}

/// Returns the newest version of each payload, by kind and name.
fn payloads(stack: &StackSpec) -> BTreeMap<(i32, String), &StackPayload> {
    let oldest_first = stack.payloads.iter().rev();
    oldest_first
        .filter_map(|payload| {
            payload.spec.as_ref().map(|spec| ((spec.kind, spec.name.clone()), payload))
        })
        .collect()
}

/// Merges a service. If both the deploy and a later change have modified it, merges each field.
fn service(versions: [&ServiceSpec; 3]) -> ServiceSpec {
    let merge = || {
        let [old, new, now] = versions.map(|spec| {
            let mut dynamic = DynamicMessage::new(descriptor::of::<ServiceSpec>());
            dynamic.transcode_from(spec).ok().map(|()| dynamic)
        });
        message([&old?, &new?, &now?]).transcode_to().ok()
    };
    let [before, deployed, current] = versions;
    let is_contested = deployed != before && deployed != current;
    if is_contested && let Some(merged) = merge() {
        return merged;
    }
    select(versions).clone()
}

/// Merges a message field by field. Where a conflict cannot be merged, the current value wins.
fn message(versions: [&DynamicMessage; 3]) -> DynamicMessage {
    let mut merged = DynamicMessage::new(versions[0].descriptor());
    for field in versions[0].descriptor().fields() {
        let values = versions.map(|version| version.get_field(&field));
        let [old, new, now] =
            [0, 1, 2].map(|index| versions[index].has_field(&field).then_some(&*values[index]));
        let value = match values.each_ref().map(|value| &**value) {
            _ if new == old || new == now || old == now => select([old, new, now]).cloned(),
            [Value::Message(old), Value::Message(new), Value::Message(now)] => {
                Some(Value::Message(message([old, new, now])))
            }
            [Value::Map(old), Value::Map(new), Value::Map(now)] => {
                let entries = old.keys().chain(now.keys()).filter_map(|key| {
                    Some((key.clone(), select([old, new, now].map(|map| map.get(key)))?.clone()))
                });
                Some(Value::Map(entries.collect()))
            }
            [Value::List(old), Value::List(new), Value::List(now)] if field.name() == "env" => {
                Some(Value::List(environment([old, new, now])))
            }
            _ => now.cloned(),
        };

        if let Some(value) = value {
            merged.set_field(&field, value);
        }
    }
    merged
}

/// Merges lists of `NAME=value` by name.
fn environment(versions: [&Vec<Value>; 3]) -> Vec<Value> {
    let [old, new, now] = versions.map(|list| {
        let named =
            list.iter().filter_map(|entry| Some((entry.as_str()?.split('=').next()?, entry)));
        named.collect::<BTreeMap<_, _>>()
    });
    let names: BTreeSet<&str> = old.keys().chain(now.keys()).copied().collect();
    let merged =
        names.into_iter().filter_map(|name| select([&old, &new, &now].map(|all| all.get(name))));
    merged.map(|value| (*value).clone()).collect()
}
