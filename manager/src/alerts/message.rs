//! Formats a batch of notifications for each kind of notifier.

use serde_json::{Value, json};
use shoal_core::alert::outbox::Batch;
use shoal_core::alert::sender::Sender;
use shoal_proto::spec::image_name::short_digest;
use shoal_proto::v1::{AlertSeverity, DeployNotice, ImageNotice, Notification};

use super::commit_line::{self, ZERO_WIDTH_SPACE};

/// Maximum bytes of alert text. Discord, the strictest receiver, accepts 2,000 characters.
pub(super) const MAX_CHAT_LEN: usize = 1600;
/// Names that notify a whole channel after an `@` in Mattermost, Rocket.Chat or Discord.
const GROUP_MENTIONS: [&str; 4] = ["all", "channel", "everyone", "here"];

fn firing(batch: &Batch) -> impl Iterator<Item = &Notification> {
    batch
        .notifications
        .iter()
        .filter(|notification| notification.alert.is_some() && notification.resolved_at.is_none())
}

fn deploys(batch: &Batch) -> impl Iterator<Item = &DeployNotice> {
    batch.notifications.iter().filter_map(|notification| notification.deploy.as_ref())
}

fn images(batch: &Batch) -> impl Iterator<Item = &ImageNotice> {
    batch.notifications.iter().filter_map(|notification| notification.image.as_ref())
}

/// Returns the stack of a notification about a deploy or a new image.
fn stack(notification: &Notification) -> Option<&String> {
    let of_image = notification.image.as_ref().map(|image| &image.stack);
    notification.deploy.as_ref().map(|deploy| &deploy.stack).or(of_image)
}

/// Returns an ASCII headline, which is safe in an HTTP header.
pub(super) fn title(sender: &Sender, batch: &Batch) -> String {
    let counts = [
        (firing(batch).count(), "firing"),
        (
            batch
                .notifications
                .iter()
                .filter(|notification| notification.resolved_at.is_some())
                .count(),
            "resolved",
        ),
        (deploys(batch).filter(|deploy| deploy.succeeded).count(), "deployed"),
        (deploys(batch).filter(|deploy| !deploy.succeeded).count(), "failed to deploy"),
        (images(batch).count(), "to update"),
    ];
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let parts: Vec<_> = counts.map(|(count, what)| format!("{count} {what}")).collect();
    let news = if !parts.is_empty() {
        parts.join(", ")
    } else if batch.omitted == 0 {
        "test message".to_owned()
    } else {
        format!("{} omitted", batch.omitted)
    };
    format!("Shoal {}: {news}", sender.name)
}

/// Returns the title, followed by the name of the first alert's subject or deploy's stack.
pub(super) fn email_subject(sender: &Sender, batch: &Batch) -> String {
    let name = batch.notifications.first().and_then(|first| match stack(first) {
        Some(stack) => Some(stack),
        None => Some(&first.alert.as_ref()?.subject.as_ref()?.name),
    });
    let more = if batch.notifications.len() > 1 { ", ..." } else { "" };
    let about = name.map(|name| format!(" ({name}{more})")).unwrap_or_default();
    title(sender, batch) + &about.replace(char::is_control, " ")
}

/// Returns the dashboard page for a message, if the dashboard's URL is configured.
pub(super) fn link(sender: &Sender, batch: &Batch) -> Option<String> {
    let path = match batch.notifications.as_slice() {
        [only] if only.alert.is_none() => format!("stacks/{}", stack(only)?),
        all @ [_, ..] if all.iter().all(|notification| notification.alert.is_none()) => {
            "stacks".to_owned()
        }
        _ => "alerts".to_owned(),
    };
    (!sender.dashboard_url.is_empty()).then(|| format!("{}/{path}", sender.dashboard_url))
}

fn image_entry(image: &ImageNotice) -> String {
    format!(
        "UPDATE: {} has a new image ({}) for {}\nApply it with `ctl image updates apply {}`.\n",
        image.tag,
        short_digest(&image.digest),
        image.services.join(", "),
        image.services.last().map_or("", String::as_str)
    )
}

