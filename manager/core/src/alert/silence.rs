//! Timed silences. A silence postpones the announcement of new alerts, but never hides an alert
//! from the API, or the recovery of an announced alert from its notifiers.

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{std_duration, system_time, timestamp};
use shoal_proto::v1::{AlertCondition, ClusterState, CreateSilenceRequest, Silence, SilenceScope};

use super::notifier::{NotifierError, ensure};
use crate::clock_random::Context;
use crate::store::{Alert, Store};

const MAX_SILENCES: usize = 100;
const MAX_DURATION: Duration = Duration::from_secs(30 * 86_400);
const MAX_COMMENT_LEN: usize = 200;

/// Returns the silences in effect, oldest first.
pub fn active(store: &Store, now: SystemTime) -> impl Iterator<Item = &Silence> {
    let all = store.cluster().into_iter().flat_map(|cluster| &cluster.state.silences);
    all.filter(move |silence| silence.ends_at.is_some_and(|end| now < system_time(&end)))
}

/// Returns whether a silence applies to `alert`.
#[must_use]
pub fn covers(store: &Store, alert: &Alert, now: SystemTime) -> bool {
    applies(store, &alert.subject.stack, &alert.subject.name, alert.condition, now)
}

pub(crate) fn applies(
    store: &Store,
    stack: &str,
    subject: &str,
    condition: AlertCondition,
    now: SystemTime,
) -> bool {
    // The notifiers are the original's, and a clone is a place for experiments.
    let is_clone = store.stack_by_name(stack).is_some_and(|own| own.spec.clone_origin.is_some());
    if is_clone || store.git_source(stack).is_some_and(|source| source.is_preview()) {
        return true;
    }
    active(store, now).filter_map(|silence| silence.scope.as_ref()).any(|scope| {
        (scope.stack.is_empty() || scope.stack == stack)
            && (scope.subject.is_empty() || scope.subject == subject)
            && [AlertCondition::Unspecified, condition].contains(&scope.condition())
    })
}

/// Adds a silence to `state`, and drops the expired silences.
///
/// # Errors
///
/// Returns an error if the request is malformed or names an unknown object, or if there are too
/// many silences.
pub fn create(
    store: &Store,
    state: &mut ClusterState,
    request: &CreateSilenceRequest,
    author: &str,
    context: &mut Context<'_>,
) -> Result<Silence, NotifierError> {
    let scope = request.scope.clone().unwrap_or_default();
    let comment = request.comment.clone();
    let duration = request.duration.as_ref().map(std_duration).unwrap_or_default();
    validate(store, &scope, &comment, duration)?;

    state.silences = active(store, context.now).cloned().collect();
    ensure(
        state.silences.len() < MAX_SILENCES,
        "a cluster can have at most 100 silences; end one (\"ctl notify unsilence\")",
    )?;

    let silence = Silence {
        // 48 random bits fill the 12 hex digits.
        id: format!("{:012x}", context.bits() % (1 << 48)),
        scope: Some(scope),
        ends_at: Some(timestamp(context.now + duration)),
        comment,
        author: author.to_owned(),
    };
    state.silences.push(silence.clone());
    Ok(silence)
}

fn validate(
    store: &Store,
    scope: &SilenceScope,
    comment: &str,
    duration: Duration,
) -> Result<(), NotifierError> {
    ensure(
        (Duration::from_secs(1)..=MAX_DURATION).contains(&duration),
        "invalid duration: a silence must last between 1 second and 30 days",
    )?;
    ensure(
        comment.len() <= MAX_COMMENT_LEN && !comment.contains(char::is_control),
        "invalid comment: expected one line of at most 200 bytes",
    )?;

    ensure(AlertCondition::try_from(scope.condition).is_ok(), "unknown alert condition")?;
    ensure(
        scope.stack.is_empty() || store.stack_by_name(&scope.stack).is_some(),
        "the stack to silence does not exist; check its name (\"ctl stack ls\")",
    )?;
    ensure(
        scope.subject.is_empty() || is_subject(store, &scope.subject),
        "the subject to silence does not exist; use the full name of a service, node, volume or host",
    )
}

fn is_subject(store: &Store, name: &str) -> bool {
    store.service_by_name(name).is_some()
        || store.node_by_name(name).is_some()
        || store.volumes().any(|volume| volume.name == name)
        || store.certificates().any(|certificate| certificate.status.host == name)
        || store.alerts().any(|alert| alert.subject.name == name)
}
