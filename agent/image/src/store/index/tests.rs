use super::*;

fn digest(seed: &str) -> Digest {
    Digest::of(seed.as_bytes())
}

fn name(text: &str) -> Reference {
    text.parse().unwrap()
}

/// Creates an index with the given image IDs and names, each with its own manifest.
fn index(images: &[(&str, &[&str])]) -> Index {
    let mut index = Index::default();
    for (id, names) in images {
        let record = Record {
            manifest: digest(&format!("manifest {id}")),
            documents: ["manifest", "index"].map(|kind| digest(&format!("{kind} {id}"))).into(),
            layers: vec![digest("layer")],
            size: 1,
            signatures: BTreeMap::new(),
            created: None,
            retention: Retention::default(),
            owners: Some(Owners::public()),
            platform: "linux/amd64".parse().unwrap(),
        };
        let names: Vec<_> = names.iter().map(|text| name(text)).collect();
        index.insert(digest(id), record, &names, &digest(&format!("manifest {id}")));
    }
    index
}

fn free(_: &Digest) -> Vec<String> {
    Vec::new()
}

#[test]
fn an_image_is_found_by_every_name_that_it_has() {
    let pinned = format!("nginx@{}", digest("index a"));
    let index = index(&[("a", &["nginx:1", &pinned]), ("b", &["other/nginx"])]);
    let a = digest("a");
    let manifest = digest("manifest a");
    for text in [
        "nginx:1",
        "docker.io/library/nginx:1",
        &pinned,
        &format!("nginx:9@{}", digest("index a")),
        &format!("nginx@{manifest}"),
        manifest.as_str(),
        a.as_str(),
        a.hex(),
        a.short(),
        &a.as_str()[..20],
    ] {
        assert_eq!(index.find(text).unwrap(), Some(a.clone()), "{text}");
    }
    for text in ["nginx", "nginx:2", &format!("other/nginx@{manifest}"), "0000"] {
        assert_eq!(index.find(text).unwrap(), None, "{text}");
    }
    assert!(index.find("No Name").is_err());
}

#[test]
fn tag_cannot_shadow_short_id() {
    let short = digest("a").short().to_owned();
    let prefixed = format!("sha256:{short}");
    let index = index(&[("a", &[]), ("b", &[&short, &prefixed])]);
    for text in [&short, &prefixed] {
        assert_eq!(index.find(text).unwrap(), Some(digest("a")), "{text}");
    }
}

#[test]
fn shared_id_prefix_is_ambiguous() {
    let names: Vec<String> = (0..40).map(|n| n.to_string()).collect();
    let images: Vec<(&str, &[&str])> = names.iter().map(|n| (n.as_str(), &[][..])).collect();
    let index = index(&images);
    let first = &digest("0").hex()[..1].to_owned();
    assert!(matches!(index.find(first), Err(ImageError::Ambiguous { .. })));
}

#[test]
fn a_tag_moves_and_leaves_the_old_image_without_a_name() {
    let mut index = index(&[("a", &["x"]), ("b", &["x"])]);
    assert_eq!(index.find("x").unwrap(), Some(digest("b")));
    assert_eq!(index.names_of(&digest("a")), (vec![], vec![]));
    let removed = index.remove(digest("a").hex(), false, free).unwrap();
    assert_eq!(removed, Removed { untagged: vec![], deleted: vec![digest("a")] });
}

#[test]
fn removing_last_tag_deletes_image_and_digests() {
    let pinned = format!("x@{}", digest("index a"));
    let mut index = index(&[("a", &["x:1", "x:2", &pinned])]);
    let removed = index.remove("x:1", false, free).unwrap();
    assert_eq!(removed, Removed { untagged: vec!["x:1".into()], deleted: vec![] });
    let removed = index.remove("x:2", false, free).unwrap();
    assert_eq!(removed.untagged, ["x:2".to_owned(), pinned]);
    assert_eq!(removed.deleted, [digest("a")]);
    assert_eq!(index, Index::default());
    assert!(matches!(index.remove("x:2", true, free), Err(ImageError::NotFound(_))));
}

