//! Formats a batch of notifications for each kind of notifier.

use serde_json::{Value, json};
use shoal_core::alert::outbox::Batch;
use shoal_proto::v1::{AlertSeverity, Notification};

/// Maximum bytes of alert text. Discord, the strictest receiver, accepts 2,000 characters.
const MAX_TEXT_LEN: usize = 1600;

fn firing(batch: &Batch) -> impl Iterator<Item = &Notification> {
    batch.notifications.iter().filter(|notification| notification.resolved_at.is_none())
}

/// Returns an ASCII headline, which is safe in an HTTP header.
pub(super) fn title(batch: &Batch) -> String {
    let firing = firing(batch).count();
    match (firing, batch.notifications.len() - firing) {
        (0, 0) if batch.omitted == 0 => "Shoal: test message".to_owned(),
        (_, 0) => format!("Shoal: {firing} firing"),
        (0, resolved) => format!("Shoal: {resolved} resolved"),
        (_, resolved) => format!("Shoal: {firing} firing, {resolved} resolved"),
    }
}

/// Returns the notifications as plain text.
pub(super) fn text(batch: &Batch) -> String {
    let (mut text, mut omitted) = (String::new(), batch.omitted);
    for notification in &batch.notifications {
        let Some(alert) = &notification.alert else { continue };
        let entry = match notification.resolved_at {
            Some(_) => format!("RESOLVED: {}\n", alert.summary),
            None => {
                let severity = alert.severity().name().to_uppercase();
                let lines = [&alert.summary, &alert.detail, &alert.next_step];
                let lines = lines.into_iter().filter(|line| !line.is_empty());
                lines.fold(format!("{severity}: "), |entry, line| entry + line + "\n")
            }
        };
        match text.len() + entry.len() <= MAX_TEXT_LEN {
            true => text.push_str(&entry),
            false => omitted += 1,
        }
    }
    match omitted {
        0 if text.is_empty() => "This notifier works.".to_owned(),
        0 => text.trim_end().to_owned(),
        _ => format!("{text}{omitted} more; run `ctl status`."),
    }
}

/// Returns the body for a Slack incoming webhook. Summaries quote untrusted text, so the
/// characters that start links and mentions are escaped.
pub(super) fn slack(batch: &Batch) -> Value {
    let text = text(batch).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    json!({ "text": format!("*{}*\n{text}", title(batch)) })
}

/// Returns the priority of an ntfy message and the tag that selects its icon.
pub(super) fn ntfy_style(batch: &Batch) -> (&'static str, &'static str) {
    let alerts = firing(batch).filter_map(|notification| notification.alert.as_ref());
    match alerts.map(|alert| alert.severity()).max() {
        Some(AlertSeverity::Critical) => ("high", "rotating_light"),
        Some(_) => ("default", "warning"),
        None => ("default", "white_check_mark"),
    }
}

/// Returns the body for a generic webhook. docs/guides/alerts.md documents it.
pub(super) fn document(cluster: &str, batch: &Batch) -> Value {
    let entry = |notification: &Notification| {
        let alert = notification.alert.as_ref()?;
        let subject = alert.subject.as_ref()?;
        let started_at = alert.meta.as_ref().and_then(|meta| meta.created_at);
        Some(json!({
            "status": if notification.resolved_at.is_some() { "resolved" } else { "firing" },
            "condition": alert.condition().name(),
            "severity": alert.severity().name(),
            "subject": {
                "kind": subject.kind,
                "id": subject.id,
                "name": subject.name,
                "stack": subject.stack,
            },
            "summary": alert.summary,
            "detail": alert.detail,
            "next_step": alert.next_step,
            "started_at": started_at.map(|time| time.to_string()),
            "resolved_at": notification.resolved_at.map(|time| time.to_string()),
        }))
    };
    json!({
        "cluster": cluster,
        "title": title(batch),
        "text": text(batch),
        "alerts": batch.notifications.iter().filter_map(entry).collect::<Vec<_>>(),
        "omitted": batch.omitted,
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::Alert;

    use super::*;

    #[test]
    fn chat_messages_are_bounded_and_cannot_mention_a_channel() {
        let summary = format!("<!channel> {}", "x".repeat(300));
        let alert = Some(Alert { summary, ..Alert::default() });
        let notifications = vec![Notification { alert, ..Notification::default() }; 100];
        let message = slack(&Batch { notifications, omitted: 10 }).to_string();
        assert!(message.len() < 2000 && !message.contains('<'), "{message}");
        assert!(message.contains("106 more"), "{message}");
    }
}
