//! Shows who changed a stack: the table of its revisions, and the heading of a revision's diff.

use shoal_docker::{Value, object};
use shoal_proto::Timestamp;
use shoal_proto::v1::{
    GetStackRevisionResponse, ListStackRevisionsResponse, ObjectDiff, RevisionResult, StackMarker,
    StackRevisionSummary,
};

use crate::ui::listing::{Format, ListArgs, Row, Table};
use crate::ui::{output, time};

const TABLE: Table<'_> = Table {
    headers: &[
        ("Revision", "REVISION"),
        ("Created", "CREATED"),
        ("CreatedAt", "CREATED AT"),
        ("Author", "BY"),
        ("Origin", "ORIGIN"),
        ("Result", "RESULT"),
        ("Commit", "COMMIT"),
        ("CommitID", "COMMIT ID"),
        ("CommitAuthor", "AUTHOR"),
        ("Subject", "SUBJECT"),
        ("Changes", "CHANGES"),
    ],
    shown: &["Revision", "Created", "Author", "Origin", "Changes"],
};

/// Prints the revisions, oldest first. Only the default table has rows for manual changes, so that
/// scripts get one row per revision.
pub(super) fn print(list: &ListArgs, mut listed: ListStackRevisionsResponse) -> anyhow::Result<()> {
    listed.revisions.reverse();
    listed.markers.reverse();

    let mut shown = TABLE.shown.to_vec();
    let is_unsuccessful = |revision: &StackRevisionSummary| {
        !matches!(revision.result(), RevisionResult::Unspecified | RevisionResult::Succeeded)
    };
    if listed.revisions.iter().any(is_unsuccessful) {
        shown.insert(shown.len() - 1, "Result");
    }
    if listed.revisions.iter().any(|revision| revision.commit.is_some()) {
        shown.insert(1, "Commit");
        shown.extend(["CommitAuthor", "Subject"]);
    }

    let is_default_table = !list.quiet && matches!(list.listing.format, Format::Table);
    let mut rows = Vec::new();
    if is_default_table && listed.revisions.is_empty() {
        // A stack that exists only through labels, as by `docker stack deploy`, has no revisions.
        rows.extend(manual_changes(&listed.markers, 0).map(manual_row));
    }
    for revision in &listed.revisions {
        rows.push(row(revision, &listed.markers));
        if is_default_table {
            rows.extend(manual_changes(&listed.markers, revision.number).map(manual_row));
        }
    }
    list.print(Table { shown: &shown, ..TABLE }, &rows, &listed.revisions)
}

/// Returns the lines that say where a revision comes from.
pub(super) fn heading(found: &GetStackRevisionResponse) -> Vec<String> {
    let Some(revision) = &found.revision else { return Vec::new() };
    let mut lines = vec![
        format!("Revision: {} ({})", revision.number, revision.origin),
        format!("Time:     {}", time::format_go(changed_at(revision))),
    ];

    let users = users(revision);
    if !users.is_empty() {
        lines.push(format!("By:       {users}"));
    }
    lines.extend(revision.commit.iter().map(|commit| format!("Commit:   {}", commit.title())));
    for change in &found.manual_changes {
        let time = time::format_go(change.time.as_ref());
        lines.push(format!("By hand:  {time}: {} {}", change.user, change.description));
    }
    lines
}

/// Shortens the digests of the images in `changes`.
pub(super) fn shorten_digests(changes: &mut [ObjectDiff]) {
    let fields = changes.iter_mut().flat_map(|object| &mut object.fields);
    for field in fields.filter(|field| field.path == "image") {
        for image in field.before.iter_mut().chain(&mut field.after) {
            *image = output::short_image(image);
        }
    }
}

/// Returns the manual changes that were made while `revision` was the latest.
fn manual_changes(markers: &[StackMarker], revision: u64) -> impl Iterator<Item = &StackMarker> {
    markers.iter().filter(move |marker| marker.manual && marker.revision == revision)
}

/// Returns when the stack reached `revision`. A manager of protocol 11 knows only `created_at`.
fn changed_at(revision: &StackRevisionSummary) -> Option<&Timestamp> {
    revision.changed_at.as_ref().or(revision.created_at.as_ref())
}

