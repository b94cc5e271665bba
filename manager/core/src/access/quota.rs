//! Limits what a deployer can make the managers store.
//!
//! The quota applies to everything that the token manages, by any author, so that creating more
//! stacks does not multiply it. Usage is computed from the store and is not recorded.

mod mirror;

use prost::Message as _;
use shoal_proto::ByteSize;
use shoal_proto::spec::image_name::STACK_SEPARATORS;
use shoal_proto::spec::image_name::{self, CLUSTER};
use shoal_proto::v1::{self, MountType, PayloadKind, build_request};

use super::target::target;
use super::{Denied, Grant, GrantKind, Policy, RequestError};
use crate::ingress::backends::ca_references;
use crate::stack::history;
use crate::store::{Changes, Key, Payload, Service, ServiceMode, Stack, Store, Volume};
use crate::volume::mounts;

/// The grants that set the limits, each with its default. [`Usage`] has the same order.
const LIMITS: [(GrantKind, u64); 3] = [
    (GrantKind::QuotaSize, 50 << 20),
    (GrantKind::QuotaObjects, 10_000),
    (GrantKind::QuotaTasks, 5_000),
];

/// Bytes that each Git source counts for its log and its plan, which the leader adds later.
const GIT_STATUS_BYTES: usize = 384 << 10;

/// Numbers of bytes, objects and tasks.
#[derive(Default)]
struct Usage {
    /// The desired state, without revisions and objects that are being removed.
    current: [u64; 3],
    /// Everything that is stored.
    total: [u64; 3],
}

impl Usage {
    /// Adds `amounts` that are part of the desired state.
    fn add_current(&mut self, amounts: [u64; 3]) {
        self.add(true, amounts);
    }

    /// Adds `amounts` that are stored only for rollbacks.
    fn add_history(&mut self, amounts: [u64; 3]) {
        self.add(false, amounts);
    }

    fn add(&mut self, is_current: bool, amounts: [u64; 3]) {
        for (index, amount) in amounts.into_iter().enumerate() {
            self.total[index] = self.total[index].saturating_add(amount);
            if is_current {
                self.current[index] = self.current[index].saturating_add(amount);
            }
        }
    }

    fn add_stack(&mut self, store: &Store, stack: &Stack) {
        let reserved = stack.reserved.hosts.len() + stack.reserved.ports.len();
        self.add_current(stored(stack.spec.encoded_len(), 1 + reserved));
        // Nodes receive the maintenance pages with each service that has routes.
        let pages: usize = stack.maintenance.iter().map(|entry| entry.encoded_len()).sum();
        let routed = store.stack_services(stack.id).filter(|service| !service.routes().is_empty());
        self.add_current(stored(pages * routed.count().max(1), 0));

        for revision in store.stack_revisions(stack.id) {
            let source = revision.source.as_ref().map_or(0, |source| source.encoded_len());
            self.add_history(stored(revision.snapshot.encoded_len() + source, 0));
        }
        for network in store.stack_networks(stack.id) {
            self.add_current(stored(network.spec.encoded_len(), 1));
        }
        for service in store.stack_services(stack.id) {
            self.add_service(store, service);
        }
    }

    fn add_service(&mut self, store: &Store, service: &Service) {
        let spec = &service.spec;
        let is_current = !service.removing;
        let login = service.registry_auth.and_then(|id| store.payload(id));
        let login = login.map_or(0, |login| login.data.len());
        // The ports and routes of a removed service have become reservations.
        let claims = if is_current { spec.ports.len() + spec.routes.len() } else { 0 };
        let bytes = spec.encoded_len() + service.short_name.len() + login;
        self.add(is_current, stored(bytes, 1 + claims));

        // Nodes receive password and CA files with each service, and proxies load them per route.
        for route in service.routes() {
            let used = route.basic_auth.iter().chain(ca_references(route));
            let files = used.filter_map(|used| store.payload(used.payload_id.parse().ok()?));
            self.add_current(stored(files.map(|file| file.data.len()).sum(), 0));
        }
        for revision in store.revisions(service.id) {
            self.add_history(stored(revision.spec.encoded_len(), 0));
        }

        // Each task is stored with a copy of the spec, and may get its own volume records.
        let tasks = match service.mode() {
            ServiceMode::Replicated(count) => count,
            ServiceMode::ReplicatedJob { completions, .. } => completions,
            ServiceMode::Global | ServiceMode::GlobalJob => store.nodes().count() as u64,
        };
        let volumes =
            mounts::of_service(service).filter(|mount| mount.r#type() != MountType::Tmpfs);
        let per_task = [spec.encoded_len() as u64, volumes.count() as u64, 1];
        self.add(is_current, per_task.map(|amount| amount.saturating_mul(tasks)));
    }
}

/// Returns the amounts for `bytes` and `objects`, without tasks.
fn stored(bytes: usize, objects: usize) -> [u64; 3] {
    [bytes as u64, objects as u64, 0]
}

impl Policy<'_> {
    /// Checks that `changes` keep the user within the quota, or do not make things worse.
    pub(super) fn check_quota(&self, changes: &Changes) -> Result<(), Denied> {
        // Deleting needs no quota.
        if self.pending.is_empty() {
            return Ok(());
        }

        let store = history::applied(self.store, changes)?;
        self.check_mirror_quota(&store)?;

        let after = Policy::new(&store, self.access).usage();
        let mut before = None;
        for (index, (kind, default)) in LIMITS.into_iter().enumerate() {
            let total = after.total[index];
            let limit = self.limit(kind, default);
            if total <= limit {
                continue;
            }

            let before = before.get_or_insert_with(|| self.usage());
            // A deploy that shrinks a stack still adds a revision. The allowance for that must be
            // finite, because revisions accumulate.
            let is_shrinking = after.current[index] <= before.current[index]
                && total <= limit.saturating_add(limit.max(default));
            if total > before.total[index] && !is_shrinking {
                return Err(exceeded(kind, total, limit));
            }
        }
        Ok(())
    }

