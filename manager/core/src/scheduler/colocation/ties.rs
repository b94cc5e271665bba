//! Finds the services of a stack that are co-located with each other.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::v1::{Mount, MountType};
use shoal_proto::{ServiceId, StackId};

use crate::store::{Service, Store};
use crate::volume::mounts;
use crate::volume::source_set::SourceSet;

/// Maximum number of co-located services that influence the choice of a node. Each service of a
/// stack examines them, so the work would otherwise grow with the cube of the stack's size.
const MAX_COLOCATED: usize = 32;

/// The ties between the services of one stack. Each service is compared with the others only once.
pub(super) struct StackTies {
    members: Vec<Member>,
    /// For the members that have been examined, the indexes of those directly tied to them.
    neighbors: BTreeMap<usize, Vec<usize>>,
}

impl StackTies {
    pub(super) fn new(store: &Store, stack: StackId) -> Self {
        let members = store.stack_services(stack).map(Member::new).collect();
        Self { members, neighbors: BTreeMap::new() }
    }

    /// Returns `service` and up to [`MAX_COLOCATED`] services that are transitively co-located with
    /// it, nearest first.
    pub(super) fn colocated_with(&mut self, service: ServiceId) -> Vec<Arc<Service>> {
        let Self { members, neighbors } = self;
        let mut known =
            Vec::from_iter(members.iter().position(|member| member.service.id == service));

        let mut next = 0;
        while next < known.len() && known.len() <= MAX_COLOCATED {
            let current = known[next];
            next += 1;
            let tied = neighbors.entry(current).or_insert_with(|| {
                let is_tied = |other: &usize| members[current].is_tied_to(&members[*other]);
                (0..members.len()).filter(is_tied).take(MAX_COLOCATED + 1).collect()
            });
            for other in tied.iter() {
                if !known.contains(other) {
                    known.push(*other);
                }
            }
        }

        known.truncate(MAX_COLOCATED + 1);
        known.into_iter().map(|index| Arc::clone(&members[index].service)).collect()
    }
}

/// The namespaces and data through which a service can be co-located with others.
struct Member {
    service: Arc<Service>,
    /// The names of the services whose namespaces or volumes it uses, sorted.
    providers: Vec<String>,
    /// Its node-local data whose sources are not templated.
    mounted: SourceSet,
    /// The part of `mounted` that it can write to.
    written: SourceSet,
    /// The part of `mounted` that ties it even to a service that only reads it.
    exclusive: SourceSet,
}

impl Member {
    fn new(service: &Arc<Service>) -> Self {
        let is_fixed = |mount: &&Mount| mount.is_node_local() && !mount.source.contains("{{");
        let local: Vec<&Mount> = mounts::of_service(service).filter(is_fixed).collect();
        let sources = |is_wanted: fn(&Mount) -> bool| -> SourceSet {
            let wanted = local.iter().filter(|mount| is_wanted(mount));
            wanted.map(|mount| mount.source.clone()).collect()
        };

        let providers = service.spec.task().colocated_services();
        Self {
            service: Arc::clone(service),
            providers: providers.into_iter().map(str::to_owned).collect(),
            mounted: sources(|_| true),
            written: sources(|mount| !mount.read_only),
            exclusive: sources(|mount| !mount.read_only || mount.r#type() != MountType::Bind),
        }
    }

    fn uses(&self, other: &Self) -> bool {
        self.providers.binary_search(&other.service.spec.name).is_ok()
    }

    /// Returns whether `other` must run on the same node.
    fn is_tied_to(&self, other: &Self) -> bool {
        let shares_data =
            || self.exclusive.overlaps(&other.mounted) || self.mounted.overlaps(&other.written);
        !other.service.removing && (self.uses(other) || other.uses(self) || shares_data())
    }
}
