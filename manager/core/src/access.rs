//! The limits of users who are not admins.
//!
//! The method table decides which RPCs a role may call. A [`Policy`] adds three checks, each of
//! which covers the whole API:
//!
//! - [`Policy::authorize_request`]: a deployer's request must target the deployer's own objects.
//! - [`Policy::authorize_changes`]: so must the resulting change set, whose specs may use only
//!   allowlisted fields.
//! - [`Policy::redact`]: responses lose their sensitive fields.
//!
//! A viewer who is limited to stacks has a [`StackScope`] as well.
//!
//! Methods, object kinds and spec fields that this module does not know are denied. A Git source
//! must also pass the first two checks as the deployer who created it.

mod allowlist;
mod backup_secret;
mod changes;
mod claims;
mod grant;
mod image;
mod image_reader;
mod missing;
pub mod oidc;
mod one_off;
mod operations;
pub mod placement;
mod quota;
mod redact;
mod request;
mod scope;
pub mod session;
pub mod source_access;
mod spec;
pub mod target;
pub mod token;
mod ulimit;
mod unused;
pub mod user;
mod volume;

use std::collections::BTreeMap;

use shoal_proto::StackId;
use shoal_proto::api::git_source;
use shoal_proto::api::grant::{CONSTRAINT_PREFIX, missing_grant_message, missing_grants_message};
use shoal_proto::v1::{Access, UserRole};

pub use grant::{Grant, GrantError, GrantKind};
pub(crate) use image_reader::{limit_loader_images, service_image_limits, task_image_limits};
pub(crate) use missing::missing_grants;
pub use redact::Redaction;
pub use redact::masks::Masks;
pub use request::{RequestError, Visibility};
pub use scope::StackScope;
pub use unused::unused_grants;

use crate::store::{Conflict, Key, Object, Payload, Store};

/// The label that assigns a secret or config to a stack that does not declare it.
const OWNER_LABEL: &str = "shoal.owner";

fn violation(subject: &str, constraint: &str, remedy: &str) -> String {
    format!("{subject} would violate the imposed constraint {constraint}; {remedy}")
}

fn describe_needs(needs: &[Need], user: &str) -> String {
    let pairs = needs.iter().map(|need| (need.subject.as_str(), need.grant.to_string()));
    missing_grants_message(&Vec::from_iter(pairs), user)
}

/// A grant that a user lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Need {
    /// The setting or the action that needs the grant.
    pub subject: String,
    /// The grant.
    pub grant: Grant,
}

/// A missing permission.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum Denied {
    #[error("permission denied: {subject} needs the admin role")]
    Admin { subject: String },
    #[error(
        "permission denied: this needs the deployer role for stack {stack}; your stacks: {own}"
    )]
    Stack { stack: String, own: String },
    #[error("{}", missing_grant_message(.subject, &.grant.to_string(), ""))]
    Grant { subject: String, grant: Grant },
    /// Two or more missing grants.
    #[error("{}", describe_needs(.0, ""))]
    Grants(Vec<Need>),
    #[error(
        "permission denied: {kind} {name} needs the admin role, or a name that starts with the \
         name of your stack and \"_\""
    )]
    Name { kind: String, name: String },
    #[error(
        "permission denied: {subject} belongs to {owner}, and no grant overrides that; {remedy}"
    )]
    Owned { subject: String, owner: String, remedy: String },
    #[error("permission denied: {}", violation(.subject, .constraint, .remedy))]
    Placement { subject: String, constraint: String, remedy: String },
    #[error(
        "permission denied: {subject} is not open to a viewer of certain stacks; \
         your stacks: {own}"
    )]
    OutOfScope { subject: String, own: String },
    #[error("the field {field} has a value that this version of Shoal does not define")]
    UnknownValue { field: String },
    /// The change set cannot be applied, so its result cannot be checked.
    #[error(transparent)]
    Conflict(#[from] Conflict),
}

impl Denied {
    /// Returns the denial for `needs`, unless there are none.
    fn of_needs(needs: Vec<Need>) -> Option<Self> {
        match <[Need; 1]>::try_from(needs) {
            Ok([Need { subject, grant }]) => Some(Self::Grant { subject, grant }),
            Err(needs) => (!needs.is_empty()).then_some(Self::Grants(needs)),
        }
    }

