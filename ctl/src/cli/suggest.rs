//! Suggests similar names when an object is not found.

use shoal_proto::StatusExt;
use shoal_proto::text::suggest;
use shoal_proto::v1::{ErrorReason, ListServicesRequest};
use tonic::Status;

use super::completion::list_names;
use crate::client::Client;

/// Maximum number of suggestions.
pub(crate) const MAX_SUGGESTIONS: usize = 3;

/// Returns a hint such as `did you mean shop_app?` if `status` reports a missing object.
pub(crate) async fn hint(client: &mut Client, status: &Status) -> Option<String> {
    let missing = status.error_info().filter(|info| info.reason == ErrorReason::NotFound)?;
    let (kind, name) = (missing.kind.as_str(), missing.name.as_str());
    let mut known = list_names(client, &kind.to_uppercase()).await.ok()?;
    if kind == "container" {
        // Containers can also be addressed by service name.
        let services = client.list(ListServicesRequest::default()).await;
        let services = services.unwrap_or_default();
        let service = services.into_iter().map(|summary| summary.service.unwrap_or_default());
        known.extend(service.map(|service| service.spec.unwrap_or_default().name));
    }
    let near = similar_names(name, known);
    (!near.is_empty()).then(|| format!("did you mean {}?", near.join(", ")))
}

/// Returns the known names whose last component is `name`, or else those within a small edit
/// distance.
fn similar_names(name: &str, mut known: Vec<String>) -> Vec<String> {
    known.sort();
    known.dedup();
    let is_last = |candidate: &&String| {
        let rest = candidate.strip_suffix(name);
        rest.is_some_and(|rest| rest.ends_with(['_', '-', '.', '/']))
    };
    let mut found: Vec<String> = known.iter().filter(is_last).cloned().collect();
    if found.is_empty() {
        let max_distance = if name.chars().count() > 4 { 2 } else { 1 };
        let is_near = |candidate: &String| suggest::edit_distance(name, candidate) <= max_distance;
        found = known.into_iter().filter(is_near).collect();
    }
    found.truncate(MAX_SUGGESTIONS);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_by_suffix_or_edit_distance() {
        let known = ["shop_app", "shop_web", "blog_app", "db"].map(str::to_owned).to_vec();
        assert_eq!(similar_names("app", known.clone()), ["blog_app", "shop_app"]);
        assert_eq!(similar_names("shop_wbe", known.clone()), ["shop_web"]);
        assert_eq!(similar_names("dc", known.clone()), ["db"]);
        assert_eq!(similar_names("bd", known.clone()), ["db"]);
        assert!(similar_names("mail", known).is_empty());
    }
}
