//! Placement for the anonymous volumes that a migration has copied
//! (docs/internals/stacks.md#the-cutover). Each waits on its node as `SERVICE.SLOT-HASH`, and the
//! next task of that slot on the node takes it over.

use shoal_proto::v1::NodeRole;

use super::Requirement;
use crate::store::{Service, Store, Task};

/// Number of hex digits of the hash of the mount target.
const HASH_LEN: usize = 16;

/// Sends the first task of a slot to its waiting volumes, and keeps the tasks of other stacks away
/// from them: `a_b_c` can be a service of stack `a` or of stack `a_b`.
pub(super) fn requirements(store: &Store, service: &Service, task: &Task) -> Vec<Requirement> {
    let prefix = format!("{}.{}-", task.service_name, task.slot.0.max(1));
    let has_hash = |name: &&str| {
        let hash = &name[prefix.len()..];
        hash.len() == HASH_LEN && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
    };

    let mut all = Vec::new();
    for name in store.copy_names(&prefix).filter(has_hash) {
        let stack = service.stack.and_then(|id| store.stack(id));
        let mut earlier =
            task.predecessors.iter().filter_map(|predecessor| store.task(predecessor.task));
        let is_unplaced =
            task.pinned_node.is_none() && !earlier.any(|previous| previous.had_container());

        let mut requirement = Requirement { name: name.to_owned(), ..Requirement::default() };
        for (node, copy) in store.copies(name) {
            if stack.is_none_or(|stack| stack.spec.name != copy.stack) {
                requirement.excluded.insert(node.id);
            } else if is_unplaced && node.spec.role() == NodeRole::Manager {
                // Migrations run on managers. A compromised worker could attract any service.
                requirement.only.get_or_insert_default().insert(node.id);
            }
        }
        all.push(requirement);
    }
    all
}
