//! All Git sources that the user may see, with what they follow and their previews.

use std::collections::BTreeMap;

use shoal_docker::object;
use shoal_proto::v1::{GitPreview, GitPreviews, GitSource, GitSourceState, ListNodesRequest};
use tonic::Status;

use super::{follow, list, show};
use crate::client::Client;
use crate::ui::detail_view::DetailView;
use crate::ui::listing::{ListArgs, Row, Table};
use crate::ui::{output, time};

const TABLE: Table<'_> = Table {
    headers: &[
        ("Stack", "STACK"),
        ("Repository", "REPOSITORY"),
        ("Deployed", "DEPLOYED"),
        ("State", "STATE"),
        ("LastSync", "LAST SYNC"),
        ("Follows", "FOLLOWS"),
        ("PreviewOf", "PREVIEW OF"),
        ("URL", "URL"),
    ],
    shown: &["Stack", "Repository", "Deployed", "State", "LastSync"],
};

/// The cells of a listing that relate a source to other stacks. Those that do not apply are empty.
#[derive(Debug, Default)]
pub(crate) struct Relations {
    pub(crate) follows: String,
    pub(crate) preview_of: String,
    pub(crate) url: String,
}

impl Relations {
    /// The names of the fields. A table shows those that have a value in some row.
    pub(crate) const FIELDS: [&str; 3] = ["Follows", "PreviewOf", "URL"];

    pub(crate) fn of(source: &GitSource) -> Self {
        let preview = source.preview.as_ref();
        Self {
            follows: follow::summary(source),
            preview_of: preview.map(origin).unwrap_or_default(),
            url: preview.map(|preview| preview.url.clone()).unwrap_or_default(),
        }
    }
}

fn origin(preview: &GitPreview) -> String {
    format!("{} ({})", preview.parent, preview.branch)
}

#[derive(Debug, Default)]
pub(crate) struct Overview {
    sources: Vec<GitSource>,
    /// The names of the nodes by ID. Empty unless a removal waits for a node.
    node_names: BTreeMap<String, String>,
}

impl Overview {
    pub(crate) async fn load(client: &Client) -> Result<Self, Status> {
        let sources = list(client).await?;
        let mut previews = sources.iter().filter_map(|source| source.preview.as_ref());
        if !previews.any(|preview| preview.remains.is_some()) {
            return Ok(Self { sources, ..Self::default() });
        }

        // A user who may not list the nodes sees their IDs.
        let nodes = client.list(ListNodesRequest::default()).await.unwrap_or_default();
        let names = nodes.into_iter().map(|node| (node.id, node.spec.unwrap_or_default().name));
        Ok(Self { sources, node_names: names.collect() })
    }

    pub(crate) fn source(&self, stack: &str) -> Option<&GitSource> {
        self.sources.iter().find(|source| source.stack == stack)
    }

    /// Implements `ctl stack source ls`.
    pub(super) fn print(&self, args: &ListArgs) -> anyhow::Result<()> {
        let rows: Vec<Row> = self.sources.iter().map(row).collect();
        let has_values = |name: &&str| rows.iter().any(|row| !row.cell(name).is_empty());
        let mut shown = TABLE.shown.to_vec();
        shown.extend(Relations::FIELDS.into_iter().filter(has_values));

        let optional = if shown == TABLE.shown { &[][..] } else { &["Repository", "LastSync"] };
        args.print_fitted(Table { shown: &shown, ..TABLE }, optional, &rows, &self.sources)?;
        if !args.quiet {
            self.notes(|_| true).iter().for_each(output::note);
        }
        Ok(())
    }

