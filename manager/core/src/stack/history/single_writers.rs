//! Applies the rule of [`single_writer`] to the services that a stack's rollback or restore leaves
//! scaled by hand.

use shoal_proto::v1::{ServiceSpec, StackSpec};

use super::diff;
use crate::rules::revision::{replicas, set_replicas, single_writer};
use crate::store::{StackRevision, Store};

/// Gives one replica to each service in `spec` that must not keep its count when it returns to
/// `revision`. Returns a note for each.
pub(super) fn keep(store: &Store, revision: &StackRevision, spec: &mut StackSpec) -> Vec<String> {
    let recorded = diff::services(&revision.snapshot);
    let reason = |restored: &ServiceSpec| {
        let service = store.service_by_name(&restored.name)?;
        let mut earlier = restored.clone();
        set_replicas(&mut earlier, replicas(recorded.get(&*restored.name)?)?);
        single_writer::scale_down_reason(store, service, &earlier, revision.id.number)
    };

    let mut notes = Vec::new();
    for declared in &mut spec.services {
        let is_count_omitted = declared.replicas_omitted();
        let Some(restored) = &mut declared.spec else { continue };
        let keeps_count = is_count_omitted || replicas(restored) > Some(1);
        if keeps_count && let Some(note) = reason(restored) {
            set_replicas(restored, 1);
            // This deploy would keep the current count in place of an omitted one. Later deploys
            // take an unmarked count of one for omitted.
            declared.replicas_omitted = declared.replicas_omitted.filter(|_| !is_count_omitted);
            notes.push(note);
        }
    }
    notes
}