#[test]
fn an_id_with_names_in_two_repositories_needs_force() {
    let mut index = index(&[("a", &["x", "y"])]);
    let id = digest("a");
    assert!(matches!(index.remove(id.short(), false, free), Err(ImageError::SeveralNames { .. })));
    assert_eq!(index.remove(id.short(), true, free).unwrap().deleted, [id]);
}

#[test]
fn an_image_in_use_can_lose_names_but_not_the_last_without_force() {
    let mut index = index(&[("a", &["x:1", "x:2"])]);
    let used = |_: &Digest| vec!["task-1".to_owned()];
    assert!(index.remove("x:1", false, used).is_ok());
    let error = index.remove("x:2", false, used).unwrap_err();
    assert!(error.to_string().contains("task-1"), "{error}");
    assert!(index.find("x:2").unwrap().is_some());
    assert!(index.remove("x:2", true, used).is_ok());
}

#[test]
fn index_round_trips() {
    let mut index = index(&[("a", &["x", "localhost:5000/y:1"]), ("b", &["z"])]);
    for (id, created) in [("a", "0001-01-01T00:00:00Z"), ("b", "9999-12-30T00:00:00Z")] {
        index.images.get_mut(&digest(id)).unwrap().created = Some(created.parse().unwrap());
    }
    let text = serde_json::to_vec(&index).unwrap();
    assert_eq!(Index::read(&text).unwrap(), index);
    assert!(Index::read(&text[1..]).is_err());
    let other = Index::read(br#"{"version":1,"images":[]}"#).unwrap_err().to_string();
    assert!(other.contains("another version") && !other.contains("damaged"), "{other}");
}

#[test]
fn adopt_does_not_take_tag_from_local_build() {
    let pinned = format!("app@{}", digest("index a"));
    let mut index = index(&[("a", &[&pinned]), ("made here", &["own:1"])]);
    let id = |text: &str| index.find(text).unwrap();
    assert_eq!((id("app:1"), id("own:1")), (None, Some(digest("made here"))));
    index.adopt(&name("app:1"), digest("a"), digest("index a"));
    index.adopt(&name("own:1"), digest("a"), digest("index a"));
    let id = |text: &str| index.find(text).unwrap();
    assert_eq!((id("app:1"), id("own:1")), (Some(digest("a")), Some(digest("made here"))));
    assert_eq!(index.digest_at_registry(&name("app:1")), Some(digest("index a")));
    assert_eq!(index.digest_at_registry(&name("own:1")), None);
    // An adopted tag can be adopted again.
    index.adopt(&name("app:1"), digest("made here"), digest("manifest made here"));
    assert_eq!(index.find("app:1").unwrap(), Some(digest("made here")));
}

#[test]
fn exact_lookup_rejects_id_prefix() {
    let (index, id) = (index(&[("a", &["app:1"])]), digest("a"));
    for whole in ["app:1", id.as_str(), id.hex()] {
        assert_eq!(index.find_exact(whole).as_ref(), Some(&id), "{whole}");
    }
    assert_eq!(index.find_exact(&id.hex()[..2]), None);
}

#[test]
fn owners_of_old_images_follow_their_names() {
    let images: [(&str, &[&str]); 5] = [
        ("built", &["bank-db:1"]),
        ("own", &["shop-web:1"]),
        ("imported", &["busybox:1"]),
        ("pulled", &["bank:1"]),
        ("untagged", &[]),
    ];
    let mut index = index(&images);
    index.set_pulled(&name("bank:1"), SystemTime::now());
    index.images.values_mut().for_each(|image| image.owners = None);
    index.infer_owners();
    let reader = shoal_proto::v1::ImageReader {
        stacks: vec!["shop".to_owned()],
        other_stacks: vec!["bank".to_owned()],
        ..Default::default()
    };
    let is_permitted = |id: Digest| index.owners(&id).unwrap().permit(&reader, &id);
    assert_eq!(images.map(|(id, _)| is_permitted(digest(id))), [false, true, true, true, false]);
}