    /// Returns the grants that would lift the denial. There are none if no grant would.
    fn needs(&self) -> Vec<Need> {
        match self {
            Self::Grant { subject, grant } => {
                vec![Need { subject: subject.clone(), grant: grant.clone() }]
            }
            Self::Grants(needs) => needs.clone(),
            _ => Vec::new(),
        }
    }

    /// Describes the refusal for an admin, who can violate a constraint but lacks no permission.
    #[must_use]
    pub fn describe_for_admin(&self) -> String {
        match self {
            Self::Placement { subject, constraint, remedy } => {
                violation(subject, constraint, remedy)
            }
            other => other.to_string(),
        }
    }

    /// Returns the message for the caller named `user`, whose token a suggested command refers to.
    #[must_use]
    pub fn message_for(&self, user: &str) -> String {
        match self {
            Self::Grant { subject, grant } => {
                missing_grant_message(subject, &grant.to_string(), user)
            }
            Self::Grants(needs) => describe_needs(needs, user),
            _ => self.to_string(),
        }
    }

    /// Names the object whose spec was denied.
    fn within(mut self, kind: &str, name: &str) -> Self {
        let prefix = |subject: &mut String| *subject = format!("{kind} {name}: {subject}");
        match &mut self {
            Self::Admin { subject } | Self::Grant { subject, .. } | Self::Owned { subject, .. } => {
                prefix(subject);
            }
            Self::Grants(needs) => needs.iter_mut().for_each(|need| prefix(&mut need.subject)),
            _ => {}
        }
        self
    }
}

/// Evaluates the permissions of a viewer or deployer against the cluster state.
pub struct Policy<'a> {
    store: &'a Store,
    access: &'a Access,
    /// The user's name, for denials that a node reports later.
    user: &'a str,
    /// If the user is a Git source whose URL a deployer set, that deployer's permissions, with the
    /// grants that an admin has given the source.
    creator_access: Option<Access>,
    /// The objects that the change set under review writes.
    pending: BTreeMap<Key, Object>,
}

impl<'a> Policy<'a> {
    /// Creates the policy of a user who is not an admin.
    #[must_use]
    pub fn new(store: &'a Store, access: &'a Access) -> Self {
        Self { store, access, user: "", creator_access: None, pending: BTreeMap::new() }
    }

    /// Names the user, such as `token:ci`, so that a node can print the command that adds a grant.
    /// If the name is a Git source's, the limits of the source's creator apply as well.
    #[must_use]
    pub fn for_user(self, user: &'a str) -> Self {
        let stack = user.strip_prefix(git_source::USER_PREFIX);
        let source = stack.and_then(|stack| self.store.git_source(stack));

        let mut creator_access = source.and_then(|source| source.owner.clone());
        if let Some(access) = &mut creator_access {
            // The source has its own copy of the creator's constraints, which an admin can change.
            access.grants.retain(|grant| !grant.starts_with(CONSTRAINT_PREFIX));
            access.grants.extend_from_slice(&self.access.grants);
        }
        Self { user, creator_access, ..self }
    }

