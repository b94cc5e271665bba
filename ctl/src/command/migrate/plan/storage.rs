//! Selects the volumes to copy, and protects the volumes that Shoal already has.

use std::collections::BTreeMap;

use serde_json::Value;
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::spec::pinning::is_system_path;
use shoal_proto::spec::volume;
use shoal_proto::v1::{CreateVolumeRequest, SlotMount, StackSpec, SyncVolumeRequest};

use super::{Facts, Plan, services, specs};
use crate::command::migrate::docker::{entries, items, text};
use crate::command::migrate::volumes::{MOUNT_LABEL, PROJECT_LABEL, describe, is_copy_for};
use crate::command::volume::records;

pub(super) fn select(facts: &Facts, stack: &StackSpec, plan: &mut Plan) {
    select_bind_mounts(facts, stack, plan);

    let slots = anonymous_volumes(facts, stack);
    let mounts = || facts.own.iter().flat_map(|container| container.mounts());
    for found in items(&facts.volumes) {
        let name = text(&found["Name"]);
        let is_declared = stack.volumes.iter().any(|volume| volume.name == name);
        let is_of_project = found["Labels"]["com.docker.compose.project"] == stack.name.as_str();
        if is_of_project || is_declared || mounts().any(|mount| mount.source == name) {
            let slot = slots.get(name).filter(|_| !is_declared).cloned();
            select_volume(found, slot, stack, plan);
        }
    }

    check_existing(facts, &stack.name, plan);
    check_records(facts, plan);
}

fn select_bind_mounts(facts: &Facts, stack: &StackSpec, plan: &mut Plan) {
    for container in &facts.own {
        let spec = specs(stack).find(|(name, _)| *name == container.service());
        let payloads = spec.map_or(&[][..], |(_, spec)| &spec.task().container().payloads);
        for bind in container.mounts().filter(|mount| !mount.is_volume) {
            if payloads.iter().any(|payload| payload.target == bind.target) {
                plan.warnings.push(format!(
                    "{} is copied as a secret or config; deploy the stack again when it changes",
                    bind.source
                ));
            } else if !is_system_path(bind.source) {
                plan.in_place.insert(bind.source.to_owned());
            }
        }
    }
}

/// Plans to copy Docker's volume `found` or to use it in place. `slot` is set if it is anonymous.
fn select_volume(found: &Value, slot: Option<SlotMount>, stack: &StackSpec, plan: &mut Plan) {
    let name = text(&found["Name"]);
    let options = string_map(&found["Options"]);
    let mut labels = string_map(&found["Labels"]);
    labels.retain(|key, _| !key.starts_with("com.docker."));

    let declared = stack.volumes.iter().find(|volume| volume.name == name);
    let planned = declared
        .filter(|volume| !volume.external)
        .map(|volume| volume.options.clone().unwrap_or_default());

    if found["Driver"] != "local" {
        plan.errors.push(format!(
            "volume {name} uses the plugin {}; move its data to a local or NFS volume",
            text(&found["Driver"])
        ));
    } else if planned.as_ref().is_some_and(|planned| planned.options != options) {
        plan.errors.push(format!(
            "volume {name} has other driver_opts than the files; copy them from \"docker volume \
             inspect {name}\", or declare the volume external"
        ));
    } else if options.contains_key("device") {
        match volume::source(&options) {
            Ok(source) => plan.in_place.extend([format!("{name} ({source})")]),
            Err(error) => plan.errors.push(format!("volume {name}: {error}")),
        }
        if planned.is_none() {
            plan.attached.push(CreateVolumeRequest { name: name.to_owned(), labels, options });
        }
    } else {
        plan.copies.insert(name.to_owned(), copy_request(found, labels, slot, &stack.name));
    }
}

fn copy_request(
    found: &Value,
    mut labels: BTreeMap<String, String>,
    slot: Option<SlotMount>,
    stack: &str,
) -> SyncVolumeRequest {
    labels.insert(PROJECT_LABEL.to_owned(), stack.to_owned());
    if let Some(SlotMount { service, slot, target }) = &slot {
        labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
        labels.insert(MOUNT_LABEL.to_owned(), format!("{target} in {service}.{slot}"));
    }

    SyncVolumeRequest {
        source: text(&found["Mountpoint"]).to_owned(),
        name: if slot.is_some() { String::new() } else { text(&found["Name"]).to_owned() },
        slot,
        labels,
        last: false,
    }
}

