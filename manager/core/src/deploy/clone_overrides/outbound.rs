//! Keeps a clone's services from the outside systems that the original's settings name.

use shoal_proto::spec::label::{CLONE_OFFLINE_LABEL, CLONE_OUTBOUND_LABEL};
use shoal_proto::v1::{CloneOrigin, ServiceSpec};

use super::Overrides;
use crate::store::Stack;

impl Overrides<'_> {
    /// Takes a service offline unless its label allows outbound connections.
    pub(super) fn outbound(&mut self, spec: &mut ServiceSpec) {
        let clone = self.names.clone;
        let was_offline = spec.task().container().labels.contains_key(CLONE_OFFLINE_LABEL);
        if mark(self.origin, clone, spec) && !was_offline {
            let exception = match self.origin.preview {
                Some(_) => {
                    "unless an admin allows that for previews (--preview-outbound)".to_owned()
                }
                None => {
                    format!("except from services with the label {CLONE_OUTBOUND_LABEL}={clone}")
                }
            };
            let text = format!("makes no outbound connections, {exception}");
            self.note("stack", clone, text);
        }
    }
}

/// Applies a change of the label to a service of `stack` that is updated on its own.
pub(in crate::deploy) fn follow_outbound_label(stack: Option<&Stack>, spec: &mut ServiceSpec) {
    if let Some(stack) = stack
        && let Some(origin) = &stack.spec.clone_origin
    {
        mark(origin, &stack.spec.name, spec);
    }
}

/// Sets or removes the container label that nodes enforce. Returns whether the service is offline.
///
/// The permission must name the clone, so that a clone of a clone does not inherit it. In a preview it
/// has no effect, because the branch could give it to itself.
fn mark(origin: &CloneOrigin, clone: &str, spec: &mut ServiceSpec) -> bool {
    let container = spec.task.get_or_insert_default().container.get_or_insert_default();
    let permission =
        spec.labels.get(CLONE_OUTBOUND_LABEL).or(container.labels.get(CLONE_OUTBOUND_LABEL));
    let permission = permission.filter(|_| origin.preview.is_none());
    let is_offline = permission.map_or(origin.offline, |name| name != clone);

    if is_offline {
        container.labels.insert(CLONE_OFFLINE_LABEL.to_owned(), clone.to_owned());
    } else {
        container.labels.remove(CLONE_OFFLINE_LABEL);
    }
    is_offline
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::service_spec;

    #[test]
    fn label_overrides_the_default_of_the_clone() {
        let mut spec = service_spec("stage_web", 1);
        for (offline, label, expected) in [
            (true, None, true),
            (true, Some("stage"), false),
            (true, Some("other"), true),
            (false, None, false),
            (false, Some("none"), true),
        ] {
            spec.labels.clear();
            spec.labels
                .extend(label.map(|name| (CLONE_OUTBOUND_LABEL.to_owned(), name.to_owned())));
            mark(&CloneOrigin { offline, ..CloneOrigin::default() }, "stage", &mut spec);

            let is_offline = spec.task().container().labels.contains_key(CLONE_OFFLINE_LABEL);
            assert_eq!(is_offline, expected, "{offline} {label:?}");
        }
    }
}