fn result(revision: &StackRevisionSummary) -> String {
    match revision.result() {
        RevisionResult::Unspecified => String::new(),
        result => result.name().replace('_', " "),
    }
}

fn users(revision: &StackRevisionSummary) -> String {
    match &revision.author {
        Some(author) => author.user.clone(),
        None => revision.changed_by.join(", "),
    }
}

fn row(revision: &StackRevisionSummary, markers: &[StackMarker]) -> Row {
    let commit = revision.commit.clone().unwrap_or_default();
    let later_changes = manual_changes(markers, revision.number).map(manual_row).map(Value::from);
    let fields = object! {
        "Revision": revision.number.to_string(),
        "Created": time::ago(changed_at(revision)),
        "CreatedAt": changed_at(revision).map(time::rfc3339_fixed).unwrap_or_default(),
        "Author": users(revision),
        "Origin": &revision.origin,
        "Result": result(revision),
        "Commit": commit.short_id(),
        "CommitID": &commit.id,
        "CommitAuthor": &commit.author,
        "Subject": &commit.subject,
        "Changes": &revision.description,
        "ManualChanges": Vec::from_iter(later_changes),
    };
    Row::new(revision.number.to_string(), fields)
}

fn manual_row(marker: &StackMarker) -> Row {
    let fields = object! {
        "Revision": "-",
        "Created": time::ago(marker.time.as_ref()),
        "CreatedAt": marker.time.as_ref().map(time::rfc3339_fixed).unwrap_or_default(),
        "Author": &marker.user,
        "Origin": &marker.origin,
        "Changes": &marker.description,
    };
    Row::new("", fields)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shoal_proto::v1::{FieldDiff, GitCommit};

    use super::*;

    #[test]
    fn diff_shortens_only_the_digests_of_images() {
        let pinned = "web:1@sha256:0123456789abcdef";
        for (path, value, expected) in [
            ("image", pinned, "web:1@0123456789ab"),
            ("image", "web:1", "web:1"),
            ("labels.base", pinned, pinned),
        ] {
            let change = |value: &str| {
                let [before, after] = [value, value].map(|value| Some(value.to_owned()));
                let field =
                    FieldDiff { path: path.to_owned(), before, after, ..FieldDiff::default() };
                [ObjectDiff { fields: vec![field], ..ObjectDiff::default() }]
            };
            let mut changes = change(value);
            shorten_digests(&mut changes);
            assert_eq!(changes, change(expected));
        }
    }

    #[test]
    fn json_has_the_time_the_full_commit_and_the_later_manual_changes() {
        let at = |seconds| Some(Timestamp { seconds, nanos: 0 });
        let [id, subject, author] = ["1a2b3c4d5e6f", "Add a cache", "Ann"].map(str::to_owned);
        let revision = StackRevisionSummary {
            number: 2,
            created_at: at(120),
            changed_at: at(60),
            changed_by: vec!["bob".to_owned(), "token:ci".to_owned()],
            commit: Some(GitCommit { id, subject, author }),
            ..StackRevisionSummary::default()
        };
        let markers = [(1, true), (2, false), (2, true)].map(|(revision, manual)| StackMarker {
            revision,
            manual,
            time: at(180),
            user: "eve".to_owned(),
            ..StackMarker::default()
        });

        let fields = Value::from(row(&revision, &markers)).to_json();
        for (pointer, expected) in [
            ("/Author", Some("bob, token:ci")),
            ("/CreatedAt", Some("1970-01-01T00:01:00.000000000Z")),
            ("/Commit", Some("1a2b3c4")),
            ("/CommitID", Some("1a2b3c4d5e6f")),
            ("/CommitAuthor", Some("Ann")),
            ("/Subject", Some("Add a cache")),
            ("/ManualChanges/0/Author", Some("eve")),
            ("/ManualChanges/0/CreatedAt", Some("1970-01-01T00:03:00.000000000Z")),
            ("/ManualChanges/1", None),
        ] {
            assert_eq!(
                fields.pointer(pointer),
                expected.map(|text| json!(text)).as_ref(),
                "{pointer}"
            );
        }
    }
}