    /// Returns what a listing has no cell for. `is_listed` tells whether a stack has a row.
    pub(crate) fn notes(&self, is_listed: impl Fn(&str) -> bool) -> Vec<String> {
        let mut notes = Vec::new();
        for source in &self.sources {
            let stack = &source.stack;
            if let Some(removal) = self.removal(source) {
                notes.push(format!("Removing {stack}, because {removal}"));
            } else if !is_listed(stack) {
                notes.push(format!(
                    "Stack {stack} is not deployed from Git yet ({}); see \"ctl stack source \
                     inspect {stack}\"",
                    show::summary(source)
                ));
            }

            if let Some(previews) = source.previews.as_ref().filter(|all| !all.waiting.is_empty()) {
                notes.push(format!(
                    "Stack {stack} has reached its --preview-limit. These branches wait: {}",
                    previews.waiting.join(", ")
                ));
            }
        }
        notes
    }

    /// Returns why `source` is being removed and the nodes that this waits for, if it is such a
    /// preview.
    pub(super) fn removal(&self, source: &GitSource) -> Option<String> {
        let reason = show::removal_reason(source)?;
        let remains = source.preview.as_ref().and_then(|preview| preview.remains.as_ref());
        let ids = remains.into_iter().flat_map(|remains| &remains.node_ids);
        let names = Vec::from_iter(ids.map(|id| self.node_names.get(id).unwrap_or(id).as_str()));
        if names.is_empty() {
            return Some(reason.to_owned());
        }
        Some(format!("{reason}; waiting for {} to delete its data", names.join(", ")))
    }

    /// Adds the lines of `ctl stack source inspect` about the previews of `parent`.
    pub(super) fn describe_previews(&self, page: &mut DetailView, parent: &GitSource) {
        let Some(GitPreviews { settings, variables, waiting, .. }) = parent.previews.clone() else {
            // Previews that were turned off remain until the nodes have deleted their data.
            return page.list("Previews", self.preview_lines(parent));
        };

        let settings = settings.unwrap_or_default();
        page.section("Preview settings", |page| {
            page.field("Branches", settings.branches.join(", "));
            page.field("Domain", &settings.domain);
            page.field("Data", &settings.data);
            page.field("Inherited", settings.inherit.join(", "));
            page.field("Variables", variables.join(", "));
            if settings.limit > 0 {
                page.field("Limit", settings.limit);
            }
        });
        page.list("Previews", self.preview_lines(parent));
        page.list("Waiting branches", waiting);
    }

    fn preview_lines(&self, parent: &GitSource) -> Vec<String> {
        let mut lines = Vec::new();
        for source in &self.sources {
            let Some(preview) = source.preview.as_ref().filter(|own| own.parent_id == parent.id)
            else {
                continue;
            };
            let state = match self.removal(source) {
                Some(removal) => format!("removing, because {removal}"),
                None if preview.url.is_empty() => show::summary(source),
                None => format!("{}, {}", show::summary(source), preview.url),
            };
            lines.push(format!("{} ({}): {state}", preview.branch, source.stack));
        }
        lines
    }
}

fn row(source: &GitSource) -> Row {
    let synced_at = source.sync.as_ref().map(|sync| time::ago(sync.updated_at.as_ref()));
    let Relations { follows, preview_of, url } = Relations::of(source);
    let fields = object! {
        "Stack": &source.stack,
        "Repository": show::repository(source),
        "Deployed": show::short_id(source.deployed.as_ref()),
        "State": show::state(source),
        "LastSync": synced_at.unwrap_or_default(),
        "Follows": follows,
        "PreviewOf": preview_of,
        "URL": url,
    };
    Row::new(source.stack.clone(), fields)
}

/// Prints the lines of `ctl status`, unless there are no sources or they cannot be listed.
pub(crate) async fn print_status(client: &Client) -> anyhow::Result<()> {
    status_lines(&list(client).await.unwrap_or_default()).iter().try_for_each(output::line)
}

