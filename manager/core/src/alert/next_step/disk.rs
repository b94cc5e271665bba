//! Names what fills a node's disk, and the commands that free it.
//!
//! A node cannot direct a command at another node's data: services come from the store's tasks on
//! that node, and every other command is limited to the node.

use std::collections::BTreeSet;

use shoal_proto::v1::{
    AlertCondition, DiskHolder, DiskReport, DiskUser, DiskUserKind, NodeAvailability, Remedy,
    RemedyKind,
};
use shoal_proto::{Advice, ByteSize, advice};

use crate::rules::placement::PlacementRules;
use crate::store::{Node, Service, Store, Task};

/// Number of users that a summary names.
const MAX_NAMED: usize = 3;
/// Fewest bytes for which a prune is recommended.
const MIN_RECLAIMABLE_BYTES: u64 = 8 << 20;
/// A volume with less than this fraction of the used space is left alone until the disk is full.
const VOLUME_SHARE_DIVISOR: u64 = 5;

/// A node's report, with the store that knows its tasks.
pub(in crate::alert) struct DiskUsers<'a> {
    store: &'a Store,
    node: &'a Node,
    report: Option<&'a DiskReport>,
    users: &'a [DiskUser],
    lacks_inodes: bool,
}

impl<'a> DiskUsers<'a> {
    pub(in crate::alert) fn new(
        store: &'a Store,
        node: &'a Node,
        report: Option<&'a DiskReport>,
    ) -> Self {
        let users = report.map(|report| report.users.as_slice()).unwrap_or_default();
        let lacks_inodes = report.is_some_and(|report| report.lacks_inodes);
        Self { store, node, report, users, lacks_inodes }
    }

    /// Lists the largest users with their sizes, or returns `None` if none is known.
    pub(in crate::alert) fn largest(&self) -> Option<String> {
        let describe = |user: &DiskUser| match self.lacks_inodes {
            true => format!("{} ({} files)", self.describe(user), user.files),
            false => format!("{} ({})", self.describe(user), ByteSize(user.bytes)),
        };
        let named: Vec<String> = self.users.iter().take(MAX_NAMED).map(describe).collect();
        (!named.is_empty()).then(|| named.join(", "))
    }

    /// Returns the steps that free the disk, starting with those that lose no data.
    pub(in crate::alert) fn next_step(&self, condition: AlertCondition) -> Advice {
        let mut steps = Vec::new();
        let is_cache =
            |user: &DiskUser| user.kind() == DiskUserKind::BuildCache && is_reclaimable(user);
        if self.users.iter().any(is_cache) {
            steps.push("Run `ctl build prune --all` on that node, which loses no data.".into());
        }

        // No command may help with the largest user, or it may need a shell on the host.
        let mut users = self.users.iter();
        if users.clone().next().is_some_and(|user| user.kind() == DiskUserKind::Other) {
            steps.push("Look for large files of bind mounts or of the host with `du -x`.".into());
        }
        steps.extend(users.find_map(|user| self.step_for(user, condition)));

        if steps.is_empty() {
            let step =
                "Find what uses the disk with `ctl system df -v --all-nodes`, or enlarge it.";
            return Advice::from(step).with_action(RemedyKind::PruneImages, &self.node.spec.name);
        }
        let join = |first, next| advice!("{first} {next}", first = first, next = next);
        steps.into_iter().reduce(join).unwrap_or_default()
    }

    fn describe(&self, user: &DiskUser) -> String {
        let name = &user.name;
        let of_stack = match user.stack.as_str() {
            "" => String::new(),
            stack => format!(" of stack {stack}"),
        };
        match user.kind() {
            DiskUserKind::WritableLayer => format!("the writable layer of {name}"),
            DiskUserKind::Logs if user.holders.is_empty() => "logs of removed tasks".to_owned(),
            DiskUserKind::Logs => format!("the logs of {name}"),
            DiskUserKind::Volume => format!("volume {name}{of_stack}"),
            DiskUserKind::StaleVolume => format!("the stale volume {name}"),
            DiskUserKind::Mirror => format!("the mirrored volume {name}{of_stack}"),
            DiskUserKind::Images => "images".to_owned(),
            DiskUserKind::BuildCache => "the build cache".to_owned(),
            DiskUserKind::ClusterState => "the cluster state".to_owned(),
            DiskUserKind::Other | DiskUserKind::Unspecified => "other files".to_owned(),
        }
    }

    /// Returns how to free the space of `user`, or `None` if no command does.
    fn step_for(&self, user: &DiskUser, condition: AlertCondition) -> Option<Advice> {
        let node = self.node.shell_safe_name();
        match user.kind() {
            DiskUserKind::WritableLayer => {
                let what = "the files that it has written outside its volumes";
                self.discard(user.holders.first()?, what)
            }
            DiskUserKind::Logs => {
                let holder = user.holders.first()?;
                // An update deletes logs only on a full disk.
                match self.service(holder).filter(|_| condition != AlertCondition::DiskFull) {
                    Some(service) => Some(limit_logs(&service.spec.name)),
                    None => self.discard(holder, "its logs and the files outside its volumes"),
                }
            }
            DiskUserKind::Volume if !user.name.is_empty() => {
                let is_worth_it = condition == AlertCondition::DiskFull || self.is_major(user);
                is_worth_it.then(|| self.volume(user))
            }
            DiskUserKind::StaleVolume => Some(
                format!(
                    "`ctl volume prune --node {node} --filter stale=true` deletes the data that \
                     moves and restores have replaced."
                )
                .into(),
            ),
            DiskUserKind::Images if is_reclaimable(user) => Some(advice!(
                "`{prune}` on that node deletes its unused images, even those that no registry has.",
                prune = RemedyKind::PruneImages.with_command(&node, "ctl image prune --all")
            )),
            _ => None,
        }
    }

