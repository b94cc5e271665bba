//! The volumes and host paths that the replicated services of a stack write to.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::StackId;
use shoal_proto::v1::{Mount, MountType};

use super::mounts::{self, FIRST_SLOT};
use super::source_set::SourceSet;
use crate::store::{Service, Slot, Store};

/// Maximum total length in bytes of a stack's slot-dependent host paths that are considered for
/// slots after the first. They are expanded again for each pending task.
const MAX_SLOT_TEMPLATE_BYTES: usize = 8 << 10;

/// Caches the sources that each stack writes to, while its services do not change.
#[derive(Default)]
pub(crate) struct WrittenSources {
    stacks: BTreeMap<Option<StackId>, StackSources>,
}

impl WrittenSources {
    /// Returns the sources that replicated services in the stack of `service` write to in `slot`.
    /// Of the sources that depend on the slot, later slots have only the host paths.
    pub(crate) fn get(&mut self, store: &Store, service: &Service, slot: Slot) -> SlotSources {
        let stack = self.stacks.entry(service.stack);
        let stack = stack.or_insert_with(|| StackSources::new(store, service.stack));

        let own = if slot == FIRST_SLOT {
            stack.of_first_slot.clone()
        } else {
            let templates = stack.slot_templates.iter();
            templates.filter_map(|(writer, mount)| mounts::source(writer, mount, slot)).collect()
        };
        SlotSources { common: stack.common.clone(), own }
    }
}

/// The sources that a stack writes to in one slot.
pub(crate) struct SlotSources {
    common: SourceSet,
    own: SourceSet,
}

impl SlotSources {
    /// Returns the sources that equal `source`, contain it or are below it.
    pub(crate) fn overlapping(&self, source: &str) -> Vec<&str> {
        [self.common.overlapping(source), self.own.overlapping(source)].concat()
    }
}

struct StackSources {
    /// The sources that are the same in every slot.
    common: SourceSet,
    /// The other sources, as the first slot has them.
    of_first_slot: SourceSet,
    /// The bind mounts that give each slot its own path, up to [`MAX_SLOT_TEMPLATE_BYTES`].
    slot_templates: Vec<(Arc<Service>, Mount)>,
}

impl StackSources {
    fn new(store: &Store, stack: Option<StackId>) -> Self {
        let services = stack.into_iter().flat_map(|stack| store.stack_services(stack));
        let writers = services.filter(|service| !service.removing && !service.is_global());
        let is_written = |mount: &&Mount| !mount.read_only && mount.is_node_local();

        let mut common = Vec::new();
        let mut of_first_slot = Vec::new();
        let mut slot_templates = Vec::new();
        let mut template_bytes = 0;
        for writer in writers {
            for mount in mounts::of_service(writer).filter(is_written) {
                let source = mounts::source(writer, mount, FIRST_SLOT);
                if !mounts::has_slot_template(writer, mount) {
                    common.extend(source);
                    continue;
                }

                of_first_slot.extend(source);
                if mount.r#type() == MountType::Bind {
                    template_bytes += mount.source.len();
                    if template_bytes <= MAX_SLOT_TEMPLATE_BYTES {
                        slot_templates.push((Arc::clone(writer), mount.clone()));
                    }
                }
            }
        }

        Self {
            common: common.into_iter().collect(),
            of_first_slot: of_first_slot.into_iter().collect(),
            slot_templates,
        }
    }
}