fn entry(notification: &Notification) -> String {
    let commit = notification.deploy.as_ref().and_then(|deploy| deploy.commit.as_ref());
    let commit = commit.map(commit_line::format).unwrap_or_default();
    let (label, lines) = match (&notification.alert, &notification.deploy) {
        (Some(alert), _) if notification.resolved_at.is_some() => {
            ("resolved".to_owned(), vec![&alert.summary])
        }
        (Some(alert), _) => {
            (alert.severity().name(), vec![&alert.summary, &alert.detail, &alert.next_step])
        }
        (None, Some(deploy)) => {
            ("deploy".to_owned(), vec![&deploy.summary, &commit, &deploy.detail])
        }
        (None, None) => return notification.image.iter().map(image_entry).collect(),
    };
    let lines = lines.into_iter().filter(|line| !line.is_empty());
    lines.fold(label.to_uppercase() + ": ", |entry, line| entry + line + "\n")
}

/// Returns as many notifications as fit into `max_len` bytes of plain text, and the link.
pub(super) fn text(sender: &Sender, batch: &Batch, max_len: usize) -> String {
    escaped_text(sender, batch, max_len, str::to_owned)
}

/// Like [`text`], but `max_len` applies to the output of `escape`.
fn escaped_text(
    sender: &Sender,
    batch: &Batch,
    max_len: usize,
    escape: fn(&str) -> String,
) -> String {
    let mut text = String::new();
    let mut omitted = batch.omitted;
    let link = link(sender, batch).map(|link| format!("\n{}", escape(&link))).unwrap_or_default();

    // Deploys come last, so that they never displace an alert.
    let (alerts, deploys): (Vec<_>, Vec<_>) =
        batch.notifications.iter().partition(|notification| notification.alert.is_some());
    for entry in alerts.into_iter().chain(deploys).map(entry) {
        let entry = escape(&entry);
        match text.len() + entry.len() + link.len() <= max_len {
            true => text.push_str(&entry),
            false => omitted += 1,
        }
    }

    match omitted {
        0 if text.is_empty() => format!("This notifier works.{link}"),
        0 => format!("{}{link}", text.trim_end()),
        _ => format!("{text}{omitted} more; run `ctl alerts`.{link}"),
    }
}

/// Returns the body for an incoming webhook of Slack, or of a service that accepts its format.
pub(super) fn slack(sender: &Sender, batch: &Batch) -> Value {
    let text = escaped_text(sender, batch, MAX_CHAT_LEN, escape_for_chat);
    json!({ "text": format!("*{}*\n{text}", title(sender, batch)) })
}

/// Escapes Slack's links and mentions, and the group mentions of compatible services. Summaries
/// quote untrusted text.
fn escape_for_chat(text: &str) -> String {
    let mut escaped = String::new();
    for (index, character) in text.char_indices() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '@' if starts_with_group(&text[index + 1..]) => escaped.extend(['@', ZERO_WIDTH_SPACE]),
            _ => escaped.push(character),
        }
    }
    escaped
}

fn starts_with_group(text: &str) -> bool {
    let is_prefix =
        |name: &str| text.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name));
    GROUP_MENTIONS.into_iter().any(is_prefix)
}

/// Returns the priority of an ntfy message and the tag that selects its icon.
pub(super) fn ntfy_style(batch: &Batch) -> (&'static str, &'static str) {
    let alerts = firing(batch).filter_map(|notification| notification.alert.as_ref());
    match alerts.map(|alert| alert.severity()).max() {
        Some(AlertSeverity::Critical) => ("high", "rotating_light"),
        Some(_) => ("default", "warning"),
        None if deploys(batch).any(|deploy| !deploy.succeeded) => ("default", "warning"),
        None => ("default", "white_check_mark"),
    }
}

/// Returns the body for a generic webhook. docs/reference/events.md documents it.
pub(super) fn document(sender: &Sender, batch: &Batch) -> Value {
    json!({
        "cluster": sender.id,
        "cluster_name": sender.name,
        "url": link(sender, batch),
        "title": title(sender, batch),
        "text": text(sender, batch, MAX_CHAT_LEN),
        "alerts": batch.notifications.iter().filter_map(alert_document).collect::<Vec<_>>(),
        "deploys": deploys(batch).map(deploy_document).collect::<Vec<_>>(),
        "images": images(batch).map(image_document).collect::<Vec<_>>(),
        "omitted": batch.omitted,
    })
}