    /// Checks that a call that writes to the cluster registry is within the quota. The registry
    /// stores its manifests and tags in the cluster state, but not on behalf of the user.
    pub(super) fn check_registry_quota(
        &self,
        method: &str,
        message: &[u8],
    ) -> Result<(), RequestError> {
        let is_in_cluster = |name: &str| image_name::split_registry(name).0 == CLUSTER;
        let writes = match method {
            "PushImage" => is_in_cluster(&target(message)?),
            "Build" => match v1::BuildRequest::decode(message)?.request {
                Some(build_request::Request::Spec(spec)) => spec
                    .cache_to
                    .iter()
                    .flat_map(|entry| entry.split([',', '=']))
                    .any(is_in_cluster),
                _ => false,
            },
            _ => false,
        };

        if !writes {
            return Ok(());
        }
        let [(kind, default), ..] = LIMITS;
        let [total, ..] = self.usage().total;
        let limit = self.limit(kind, default);
        if total > limit { Err(exceeded(kind, total, limit).into()) } else { Ok(()) }
    }

    /// Returns the highest limit that the user's grants set, or else `default`.
    fn limit(&self, kind: GrantKind, default: u64) -> u64 {
        let grants = self.grants().filter(|grant| grant.kind == kind);
        grants.filter_map(|grant| grant.quota()).max().unwrap_or(default)
    }

    fn usage(&self) -> Usage {
        let store = self.store;
        let mut usage = Usage::default();
        for stack in store.stacks().filter(|stack| self.manages(&stack.spec.name)) {
            usage.add_stack(store, stack);
        }
        for source in store.git_sources().filter(|source| self.manages(&source.status.stack)) {
            let bytes = source.spec.encoded_len() + source.secrets.encoded_len();
            usage.add_current(stored(bytes + GIT_STATUS_BYTES, 1));
        }

        for payload in store.payloads() {
            let bytes = payload.spec.encoded_len() + payload.data.len();
            match payload.kind() {
                PayloadKind::Manifest | PayloadKind::Tag if self.may_push(payload) => {
                    usage.add_current(stored(bytes, 0));
                }
                PayloadKind::Secret | PayloadKind::Config | PayloadKind::Files
                    if self.owns_payload(payload) =>
                {
                    usage.add(is_current(store, payload), stored(bytes, 1));
                }
                _ => {}
            }
        }

        let grants: Vec<Grant> = self.grants().collect();
        for volume in store.volumes() {
            if self.counts_volume(volume, &grants) {
                usage.add_current(stored(volume.name.len(), 1));
            }
        }
        usage
    }

    /// Returns whether a volume counts toward the quotas of a user with `grants`.
    fn counts_volume(&self, volume: &Volume, grants: &[Grant]) -> bool {
        self.namespace(&volume.name, &['_']).is_some()
            || volume.users.iter().any(|user| self.namespace(&user.service, &['_']).is_some())
            || grants.iter().any(|grant| grant.covers(GrantKind::Volume, &volume.name))
    }

    /// Returns whether a manifest or tag is in a repository whose name the user may assign.
    fn may_push(&self, payload: &Payload) -> bool {
        let path = payload.spec.name.split(['@', ':']).next().unwrap_or_default();
        self.namespace(&format!("{path}/"), &STACK_SEPARATORS).is_some()
            || self.require_grant(GrantKind::Image, &format!("{CLUSTER}/{path}"), "").is_ok()
    }
}

/// Returns whether a payload version is kept for more than a rollback.
fn is_current(store: &Store, payload: &Payload) -> bool {
    match payload.kind() {
        PayloadKind::Files => {
            store.users(Key::Payload(payload.id)).any(|user| matches!(user, Key::Service(_)))
        }
        kind => store
            .newest_payload(kind, &payload.spec.name)
            .is_some_and(|newest| newest.id == payload.id),
    }
}

/// Returns the denial, which suggests a grant of at least twice the limit.
fn exceeded(kind: GrantKind, total: u64, limit: u64) -> Denied {
    let enough = total.max(limit.saturating_mul(2));
    let (amount, limit, pattern) = match kind {
        GrantKind::QuotaSize => (
            format!("{} of data", ByteSize(total)),
            ByteSize(limit).to_string(),
            format!("{}MiB", enough.div_ceil(1 << 20)),
        ),
        GrantKind::QuotaTasks => (format!("{total} tasks"), limit.to_string(), enough.to_string()),
        _ => (format!("{total} objects"), limit.to_string(), enough.to_string()),
    };

    let subject = format!(
        "your stacks would have {amount} in the cluster state, but the token's quota is {limit}; \
         remove what you no longer use. A higher quota"
    );
    Denied::Grant { subject, grant: Grant { kind, pattern } }
}
