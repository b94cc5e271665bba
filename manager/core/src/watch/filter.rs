//! Selects the objects of one watch.

use std::collections::BTreeSet;

use shoal_proto::v1::{WatchKind, WatchRequest};

use super::Subject;
use crate::rules::lookup::LookupError;
use crate::store::{Key, Object, Store};
use crate::view::Scope;

/// Returns whether the watch's user may see an object.
type Visibility = Box<dyn Fn(&Store, &Object) -> bool + Send + Sync>;

/// The filters of a watch request.
#[derive(Default)]
pub struct Filter {
    scope: Scope,
    /// Empty for all kinds.
    kinds: BTreeSet<WatchKind>,
    /// `None` if the user sees all objects.
    visibility: Option<Visibility>,
}

impl Filter {
    /// Resolves the names in `request`.
    ///
    /// # Errors
    ///
    /// Returns an error if a name does not identify exactly one object.
    pub fn parse(store: &Store, request: &WatchRequest) -> Result<Self, LookupError> {
        let scope = Scope::parse(store, &request.stack, &request.service, &request.node)?;
        // A kind that only a newer version knows matches nothing.
        let kinds = request.kinds.iter().map(|&kind| WatchKind::try_from(kind).unwrap_or_default());
        Ok(Self { scope, kinds: kinds.collect(), visibility: None })
    }

    /// Selects only the objects that `is_visible` accepts.
    pub fn limit_to(
        &mut self,
        is_visible: impl Fn(&Store, &Object) -> bool + Send + Sync + 'static,
    ) {
        self.visibility = Some(Box::new(is_visible));
    }

    /// Follows a stack or service that was created again under the name in `request`. Returns
    /// whether the filter has changed.
    pub fn follow_names(&mut self, store: &Store, request: &WatchRequest) -> bool {
        self.scope.follow_names(store, &request.stack, &request.service)
    }

    fn has_kind(&self, subject: Subject) -> bool {
        self.kinds.is_empty() || self.kinds.contains(&subject.kind)
    }

    /// Returns whether the subject exists in `store` and is selected.
    #[must_use]
    pub fn matches(&self, store: &Store, subject: Subject) -> bool {
        let is_selected = |object: Object| {
            self.scope.contains(store, &object)
                && self.visibility.as_ref().is_none_or(|is_visible| is_visible(store, &object))
        };
        self.has_kind(subject) && subject.object(store).is_some_and(is_selected)
    }

    /// Returns whether the subject is selected in `store` or may have been in an earlier state.
    #[must_use]
    pub fn may_have_matched(&self, store: &Store, subject: Subject) -> bool {
        let can_change_stack = match subject.key {
            Key::Network(_) | Key::Payload(_) => true,
            Key::Volume(_) | Key::Alert(_) => self.visibility.is_some(),
            _ => false,
        };
        self.matches(store, subject)
            || self.has_kind(subject) && (can_change_stack || subject.object(store).is_none())
    }

    /// Returns all selected subjects, in order.
    #[must_use]
    pub fn snapshot(&self, store: &Store) -> Vec<Subject> {
        let subjects = store.objects().filter_map(|object| Subject::of(&object));
        subjects.filter(|&subject| self.matches(store, subject)).collect()
    }
}
