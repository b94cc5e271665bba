//! Finds the side effects of a change set that can lose data, expose a site or cause an outage, and
//! decides which of them need consent.
//!
//! The detectors compare the store before and after the changes, so a rule holds for every command.
//! They examine only the objects that are written. [`decision`] then judges each finding by its kind
//! and by the [`Origin`] of the change. Where a safe outcome exists, the code that builds the changes
//! has already chosen it, and the detector finds nothing.
//!
//! Reconciliation, including failover, is never reviewed. A Git approval is compared with the
//! descriptions, so they must not contain times or counts.

mod anonymous;
mod auth;
mod coverage;
mod data;
#[cfg(test)]
mod history_fixture;
mod images;
mod migration;
mod project;
mod protection;
mod removal;
mod rollback;
mod routes;
mod rpc;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::ServiceId;
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{Access, Consequence, ConsequenceKind as Kind, VolumeOperation};

pub use images::{ImageVolumes, images_to_inspect};
pub(crate) use routes::rules_lost_by_restore;
pub use rpc::Call;
pub use shoal_proto::api::consequence::ConsentRequired;
pub use table::{Decision, decision};

use crate::access::Policy;
use crate::rules::origin::Origin;
use crate::stack::history::applied;
use crate::store::{Change, Changes, Conflict, Key, Service, Stack, Store, Volume};

/// The circumstances of a change.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// How the change came about.
    pub origin: Origin,
    /// The origin that warnings name, if the change is judged by the rules of another.
    pub named_as: Option<Origin>,
    /// The kinds of consequences that the user accepts.
    pub consent: Consent,
    /// The volumes that the services' images declare. Without them, images are not reviewed.
    pub images: Option<&'a ImageVolumes>,
    /// The permissions of a deployer, who is not told about the services of other users' stacks.
    pub access: Option<&'a Access>,
    /// The host paths whose data the deployed project directory lacks, as its client has found.
    pub abandoned_paths: &'a [String],
    /// The mount sources whose data returns to the same backup as the services.
    pub restored_sources: &'a [String],
}

impl Request<'_> {
    /// Returns a request that accepts nothing.
    #[must_use]
    pub fn new(origin: Origin) -> Self {
        Self {
            origin,
            named_as: None,
            consent: Consent::default(),
            images: None,
            abandoned_paths: &[],
            restored_sources: &[],
            access: None,
        }
    }
}

/// The result of [`review`].
#[derive(Debug, Clone, Default, PartialEq)]
#[must_use]
pub struct Verdict {
    /// The consequences that need no consent or have it, as sentences.
    pub warnings: Vec<String>,
    /// The consequences that prevent the change.
    pub unaccepted: Vec<Consequence>,
}

impl Verdict {
    /// Judges a consequence for the named object. `description` starts with a verb.
    pub(crate) fn add(
        &mut self,
        request: Request<'_>,
        kind: Kind,
        object: String,
        description: String,
    ) {
        match decision(kind, request.origin) {
            Decision::Ignore => {}
            Decision::Ask if !request.consent.covers(kind) => {
                self.unaccepted.push(Consequence { kind: kind.into(), object, description });
            }
            Decision::Ask | Decision::Warn => self.warn(request, &description),
        }
    }

    fn warn(&mut self, request: Request<'_>, description: &str) {
        let origin = request.named_as.unwrap_or(request.origin);
        self.warnings.push(format!("this {} {description}", origin.noun()));
    }

    /// Returns the warnings of a change that may be committed.
    ///
    /// # Errors
    /// Fails if a consequence lacks consent.
    pub fn accept(self) -> Result<Vec<String>, ConsentRequired> {
        if self.unaccepted.is_empty() {
            Ok(self.warnings)
        } else {
            Err(ConsentRequired(self.unaccepted))
        }
    }
}

/// Finds and judges the consequences of `changes`. The caller must have checked the user's
/// permissions, because the descriptions name objects of other stacks.
///
/// # Errors
/// Fails if `changes` cannot be applied to `store`.
pub fn review(store: &Store, changes: &Changes, request: Request<'_>) -> Result<Verdict, Conflict> {
    let keys = changes.as_slice().iter().filter_map(Change::changed);
    let written: BTreeSet<Key> = keys.filter(is_reviewed).collect();
    if written.is_empty() {
        return Ok(Verdict::default());
    }

    let after = applied(store, changes)?;
    let mut review = Review {
        before: store,
        after: &after,
        request,
        written: &written,
        found: BTreeSet::new(),
        suspected: BTreeSet::new(),
    };
    anonymous::detect(&mut review);
    auth::detect(&mut review);
    coverage::detect(&mut review);
    data::detect(&mut review);
    images::detect(&mut review);
    migration::detect(&mut review);
    project::detect(&mut review);
    protection::detect(&mut review);
    removal::detect(&mut review);
    rollback::detect(&mut review);
    routes::detect(&mut review);
    Ok(review.judge())
}

