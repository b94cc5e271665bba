//! Creates notifiers.

use std::time::Duration;

use shoal_proto::NotifierId;
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{
    AlertSeverity, CreateNotifierRequest, NotifierKind, NotifierOptions, Outbox,
};

use super::outbox;
use crate::clock_random::Context;
use crate::rules::name::{NAME_RULE, is_name};
use crate::rules::version::{Feature, UpgradeRequired};
use crate::store::{Changes, Meta, Notifier, Store};

/// Maximum number of notifiers. Every change of an alert rewrites all of them.
const MAX_NOTIFIERS: usize = 16;
/// Default time between heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);
const INCLUDE_CLUSTER: Feature = Feature { name: "--include-cluster", since: 12 };

/// The reason why a notifier, a silence or the sender cannot be configured.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotifierError {
    /// The name is malformed.
    #[error("{NAME_RULE}")]
    Name,
    /// Another notifier has the name.
    #[error("notifier {0} already exists; remove it first (\"ctl notify rm {0}\")")]
    Exists(String),
    /// The cluster has the maximum number of notifiers.
    #[error("a cluster can have at most {MAX_NOTIFIERS} notifiers; remove one first")]
    TooMany,
    /// An option is malformed or does not apply.
    #[error("{0}")]
    Invalid(&'static str),
    /// An older manager would lose an option.
    #[error(transparent)]
    Upgrade(#[from] UpgradeRequired),
}

/// Creates a notifier whose queue holds the active alerts. The caller validates the URL and the
/// email addresses.
///
/// # Errors
///
/// See [`NotifierError`].
pub fn create(
    store: &Store,
    request: &CreateNotifierRequest,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Notifier, NotifierError> {
    let name = &request.name;
    let kind = request.kind();
    let include_output = request.include_output;
    let options = request.options.clone().unwrap_or_default();
    check_options(kind, &options, include_output)?;
    if options.include_cluster {
        INCLUDE_CLUSTER.require(store)?;
    }

    if !is_name(name) {
        return Err(NotifierError::Name);
    }
    if store.notifier_by_name(name).is_some() {
        return Err(NotifierError::Exists(name.to_owned()));
    }
    if store.notifiers().count() >= MAX_NOTIFIERS {
        return Err(NotifierError::TooMany);
    }
    let mut notifier = Notifier {
        id: NotifierId::from_random(context.bits()),
        meta: Meta::default(),
        name: name.to_owned(),
        kind,
        url: request.url.clone(),
        options,
        include_output,
        outbox: Outbox::default(),
    };

    let active: Vec<_> =
        store.alerts().filter(|alert| !alert.silenced).map(|alert| outbox::raised(alert)).collect();
    outbox::enqueue(&mut notifier, &active, context.now);
    changes.create(context, notifier.clone());
    Ok(notifier)
}

/// Returns the time between the requests of a heartbeat notifier, or `None` for other kinds.
#[must_use]
pub fn heartbeat_interval(notifier: &Notifier) -> Option<Duration> {
    let interval = notifier.options.heartbeat_interval.as_ref();
    (notifier.kind == NotifierKind::Heartbeat)
        .then(|| interval.map_or(HEARTBEAT_INTERVAL, std_duration))
}

/// Returns `message` as an error unless `is_valid`.
pub(super) fn ensure(is_valid: bool, message: &'static str) -> Result<(), NotifierError> {
    if is_valid { Ok(()) } else { Err(NotifierError::Invalid(message)) }
}

fn check_options(
    kind: NotifierKind,
    options: &NotifierOptions,
    include_output: bool,
) -> Result<(), NotifierError> {
    ensure(
        options.stacks.iter().all(|stack| is_name(stack)),
        "invalid stack filter: expected stack names, without wildcards",
    )?;
    ensure(
        AlertSeverity::try_from(options.min_severity).is_ok(),
        "invalid severity; valid values: warning, critical",
    )?;
    ensure(
        kind == NotifierKind::Email
            || (options.email_to.is_empty() && options.email_from.is_empty()),
        "a sender and recipients require an smtp:// or smtps:// URL",
    )?;

    let heartbeat_interval = options.heartbeat_interval;
    if kind != NotifierKind::Heartbeat {
        return ensure(heartbeat_interval.is_none(), "an interval requires the type heartbeat");
    }
    ensure(
        !include_output
            && *options == NotifierOptions { heartbeat_interval, ..NotifierOptions::default() },
        "a heartbeat sends no messages, so it cannot have filters, deploys or output",
    )?;
    ensure(
        heartbeat_interval
            .is_none_or(|interval| (1..=86_400).contains(&std_duration(&interval).as_secs())),
        "invalid interval: must be between 1s and 24h",
    )
}
