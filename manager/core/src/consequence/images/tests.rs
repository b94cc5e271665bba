//! Tests of the findings about the volumes that images declare.

use shoal_proto::v1::StackSpec;

use super::*;
use crate::consequence::data::tests::{Site, app, asked, container, request};
use crate::rules::origin::Origin;

fn database(tag: &str, mounts: &[&str]) -> StackSpec {
    let mut spec = app(mounts);
    container(&mut spec).image = format!("db:{tag}");
    spec
}

fn site() -> Site {
    let images = [("db:17", "/db/data"), ("db:17.1", "/db/data"), ("db:18", "/db")];
    let images = images.map(|(image, path)| (image.to_owned(), vec![path.to_owned()]));
    Site { images: Some(images.into()), ..Site::new() }
}

#[test]
fn image_that_moves_its_volume_asks_once_there_is_data() {
    for (mounts, anonymous_volumes, expected) in
        [(&[][..], 1, "anonymous-volume"), (&["app_data:/db/data"], 0, "other-data")]
    {
        let mut site = site().deployed(&request(&database("17", mounts)));
        assert_eq!(asked(site.review_update(&database("18", mounts))), "");

        let mut site = site.started(anonymous_volumes);
        // The image of version 19 cannot be read.
        for (tag, expected) in [("18", expected), ("17.1", ""), ("19", "")] {
            let spec = database(tag, mounts);
            assert_eq!(asked(site.review_deploy(Origin::Deploy, &request(&spec))), expected);
            assert_eq!(asked(site.review_update(&spec)), expected);
        }
    }
}

#[test]
fn image_that_moves_its_volume_inside_a_named_volume_asks() {
    let mounts = &["app_data:/db"];
    let mut site = site().deployed(&request(&database("17", mounts))).started(0);
    assert_eq!(site.review_update(&database("17.1", mounts)), Default::default());
    assert_eq!(asked(site.review_update(&database("18", mounts))), "other-data");
}

#[test]
fn only_changed_services_with_data_are_inspected() {
    let inspected = |site: &Site, spec: StackSpec| {
        let specs: Vec<_> = spec.services.iter().flat_map(|declared| &declared.spec).collect();
        images_to_inspect(&site.cluster.store, Some("app"), &specs).len()
    };
    let mounts = &["app_data:/db/data"];
    assert_eq!(inspected(&site(), database("17", &[])), 0);
    assert_eq!(inspected(&site(), database("17", mounts)), 0);

    let site = site().deployed(&request(&database("17", mounts)));
    assert_eq!(inspected(&site, database("17", mounts)), 0);
    assert_eq!(inspected(&site, database("18", mounts)), 2);
}
