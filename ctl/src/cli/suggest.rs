//! Suggests similar names when an object is not found.

use shoal_proto::StatusExt;
use shoal_proto::text::suggest;
use shoal_proto::v1::{ErrorReason, ListServicesRequest};
use tonic::Status;

use super::completion::of_kind;
use crate::client::Client;

/// Maximum number of suggestions.
pub(crate) const MOST: usize = 3;

/// Returns a hint such as `did you mean shop_app?` if `status` reports a missing object.
pub(crate) async fn hint(client: &mut Client, status: &Status) -> Option<String> {
    let missing = status.error_info().filter(|info| info.reason() == ErrorReason::NotFound)?;
    let (kind, name) = (missing.kind.as_str(), missing.name.as_str());
    let mut known = of_kind(client, &kind.to_uppercase()).await.ok()?;
    if kind == "container" {
        // Containers can also be addressed by service name.
        let services = client.control.list_services(ListServicesRequest::default()).await;
        let services = services.map(|found| found.into_inner().services).unwrap_or_default();
        let service = services.into_iter().map(|one| one.service.unwrap_or_default());
        known.extend(service.map(|one| one.spec.unwrap_or_default().name));
    }
    let near = alike(name, known);
    (!near.is_empty()).then(|| format!("did you mean {}?", near.join(", ")))
}

/// Returns the known names whose last component is `name`, or else those within a small edit
/// distance.
fn alike(name: &str, mut known: Vec<String>) -> Vec<String> {
    known.sort();
    known.dedup();
    let is_last = |one: &&String| {
        let rest = one.strip_suffix(name);
        rest.is_some_and(|rest| rest.ends_with(['_', '-', '.', '/']))
    };
    let mut found: Vec<String> = known.iter().filter(is_last).cloned().collect();
    if found.is_empty() {
        let most = if name.chars().count() > 4 { 2 } else { 1 };
        let is_near = |one: &String| suggest::slips(name, one) <= most;
        found = known.into_iter().filter(is_near).collect();
    }
    found.truncate(MOST);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_by_suffix_or_edit_distance() {
        let known = ["shop_app", "shop_web", "blog_app", "db"].map(str::to_owned).to_vec();
        assert_eq!(alike("app", known.clone()), ["blog_app", "shop_app"]);
        assert_eq!(alike("shop_wbe", known.clone()), ["shop_web"]);
        assert_eq!(alike("dc", known.clone()), ["db"]);
        assert_eq!(alike("bd", known.clone()), ["db"]);
        assert!(alike("mail", known).is_empty());
    }
}