    fn is_major(&self, user: &DiskUser) -> bool {
        let size = |user: &DiskUser| self.report.map_or(0, |report| report.size_of(user));
        let used = self.users.iter().map(size).fold(0, u64::saturating_add);
        size(user) >= used / VOLUME_SHARE_DIVISOR
    }

    /// Returns the command that replaces or removes a container, and says that it deletes `what`.
    fn discard(&self, holder: &DiskHolder, what: &str) -> Option<Advice> {
        // A restart that frees too little would wait for space.
        let frees_space = |report: &DiskReport| report.freed_by_update(&holder.task_id).is_some();
        if self.service(holder).is_some() && !self.report.is_some_and(frees_space) {
            return None;
        }

        let command = match self.service(holder) {
            Some(job) if job.is_job() => format!("`ctl service rm {}`", job.spec.name).into(),
            // A restart only starts a stopped service, which keeps its files.
            Some(service) if service.is_stopped() => advice!(
                "`{update}`, followed by `{start}`,",
                update = format!("ctl service update --force --detach {}", service.spec.name),
                start = RemedyKind::StartService.of(&service.spec.name)
            ),
            Some(service) => {
                advice!("`{restart}`", restart = RemedyKind::RestartService.of(&service.spec.name))
            }
            None => format!("On that node, `ctl rm --force {}`", standalone_name(holder)?).into(),
        };
        Some(advice!("{command} deletes {what}.", command = command, what = what))
    }

    fn volume(&self, user: &DiskUser) -> Advice {
        let mut steps: Vec<Advice> = Vec::from_iter(self.move_volume(user));
        steps.extend(user.holders.iter().find_map(|holder| self.delete_files(holder)));

        let services = user.holders.iter().filter_map(|holder| self.service(holder));
        let services = BTreeSet::from_iter(services.map(|service| service.spec.name.as_str()));
        let containers = BTreeSet::from_iter(user.holders.iter().filter_map(standalone_name));
        let words = |names: BTreeSet<&str>| Vec::from_iter(names).join(" ");
        let mut removals = String::new();
        if !services.is_empty() {
            removals += &format!("`ctl service rm {}`, then ", words(services));
        }
        if !containers.is_empty() {
            removals += &format!("`ctl rm --force {}` on that node, then ", words(containers));
        }

        let name = &user.name;
        let command = format!("ctl volume rm --node {} {name}", self.node.shell_safe_name());
        let last = advice!(
            "To delete the volume and all its data, run {removals}`{remove}`.",
            removals = removals,
            remove = RemedyKind::RemoveVolume.with_command(name, &command)
        );
        let prepend = |rest, step| advice!("{step} {rest}", step = step, rest = rest);
        steps.into_iter().rfold(last, prepend)
    }

    /// Returns how to move a volume away, if it is a cluster volume and its services can follow it.
    fn move_volume(&self, user: &DiskUser) -> Option<Advice> {
        let volume = self.store.volume_on(&user.name, self.node.id)?;
        let services = user.holders.iter().map(|holder| self.service(holder));
        let rules: Vec<PlacementRules> = services
            .map(|service| service.map(PlacementRules::for_service))
            .collect::<Option<_>>()?;
        let is_target = |node: &Node| {
            node.id != self.node.id
                && node.is_connected()
                && node.condition().is_none()
                && node.spec.availability() == NodeAvailability::Active
                && rules.iter().all(|rules| rules.violation(node).is_none())
        };
        let can_move = !volume.per_node && self.store.nodes().any(|node| is_target(node));
        can_move.then(|| {
            advice!(
                "To keep all data, run `{relocate}`, then `{prune}`.",
                relocate = Remedy::move_volume(&volume.unique_name()),
                prune = format!(
                    "ctl volume prune --node {} --filter stale=true",
                    self.node.shell_safe_name()
                )
            )
        })
    }

    /// Returns how to delete some files of a volume through a running container.
    fn delete_files(&self, holder: &DiskHolder) -> Option<Advice> {
        if !holder.running || holder.mount_path.is_empty() {
            return None;
        }
        let path = holder.mount_path.trim_end_matches('/');
        let (container, place) = match self.task(holder) {
            Some(task) => (format!("{}.{}", task.service_name, task.slot), ""),
            None => (standalone_name(holder)?.to_owned(), " on that node"),
        };
        let command = format!("ctl exec {container} rm {path}/FILE");
        Some(format!("Delete the files that you do not need with `{command}`{place}.").into())
    }

    fn task(&self, holder: &DiskHolder) -> Option<&'a Task> {
        let task = self.store.task(holder.task_id.parse().ok()?)?;
        (task.node == Some(self.node.id)).then_some(&**task)
    }

    fn service(&self, holder: &DiskHolder) -> Option<&'a Service> {
        self.store.service(self.task(holder)?.service).map(|service| &**service)
    }
}

fn is_reclaimable(user: &DiskUser) -> bool {
    user.reclaimable_bytes >= MIN_RECLAIMABLE_BYTES
}

fn standalone_name(holder: &DiskHolder) -> Option<&str> {
    (holder.task_id.is_empty() && !holder.name.is_empty()).then_some(holder.name.as_str())
}

fn limit_logs(service: &str) -> Advice {
    let command = format!("ctl service update --log-opt max-size=10m {service}");
    format!(
        "Limit its logs with `{command}`, which also deletes the files outside its volumes. The \
         present logs remain until they expire."
    )
    .into()
}