fn string_map(value: &Value) -> BTreeMap<String, String> {
    entries(value).map(|(key, value)| (key.clone(), text(value).to_owned())).collect()
}

/// Assigns each anonymous volume to a slot. With `volumes_from`, that is the dependency's slot.
fn anonymous_volumes<'a>(facts: &'a Facts, stack: &StackSpec) -> BTreeMap<&'a str, SlotMount> {
    let levels = services::levels(stack);
    let mut names: Vec<(&str, String)> =
        specs(stack).map(|(name, spec)| (name, spec.name.clone())).collect();
    names.sort_by_key(|(_, full)| levels[full.as_str()]);

    // A service of an inactive profile gets its volumes when it is deployed.
    let prefix = format!("{}_", stack.name);
    names.extend(
        stack.inactive.iter().filter_map(|full| Some((full.strip_prefix(&prefix)?, full.clone()))),
    );

    let mut slots = BTreeMap::new();
    for (name, service) in names {
        for (slot, container) in (1..).zip(facts.replicas(name)) {
            for mount in container.mounts().filter(|mount| mount.is_anonymous()) {
                let place =
                    SlotMount { service: service.clone(), slot, target: mount.target.to_owned() };
                slots.entry(mount.source).or_insert(place);
            }
        }
    }
    slots
}

/// Decides about each volume in Shoal that has the name of a planned copy or is an earlier copy:
/// replace it, keep it for its users, or require `--overwrite`.
fn check_existing(facts: &Facts, project: &str, plan: &mut Plan) {
    let are_copies_unused = facts.interrupted.as_ref().is_some_and(|journal| !journal.has_writes);
    let copied = facts.interrupted.as_ref().map_or(&[][..], |journal| journal.volumes.as_slice());
    let mut needing_overwrite = Vec::new();

    for existing in &facts.shoal_volumes {
        let name = &existing.name;
        let is_copy = is_copy_for(existing, project, copied);
        if !is_copy && !plan.copies.contains_key(name) {
            continue;
        }

        let matching_records = facts.records.iter().filter(|record| record.name == *name);
        let mut users: Vec<String> = matching_records.flat_map(records::services).collect();
        users.extend(existing.used_by.iter().cloned());
        if is_copy && are_copies_unused {
            plan.replaced.push(name.clone());
        } else if let Some(user) = users.first() {
            match is_copy {
                true => plan.errors.push(format!(
                    "{user} uses an earlier copy of volume {name} in Shoal; remove {user} first"
                )),
                false => plan.risks.push(format!(
                    "{user} already uses a volume {name} in Shoal; the stack would share it, and \
                     Docker's volume would not be copied"
                )),
            }
            plan.copies.remove(name);
        } else if facts.may_overwrite {
            plan.warnings
                .push(format!("Shoal's existing volume {} is deleted", describe(existing)));
            plan.replaced.push(name.clone());
        } else {
            needing_overwrite.push(describe(existing));
        }
    }

    if !needing_overwrite.is_empty() {
        plan.errors.push(format!(
            "these volumes in Shoal may have data that Docker lacks; save them with \"ctl volume \
             export\", then use --overwrite to delete them:\n  {}",
            needing_overwrite.join("\n  ")
        ));
    }
}

/// Checks the planned copies against the cluster's volume records.
fn check_records(facts: &Facts, plan: &mut Plan) {
    for record in &facts.records {
        let is_copied = plan.copies.contains_key(&record.name);
        if record.node_id == facts.node_id {
            // The record of a deleted volume would make the tasks wait for that volume.
            if is_copied && facts.shoal_volumes.iter().all(|volume| volume.name != record.name) {
                plan.replaced.push(record.name.clone());
            }
        } else if is_copied && !record.node_id.is_empty() {
            plan.errors.push(format!(
                "the cluster already has {}; remove it first",
                records::describe(record)
            ));
        }
    }
}
