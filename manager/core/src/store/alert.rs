//! Alerts and notifiers as store objects. See [`crate::alert`].

use std::sync::Arc;

use shoal_proto::v1::{
    self, AlertCondition, AlertFact, AlertFacts, AlertSeverity, AlertSubject, NotifierKind,
    NotifierOptions, ObjectKind, Outbox, Remedy,
};
use shoal_proto::{AlertId, NotifierId};

use super::convert::ConvertError;
use super::object::Meta;
use super::{Key, Store};

/// An active problem. It holds no reference to its subject, so it never prevents a removal.
#[derive(Debug, Clone, PartialEq)]
pub struct Alert {
    /// The ID of this occurrence.
    pub id: AlertId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The kind of problem.
    pub condition: AlertCondition,
    /// The urgency.
    pub severity: AlertSeverity,
    /// The affected object.
    pub subject: AlertSubject,
    /// One sentence that names the subject and the problem. It never quotes a command's output.
    pub summary: String,
    /// The underlying error, if it may quote the output of a health check, hook or dump command.
    pub detail: String,
    /// The remedy, with commands in backticks.
    pub next_step: String,
    /// The actions that [`Self::next_step`] recommends.
    pub remedies: Vec<Remedy>,
    /// Whether a silence has kept the alert from being announced.
    pub silenced: bool,
    /// The parts of the summary on which notifications depend.
    pub facts: Vec<AlertFact>,
}

impl Alert {
    /// Returns the alert as clients, notifiers and the archive see it.
    #[must_use]
    pub fn view(&self) -> v1::Alert {
        v1::Alert { facts: None, ..self.into() }
    }
}

/// A destination for alerts.
#[derive(Debug, Clone, PartialEq)]
pub struct Notifier {
    /// The notifier's ID.
    pub id: NotifierId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The unique name.
    pub name: String,
    /// The message format.
    pub kind: NotifierKind,
    /// The URL to post to. It is a secret: never log it or return it from the API.
    pub url: String,
    /// Whether messages include [`Alert::detail`].
    pub include_output: bool,
    /// Filters, and the settings of the kind.
    pub options: NotifierOptions,
    /// Undelivered notifications and the result of the last delivery.
    pub outbox: Outbox,
}

impl Store {
    /// Returns the active alerts in ID order.
    pub fn alerts(&self) -> impl Iterator<Item = &Arc<Alert>> {
        self.tables.alerts.values()
    }

    /// Returns all notifiers in ID order.
    pub fn notifiers(&self) -> impl Iterator<Item = &Arc<Notifier>> {
        self.tables.notifiers.values()
    }

    /// Returns the notifier with the given ID.
    #[must_use]
    pub fn notifier(&self, id: NotifierId) -> Option<&Arc<Notifier>> {
        self.tables.notifiers.get(&id)
    }

    /// Returns the notifier with the given name.
    #[must_use]
    pub fn notifier_by_name(&self, name: &str) -> Option<&Arc<Notifier>> {
        match self.claims.name(ObjectKind::Notifier, name)? {
            Key::Notifier(id) => self.notifier(id),
            _ => None,
        }
    }
}

impl From<&Alert> for v1::Alert {
    fn from(alert: &Alert) -> Self {
        Self {
            id: alert.id.to_string(),
            meta: Some((&alert.meta).into()),
            condition: alert.condition.into(),
            severity: alert.severity.into(),
            subject: Some(alert.subject.clone()),
            summary: alert.summary.clone(),
            detail: alert.detail.clone(),
            next_step: alert.next_step.clone(),
            remedies: alert.remedies.clone(),
            silenced: alert.silenced,
            resolved_at: None,
            facts: Some(AlertFacts { entries: alert.facts.clone() }),
        }
    }
}

impl TryFrom<v1::Alert> for Alert {
    type Error = ConvertError;

    fn try_from(alert: v1::Alert) -> Result<Self, ConvertError> {
        Ok(Self {
            facts: super::old_formats::alert_facts(&alert),
            id: alert.id.parse()?,
            condition: alert.condition(),
            severity: alert.severity(),
            meta: alert.meta.into(),
            subject: alert.subject.unwrap_or_default(),
            summary: alert.summary,
            detail: alert.detail,
            next_step: alert.next_step,
            remedies: alert.remedies,
            silenced: alert.silenced,
        })
    }
}

impl From<&Notifier> for v1::NotifierRecord {
    fn from(notifier: &Notifier) -> Self {
        Self {
            id: notifier.id.to_string(),
            meta: Some((&notifier.meta).into()),
            name: notifier.name.clone(),
            kind: notifier.kind.into(),
            url: notifier.url.clone(),
            include_output: notifier.include_output,
            options: (notifier.options != NotifierOptions::default())
                .then(|| notifier.options.clone()),
            outbox: Some(notifier.outbox.clone()),
        }
    }
}

impl TryFrom<v1::NotifierRecord> for Notifier {
    type Error = ConvertError;

    fn try_from(record: v1::NotifierRecord) -> Result<Self, ConvertError> {
        Ok(Self {
            id: record.id.parse()?,
            kind: record.kind(),
            meta: record.meta.into(),
            name: record.name,
            url: record.url,
            include_output: record.include_output,
            options: record.options.unwrap_or_default(),
            outbox: record.outbox.unwrap_or_default(),
        })
    }
}