fn alert_document(notification: &Notification) -> Option<Value> {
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
}

fn deploy_document(deploy: &DeployNotice) -> Value {
    let commit = deploy.commit.as_ref().map(
        |commit| json!({ "id": commit.id, "subject": commit.subject, "author": commit.author }),
    );
    json!({
        "status": if deploy.succeeded { "succeeded" } else { "failed" },
        "stack": deploy.stack,
        "revision": deploy.revision,
        "author": deploy.author,
        "commit": commit,
        "summary": deploy.summary,
        "detail": deploy.detail,
        "ended_at": deploy.ended_at.map(|time| time.to_string()),
    })
}

fn image_document(image: &ImageNotice) -> Value {
    let ImageNotice { stack, services, tag, digest } = image;
    json!({ "stack": stack, "services": services, "tag": tag, "digest": digest })
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{Alert, GitCommit};

    use super::*;

    #[test]
    fn chat_messages_are_bounded_and_cannot_mention_a_channel() {
        let summary = format!("<!channel> {}", "x".repeat(300));
        let alert = Some(Alert { summary, ..Alert::default() });
        let notifications = vec![Notification { alert, ..Notification::default() }; 100];
        let message = slack(&Sender::default(), &Batch { notifications, omitted: 10 }).to_string();
        assert!(message.len() < 2000 && !message.contains('<'), "{message}");
        assert!(message.contains("106 more"), "{message}");
    }

    /// Discord rejects a longer message, which would block the notifier's queue.
    #[test]
    fn escaped_text_fits_into_a_discord_message() {
        let alert = Some(Alert { summary: "<&>".repeat(30), ..Alert::default() });
        let notifications = vec![Notification { alert, ..Notification::default() }; 100];
        let message = slack(&Sender::default(), &Batch { notifications, omitted: 0 });
        assert!(message["text"].as_str().unwrap().len() <= 2000, "{message}");
    }

    #[test]
    fn commit_reaches_the_text_of_every_notifier_and_no_header() {
        let subject = format!("<!channel> @all\r\nBcc: x {}", "&".repeat(230));
        let commit = GitCommit { id: "1a".repeat(20), subject, author: "&".repeat(253) };
        let deploy = Some(DeployNotice {
            stack: "shop".to_owned(),
            summary: "stack shop: deploy of revision 5 by git:shop failed".to_owned(),
            detail: "x".repeat(400),
            commit: Some(commit.clone()),
            ..DeployNotice::default()
        });
        let notifications = vec![Notification { deploy, ..Notification::default() }];
        let (sender, batch) = (Sender::default(), Batch { notifications, omitted: 0 });

        let (chat, webhook) = (slack(&sender, &batch), document(&sender, &batch));
        let plain = text(&sender, &batch, MAX_CHAT_LEN);
        for body in [chat["text"].as_str().unwrap(), webhook["text"].as_str().unwrap(), &plain] {
            assert!(body.contains("failed\nCommit 1a1a1a1 by `"), "{body}");
            assert!(!["<!", "@all", "\nBcc"].iter().any(|raw| body.contains(raw)), "{body}");
        }
        assert_eq!(webhook["deploys"][0]["commit"]["subject"], commit.subject);
        assert_eq!(email_subject(&sender, &batch), title(&sender, &batch) + " (shop)");
        assert!(title(&sender, &batch).ends_with(": 1 failed to deploy"));
    }

    /// See mattermost/mattermost#1919 and dominik-korsa/discord-integration#3.
    #[test]
    fn group_mentions_are_escaped_but_digests_and_addresses_are_not() {
        for text in ["@channel", "hi @ALL", "x@everyone", "@here!", "<!here>", "<@U024BE7LH>"] {
            assert!(!escape_for_chat(text).contains(text), "{text}");
        }
        for text in ["app@sha256:0a", "ann@example.com", "@ééé", "@"] {
            assert_eq!(escape_for_chat(text), text);
        }
    }
}