/// Previews are only counted, because a broken branch is no problem of the cluster.
fn status_lines(all: &[GitSource]) -> Vec<String> {
    let (previews, mut sources): (Vec<_>, Vec<_>) =
        all.iter().partition(|source| source.preview.is_some());
    let total = sources.len();
    if total == 0 {
        return Vec::new();
    }

    sources.retain(|source| source.state() != GitSourceState::Synced);
    let previews = match previews.len() {
        0 => String::new(),
        1 => ", 1 preview".to_owned(),
        count => format!(", {count} previews"),
    };
    let mut lines = vec![format!("Git:       {}/{total} synced{previews}", total - sources.len())];
    for source in sources {
        lines.push(format!("           {}: {}", source.stack, show::summary(source)));
    }
    lines
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::PreviewRemains;

    use super::*;

    fn source(stack: &str, state: GitSourceState) -> GitSource {
        let (id, stack) = (format!("{stack}-id"), stack.to_owned());
        GitSource { id, stack, state: state.into(), ..GitSource::default() }
    }

    fn preview(branch: &str, state: GitSourceState, details: GitPreview) -> GitSource {
        let (parent, parent_id) = ("shop".to_owned(), "shop-id".to_owned());
        let preview = Some(GitPreview { parent, parent_id, branch: branch.to_owned(), ..details });
        GitSource { preview, ..source(&format!("preview-{branch}"), state) }
    }

    /// Returns a source with a running, a failed and a removed preview, and a waiting branch.
    fn overview() -> Overview {
        let previews = GitPreviews { waiting: vec!["d".to_owned()], ..GitPreviews::default() };
        let running = GitPreview { url: "https://a.test".to_owned(), ..GitPreview::default() };
        let node_ids = vec!["id1".to_owned(), "id2".to_owned()];
        let removed = GitPreview {
            removal: "its branch was deleted".to_owned(),
            remains: Some(PreviewRemains { node_ids, volumes: Vec::new() }),
            ..GitPreview::default()
        };

        let sources = vec![
            preview("a", GitSourceState::Synced, running),
            preview("b", GitSourceState::Failed, GitPreview::default()),
            preview("c", GitSourceState::Synced, removed),
            GitSource { previews: Some(previews), ..source("shop", GitSourceState::Synced) },
            source("staging", GitSourceState::Failed),
        ];
        Overview { sources, node_names: BTreeMap::from([("id1".to_owned(), "w1".to_owned())]) }
    }

    #[test]
    fn source_lists_only_its_own_previews() {
        let overview = overview();
        let shop = "Previews:\n - a (preview-a): synced, https://a.test\n - b (preview-b): failed\n \
                    - c (preview-c): removing, because its branch was deleted; waiting for w1, id2 \
                    to delete its data\nWaiting branches:\n - d\n";
        for (stack, expected) in [("shop", shop), ("staging", "")] {
            let mut page = DetailView::default();
            overview.describe_previews(&mut page, overview.source(stack).unwrap());
            assert_eq!(page.into_text(), expected);
        }
    }

    #[test]
    fn notes_tell_a_removed_preview_from_one_that_is_not_deployed() {
        let notes = overview().notes(|stack| !["preview-b", "preview-c"].contains(&stack));
        let expected = [
            "Stack preview-b is not deployed from Git yet (failed)",
            "Removing preview-c, because its branch was deleted; waiting for w1",
            "Stack shop has reached its --preview-limit. These branches wait: d",
        ];
        assert_eq!(notes.len(), expected.len(), "{notes:?}");
        for (note, start) in notes.iter().zip(expected) {
            assert!(note.starts_with(start), "{note}");
        }
    }

    #[test]
    fn rows_show_the_branch_the_url_and_a_removal() {
        let overview = overview();
        for (stack, expected) in [
            ("preview-a", ["synced", "shop (a)", "https://a.test"]),
            ("preview-c", ["removing", "shop (c)", ""]),
            ("shop", ["synced", "", ""]),
        ] {
            let row = row(overview.source(stack).unwrap());
            assert_eq!(["State", "PreviewOf", "URL"].map(|name| row.cell(name)), expected);
        }
    }

    #[test]
    fn status_names_no_failed_preview() {
        let expected = ["Git:       1/2 synced, 3 previews", "           staging: failed"];
        assert_eq!(status_lines(&overview().sources), expected);
    }
}
