//! Filters for image listings.

use shoal_proto::spec::image_name;
use shoal_proto::v1::ImageSummary;

use super::{Filter, FilterError, has_label, parse_bool, passes_filters, wildcard};

/// The key of the filter that matches image names.
pub const REFERENCE: &str = "reference";

/// Parses a filter for image listings.
///
/// # Errors
/// Fails if the key is unknown or the value is invalid for the key.
pub fn parse(text: &str) -> Result<Filter, FilterError> {
    let filter = Filter::parse(text, &[REFERENCE, "dangling", "label", "before", "since"])?;
    if filter.key == "dangling" { filter.boolean() } else { Ok(filter) }
}

/// Returns the sorted tags of `images` that belong to `repository`.
pub fn repository_tags(images: &[ImageSummary], repository: &str) -> Vec<String> {
    let repository = image_name::repository(repository);
    let mut tags: Vec<String> = images.iter().flat_map(|image| image.tags.clone()).collect();
    tags.retain(|tag| image_name::repository(tag) == repository);
    tags.sort();
    tags
}

/// Retains the matching images. A `reference` filter also drops their non-matching names. A
/// `label` filter needs a listing with details.
///
/// # Errors
///
/// Returns an error if a `before` or `since` filter names an unknown image.
pub fn retain_matching(
    filters: &[Filter],
    images: &mut Vec<ImageSummary>,
) -> Result<(), FilterError> {
    let time = |image: &ImageSummary| image.created.map(|at| (at.seconds, at.nanos));
    // Look up the creation time of each image that a `before` or `since` filter names.
    let mut times = Vec::new();
    for Filter { key, value } in
        filters.iter().filter(|filter| ["before", "since"].contains(&filter.key))
    {
        let found = images.iter().find(|image| matches_name(image, value));
        let found = found.ok_or_else(|| FilterError::NotFound {
            key,
            kind: "image",
            name: value.clone(),
        })?;
        times.push((value.clone(), time(found)));
    }
    let time_of = |name: &str| times.iter().find(|(own, _)| own == name).and_then(|(_, at)| *at);

    let references: Vec<&Filter> =
        filters.iter().filter(|filter| filter.key == REFERENCE).collect();
    images.retain_mut(|image| {
        if !references.is_empty() && !retain_names(image, &references) {
            return false;
        }

        let created = time(image);
        passes_filters(filters, |Filter { key, value }| match *key {
            "dangling" => parse_bool(value) == Some(image.tags.is_empty()),
            "label" => has_label(&image.labels, value),
            "before" => created < time_of(value),
            "since" => created > time_of(value),
            _ => true,
        })
    });
    Ok(())
}

/// Removes the tags and digests that match none of `references`. Returns whether any remain.
fn retain_names(image: &mut ImageSummary, references: &[&Filter]) -> bool {
    image.tags.retain(|tag| references.iter().any(|filter| matches_reference(&filter.value, tag)));
    // Match digests by repository.
    image.digests.retain(|digest| {
        let repository = digest.split('@').next().unwrap_or_default();
        references.iter().any(|filter| wildcard(&filter.value, repository))
    });
    !image.tags.is_empty() || !image.digests.is_empty()
}

fn matches_name(image: &ImageSummary, name: &str) -> bool {
    let id = image.id.strip_prefix("sha256:").unwrap_or(&image.id);
    let by_id = name.len() >= 4 && id.starts_with(name.strip_prefix("sha256:").unwrap_or(name));
    by_id || image.tags.iter().any(|tag| matches_reference(name, tag))
}

/// Returns whether `pattern` matches `tag`. A pattern without a tag matches every tag.
fn matches_reference(pattern: &str, tag: &str) -> bool {
    let name = tag.rsplit_once(':').map_or(tag, |(name, _)| name);
    wildcard(pattern, tag) || wildcard(pattern, name)
}

#[cfg(test)]
mod tests {
    use shoal_proto::Timestamp;

    use super::*;

    #[test]
    fn repository_names_are_normalized() {
        let tags = ["app:2", "app:1", "team/app:1", "host:5000/app:1"].map(String::from).into();
        let images = [ImageSummary { tags, ..ImageSummary::default() }];
        assert_eq!(repository_tags(&images, "docker.io/library/app"), ["app:1", "app:2"]);
        assert_eq!(repository_tags(&images, "host:5000/app"), ["host:5000/app:1"]);
    }

    #[test]
    fn filters_by_reference_age_and_dangling() {
        let image = |id: &str, tags: &[&str], seconds| ImageSummary {
            id: format!("sha256:{id}"),
            tags: tags.iter().map(|&tag| tag.to_owned()).collect(),
            created: Some(Timestamp { seconds, nanos: 0 }),
            ..ImageSummary::default()
        };
        let shown = |filters: &[&str]| {
            let filters: Vec<Filter> = filters.iter().map(|text| parse(text).unwrap()).collect();
            let mut images = vec![
                image("aaaa", &["app:1", "app:2"], 3),
                image("bbbb", &["localhost:5000/web:1"], 2),
                image("cccc", &[], 1),
            ];
            retain_matching(&filters, &mut images).unwrap();
            images.iter().map(|image| image.tags.join("+")).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(shown(&["reference=app"]), "app:1+app:2");
        assert_eq!(shown(&["reference=app:1"]), "app:1");
        assert_eq!(shown(&["reference=*:1"]), "app:1");
        assert_eq!(shown(&["reference=localhost:5000/*"]), "localhost:5000/web:1");
        assert_eq!(shown(&["dangling=true"]), "");
        assert_eq!(shown(&["dangling=false"]), "app:1+app:2 localhost:5000/web:1");
        assert_eq!(shown(&["since=bbbb"]), "app:1+app:2");
        assert!(retain_matching(&[parse("since=x").unwrap()], &mut Vec::new()).is_err());
        let digest = "app@sha256:0".to_owned();
        let mut images = vec![ImageSummary { digests: vec![digest], ..image("aaaa", &["x:1"], 3) }];
        retain_matching(&[parse("reference=x").unwrap()], &mut images).unwrap();
        assert!(images[0].digests.is_empty(), "the digest belongs to another repository");
    }
}
