//! Creates notifiers.

use shoal_proto::v1::{NotifierKind, Outbox};
use shoal_proto::{Feature, NotifierId};

use super::outbox;
use crate::clock_random::Context;
use crate::name::{NAME_RULE, is_name};
use crate::store::{Changes, Meta, Notifier, Store};
use crate::upgrade::cluster_protocol;

/// Maximum number of notifiers. Every change of an alert rewrites all of them.
const MAX_NOTIFIERS: usize = 16;

/// The reason why a notifier cannot be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotifierError {
    /// The name is malformed.
    #[error("{NAME_RULE}")]
    Name,
    /// Another notifier has the name.
    #[error("notifier {0} already exists; remove it first with \"ctl notify rm {0}\"")]
    Exists(String),
    /// The cluster has the maximum number of notifiers.
    #[error("a cluster can have at most {MAX_NOTIFIERS} notifiers; remove one first")]
    TooMany,
    /// A manager would drop the option to include output.
    #[error(
        "cannot include output in notifications until all managers are upgraded; \"ctl status\" \
         lists the remaining managers"
    )]
    OutdatedManagers,
}

/// Creates a notifier whose queue holds the active alerts. The caller validates `url`.
///
/// # Errors
///
/// See [`NotifierError`].
pub fn create(
    store: &Store,
    name: &str,
    kind: NotifierKind,
    url: &str,
    include_output: bool,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Notifier, NotifierError> {
    if !is_name(name) {
        return Err(NotifierError::Name);
    }
    if store.notifier_by_name(name).is_some() {
        return Err(NotifierError::Exists(name.to_owned()));
    }
    if store.notifiers().count() >= MAX_NOTIFIERS {
        return Err(NotifierError::TooMany);
    }
    if include_output && !Feature::AlertDetails.is_in(cluster_protocol(store)) {
        return Err(NotifierError::OutdatedManagers);
    }
    let mut notifier = Notifier {
        id: NotifierId::from_random(context.bits()),
        meta: Meta::default(),
        name: name.to_owned(),
        kind,
        url: url.to_owned(),
        include_output,
        outbox: Outbox::default(),
    };
    let active: Vec<_> = store.alerts().map(|alert| outbox::raised(alert)).collect();
    outbox::enqueue(&mut notifier, &active, context.now);
    changes.create(context, notifier.clone());
    Ok(notifier)
}