/// Returns whether a detector examines the objects of this kind.
fn is_reviewed(key: &Key) -> bool {
    matches!(
        key,
        Key::GitSource(_) | Key::Restore(_) | Key::Service(_) | Key::Stack(_) | Key::Volume(_)
    )
}

/// Returns the service, unless it or its stack is being removed.
#[must_use]
pub fn remaining(store: &Store, id: ServiceId) -> Option<&Service> {
    let service = store.service(id)?;
    let stack = service.stack.and_then(|id| store.stack(id));
    let is_removed = service.removing || stack.is_some_and(|stack| stack.removing);
    (!is_removed).then_some(&**service)
}

/// A change set under review, and the findings so far.
struct Review<'a> {
    before: &'a Store,
    after: &'a Store,
    request: Request<'a>,
    /// The objects that the change set writes or deletes.
    written: &'a BTreeSet<Key>,
    /// The kind, the object and the description of each consequence.
    found: BTreeSet<(Kind, String, String)>,
    /// The descriptions of effects that are too uncertain or too far off for a question. They become warnings.
    suspected: BTreeSet<String>,
}

impl<'a> Review<'a> {
    /// Returns whether findings of `kind` have an effect, so that a detector can skip its work.
    fn wants(&self, kind: Kind) -> bool {
        decision(kind, self.request.origin) != Decision::Ignore
    }

    /// Returns whether a description may name `service`, its stack and its routes.
    fn may_name(&self, service: &Service) -> bool {
        let Some(access) = self.request.access else { return true };
        let stack = service.stack.and_then(|id| self.after.stack(id));
        stack.is_some_and(|stack| Policy::new(self.after, access).manages(&stack.spec.name))
    }

    /// Records a consequence for the named object. `description` starts with a verb.
    fn add(&mut self, kind: Kind, object: &str, description: &str) {
        let [object, description] =
            [object, description].map(|text| text.replace(char::is_control, " "));
        self.found.insert((kind, object, description));
    }

    /// Returns the old and new state of each written stack that existed before.
    fn stacks(&self) -> Vec<(&'a Stack, &'a Stack)> {
        let Self { before, after, written, .. } = *self;
        let pairs = written.iter().filter_map(|key| match key {
            Key::Stack(id) => Some((&**before.stack(*id)?, &**after.stack(*id)?)),
            _ => None,
        });
        pairs.collect()
    }

    /// Returns the old and new state of each affected service that existed before. The new state is
    /// `None` if the service or its stack is removed.
    fn services(&self) -> Vec<(&'a Service, Option<&'a Service>)> {
        let Self { before, after, .. } = *self;
        let mut ids: BTreeSet<ServiceId> = self.written_services().collect();
        for (stack, _) in self.stacks().into_iter().filter(|(_, new)| new.removing) {
            ids.extend(before.stack_services(stack.id).map(|service| service.id));
        }
        let pairs =
            ids.into_iter().filter_map(|id| Some((remaining(before, id)?, remaining(after, id))));
        pairs.collect()
    }

    /// Returns the services that the change set creates.
    fn created_services(&self) -> Vec<&'a Service> {
        let Self { before, after, .. } = *self;
        let ids = self.written_services().filter(|id| before.service(*id).is_none());
        ids.filter_map(|id| after.service(id)).map(Arc::as_ref).collect()
    }

    /// Returns the operation that the change set starts on `volume`, which is its new record.
    fn started_operation<'v>(&self, volume: &'v Volume) -> Option<&'v VolumeOperation> {
        let earlier = self.before.volume(volume.id).and_then(|old| old.operation.as_ref());
        volume.running_operation().filter(|new| earlier.is_none_or(|old| old.id != new.id))
    }

    fn written_services(&self) -> impl Iterator<Item = ServiceId> {
        self.written.iter().filter_map(|key| match key {
            Key::Service(id) => Some(*id),
            _ => None,
        })
    }

    fn judge(self) -> Verdict {
        let mut verdict = Verdict::default();
        for (kind, object, description) in self.found {
            verdict.add(self.request, kind, object, description);
        }
        for description in &self.suspected {
            verdict.warn(self.request, description);
        }
        verdict
    }
}
