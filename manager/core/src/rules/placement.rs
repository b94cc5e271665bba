//! Placement rules that depend only on the node: constraints, platforms and the backoff of a
//! flapping node. Shared by the orchestrators and the scheduler.

mod constraint;
pub mod image_platforms;

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::system_time;
use shoal_proto::backoff::doubled;
use shoal_proto::v1::{FormerNode, NodeState, PlacementStrategy, Platform, PullPolicy, TaskSpec};

pub use constraint::{Constraint, ConstraintError, Subject, SubjectError, contradiction};

use crate::store::{Node, Service, Store, Task};

/// How long a node gets no new tasks after going down twice. Doubles each further time.
const INITIAL_FLAP_BACKOFF: Duration = Duration::from_secs(10);
const MAX_FLAP_BACKOFF: Duration = Duration::from_secs(300);
/// Number of spread preferences that take effect. The API accepts no more, but release 0.2 did.
pub(crate) const MAX_SPREAD_LEVELS: usize = 16;

/// Returns the topology levels of a task's spread preferences, outermost first.
pub(crate) fn spread_levels(spec: &TaskSpec) -> Vec<Subject> {
    let preferences = spec.placement().spread.iter().take(MAX_SPREAD_LEVELS);
    preferences.filter_map(|text| text.parse().ok()).collect()
}

/// Returns whether tasks with this spec may change nodes just to even out their service. The caller
/// must also check a task for anonymous volumes, which its image may declare.
pub(crate) fn is_movable(spec: &TaskSpec) -> bool {
    let placement = spec.placement();
    let mounts = &spec.container().mounts;
    placement.strategy() == PlacementStrategy::Spread
        && placement.affinities.iter().all(|affinity| affinity.preferred)
        && mounts.iter().all(|mount| !mount.is_node_local() && mount.node_id.is_empty())
        // Other nodes may lack the image.
        && spec.pull() != PullPolicy::Never
        // Co-located tasks cannot move independently.
        && spec.colocated_services().is_empty()
}

/// A task's parsed placement rules.
#[derive(Debug, Clone, Default)]
pub struct PlacementRules {
    constraints: Vec<(Constraint, String)>,
    /// The constraints that an admin has imposed. See [`Constraint::matches_strictly`].
    imposed: Vec<(Constraint, String)>,
    platforms: Vec<Platform>,
    image_platforms: Vec<Platform>,
}

/// A placement rule that a node violates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// The node fails the given constraint.
    Constraint(String),
    /// The node has none of the platforms that the service requests.
    Platform,
    /// The node runs none of the image's platforms, which are listed.
    Image(String),
}

impl PlacementRules {
    /// Returns the rules for `spec`, which is the current or an earlier task spec of `service`.
    pub(crate) fn new(service: &Service, spec: &TaskSpec) -> Self {
        let image_platforms = image_platforms::limits(service, spec);
        Self { image_platforms, ..Self::ignoring_image(service, spec) }
    }

    /// Works like [`Self::new`], but leaves out the platforms of the image.
    pub(crate) fn ignoring_image(service: &Service, spec: &TaskSpec) -> Self {
        let imposed = Self::from_imposed(&service.imposed_constraints).imposed;
        Self { imposed, ..Self::from_spec(spec) }
    }

    /// Parses the constraints that an admin has imposed on a deployer or a Git source. Unlike others,
    /// they are not met by a node that only stands in for a suitable node.
    #[must_use]
    pub fn from_imposed(texts: &[String]) -> Self {
        Self { imposed: Self::from_constraints(texts).constraints, ..Self::default() }
    }

    /// Returns the rules for the service's current spec.
    pub(crate) fn for_service(service: &Service) -> Self {
        Self::new(service, service.spec.task())
    }

    /// Returns the rules for the task's spec, and for the cutover of its stack.
    pub(crate) fn for_task(store: &Store, task: &Task) -> Self {
        let Some(service) = store.service(task.service) else { return Self::from_spec(&task.spec) };
        let mut rules = Self::new(service, &task.spec);
        if let Some(cutover) = crate::rules::cutover::of(store, service)
            && task.pinned_node.is_none()
        {
            let on_node = Self::from_constraints(&[format!("node.id=={}", cutover.node_id)]);
            rules.constraints.extend(on_node.constraints);
        }
        rules
    }

    /// Parses the rules that a task spec states, which do not include the platforms of its image.
    /// An invalid constraint matches no node.
    #[must_use]
    pub fn from_spec(spec: &TaskSpec) -> Self {
        let Some(placement) = &spec.placement else { return Self::default() };
        Self {
            platforms: placement.platforms.clone(),
            ..Self::from_constraints(&placement.constraints)
        }
    }

    /// Parses a list of constraints. An invalid constraint matches no node.
    #[must_use]
    pub fn from_constraints(texts: &[String]) -> Self {
        let nothing = "node.id==nothing".parse::<Constraint>();
        let constraints = texts.iter().filter_map(|text| {
            let rule = text.parse::<Constraint>().or_else(|_| nothing.clone()).ok()?;
            Some((rule, text.clone()))
        });
        Self { constraints: constraints.collect(), ..Self::default() }
    }

    /// Returns whether there are no rules, so that every node matches.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.constraints.is_empty()
            && self.imposed.is_empty()
            && self.platforms.is_empty()
            && self.image_platforms.is_empty()
    }

    /// Returns the first imposed constraint that `node` violates.
    #[must_use]
    pub fn imposed_violation(&self, node: &Node) -> Option<&str> {
        let violated = self.imposed.iter().find(|(rule, _)| !rule.matches_strictly(node));
        violated.map(|(_, text)| text.as_str())
    }

    /// Returns the first rule that `node` violates. A node also meets the constraints that were
    /// met by a lost node for which it stands in.
    #[must_use]
    pub fn violation(&self, node: &Node) -> Option<Violation> {
        if let Some(text) = self.imposed_violation(node) {
            return Some(Violation::Constraint(format!("{text} (imposed by an admin)")));
        }

        let suits = |former: &FormerNode| {
            self.constraints.iter().all(|(rule, _)| rule.matches_former(former, node))
        };
        let mut constraints = self.constraints.iter();
        if let Some((_, text)) = constraints.find(|(rule, _)| !rule.matches(node))
            && !node.spec.stands_in_for.iter().any(suits)
        {
            return Some(Violation::Constraint(text.clone()));
        }

        let runs =
            |platform: &Platform| node.description.platform.iter().any(|own| own.can_run(platform));
        let fits = |platforms: &[Platform]| platforms.is_empty() || platforms.iter().any(runs);
        if !fits(&self.platforms) {
            return Some(Violation::Platform);
        }
        (!fits(&self.image_platforms))
            .then(|| Violation::Image(image_platforms::list(&self.image_platforms)))
    }
}

/// Returns the time until which a flapping node gets no new tasks, or `None` if it is not in
/// backoff.
pub(crate) fn flapping_until(node: &Node, now: SystemTime) -> Option<SystemTime> {
    if node.status.state() != NodeState::Ready || node.status.recent_down_count < 2 {
        return None;
    }
    let returned_at = system_time(node.status.changed_at.as_ref()?);
    let doublings = node.status.recent_down_count - 2;
    let until = returned_at + doubled(INITIAL_FLAP_BACKOFF, doublings, MAX_FLAP_BACKOFF);
    // Ignore future timestamps from a wrong clock, which would extend the backoff.
    (returned_at <= now && until > now).then_some(until)
}