    /// Returns the policy of the deployer who created the user, if the user is such a Git source.
    ///
    /// A source's own policy is not a subset of its creator's: it names its stack exactly, where the
    /// creator may have only a pattern, and it has a quota of its own.
    fn creator(&self) -> Option<Policy<'_>> {
        let access = self.creator_access.as_ref()?;
        let pending = self.pending.clone();
        Some(Policy { user: self.user, pending, ..Policy::new(self.store, access) })
    }

    /// Returns an object as it will be after the pending changes.
    fn object(&self, key: Key) -> Option<Object> {
        self.pending.get(&key).cloned().or_else(|| self.store.object(key))
    }

    fn stack_name(&self, id: Option<StackId>) -> Option<String> {
        match self.object(Key::Stack(id?))? {
            Object::Stack(stack) => Some(stack.spec.name.clone()),
            _ => None,
        }
    }

    /// Returns whether the user manages the named stack, which need not exist.
    pub(crate) fn manages(&self, stack: &str) -> bool {
        self.access.role() == UserRole::Deployer
            && self.access.stacks.iter().any(|pattern| grant::matches(pattern, stack))
    }

    fn manages_id(&self, id: Option<StackId>) -> bool {
        self.stack_name(id).is_some_and(|name| self.manages(&name))
    }

    fn require_stack(&self, stack: &str) -> Result<(), Denied> {
        if self.manages(stack) {
            return Ok(());
        }
        Err(Denied::Stack { stack: stack.to_owned(), own: self.access.stacks.join(", ") })
    }

    /// Checks that the user manages the stack of an object.
    fn require_owner(&self, stack: Option<StackId>, kind: &str, name: &str) -> Result<(), Denied> {
        let subject = format!("{kind} {name}, which is not part of a stack,");
        self.require_stack(&self.stack_name(stack).ok_or(Denied::Admin { subject })?)
    }

    fn owns_payload(&self, payload: &Payload) -> bool {
        match payload.stack {
            Some(_) => self.manages_id(payload.stack),
            None => payload.spec.labels.get(OWNER_LABEL).is_some_and(|stack| self.manages(stack)),
        }
    }

    /// Returns the user's stack for which `name` is reserved, because it starts with the stack's
    /// name and one of `separators`. Another user's stack with a longer match takes precedence.
    fn namespace<'n>(&self, name: &'n str, separators: &[char]) -> Option<&'n str> {
        let mut found = None;
        for prefix in name.rmatch_indices(separators).map(|(end, _)| &name[..end]) {
            if self.manages(prefix) {
                found = Some(prefix);
            }
            if self.store.stack_by_name(prefix).is_some() {
                break;
            }
        }
        found
    }

    /// Returns the user's grants.
    fn grants(&self) -> impl Iterator<Item = Grant> {
        self.access.grants.iter().filter_map(|text| text.parse().ok())
    }

    /// Checks that the user has a grant for `value`, which `subject` needs.
    fn require_grant(&self, kind: GrantKind, value: &str, subject: &str) -> Result<(), Denied> {
        if self.grants().any(|grant| grant.covers(kind, value)) {
            return Ok(());
        }
        let grant = Grant { kind, pattern: value.to_owned() };
        Err(Denied::Grant { subject: subject.to_owned(), grant })
    }

    /// Checks that the user's grants allow everything that `grants` allow.
    pub(crate) fn require_all(&self, grants: &[String], subject: &str) -> Result<(), Denied> {
        let parsed = grants.iter().filter_map(|text| text.parse::<Grant>().ok());
        let lacking = parsed
            .filter(|grant| grant.kind != GrantKind::Constraint)
            .filter(|grant| !self.grants().any(|own| own.includes(grant)));
        let needs = lacking.map(|grant| Need { subject: subject.to_owned(), grant });
        match Denied::of_needs(needs.collect()) {
            None => Ok(()),
            // No deployer can get this grant, so asking for the others would not help.
            Some(_) if grants.iter().any(|text| Grant::is_for_docker_socket(text)) => {
                Err(Denied::Admin { subject: subject.to_owned() })
            }
            Some(denied) => Err(denied),
        }
    }

    /// Checks that the user is a Git source with the grant for a Docker socket that gives `role`.
    fn require_docker_socket(&self, role: UserRole, subject: &str) -> Result<(), Denied> {
        let value = if role == UserRole::Viewer { grant::VIEWER_SOCKET } else { "" };
        match self.require_grant(GrantKind::DockerSocket, value, subject) {
            Err(_) if !self.user.starts_with(git_source::USER_PREFIX) => {
                Err(Denied::Admin { subject: subject.to_owned() })
            }
            checked => checked,
        }
    }

    fn require_host(&self, subject: &str) -> Result<(), Denied> {
        self.require_grant(GrantKind::Host, "", subject)
    }

    /// Checks that the user has a grant for an object outside the user's stacks.
    fn require_shared(&self, kind: GrantKind, name: &str) -> Result<(), Denied> {
        self.require_grant(kind, name, &format!("{kind} {name}, which is outside your stacks,"))
    }
}

#[cfg(test)]
mod tests;
