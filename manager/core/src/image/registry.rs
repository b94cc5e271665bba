//! Metadata of the cluster registry. Manifests and tags are stored as payloads named after their
//! reference; blobs are stored on the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::v1::PayloadKind;

use crate::store::{Changes, Object, Payload, Store};

/// Manifest label that holds the media type.
pub const MEDIA_TYPE: &str = "media-type";
/// Manifest label that holds the digest of the subject, such as the image that a signature refers
/// to.
pub const SUBJECT: &str = "subject";
/// Manifest label that holds the space-separated digests of an index's child manifests.
pub const MANIFESTS: &str = "manifests";

/// Maximum size of a manifest in bytes (distribution-spec 1.1, "Pushing Manifests").
pub const MAX_MANIFEST_BYTES: usize = 4 << 20;
/// Maximum size of a tag or registry user payload in bytes.
pub(crate) const MAX_RECORD_BYTES: usize = 1024;
/// Maximum length of a manifest or tag name in bytes.
const MAX_NAME_LEN: usize = 512;

/// Returns whether `name` has the form of a manifest or tag payload name. The registry server
/// enforces the full reference grammar.
pub(crate) fn is_name(kind: PayloadKind, name: &str) -> bool {
    let mark = if kind == PayloadKind::Manifest { '@' } else { ':' };
    let is_plain = |part: &str| {
        let is_letter = |b: u8| b.is_ascii_alphanumeric() || b"._-/:".contains(&b);
        !part.is_empty() && part.bytes().all(is_letter)
    };
    let parts = name.split_once(mark);
    name.len() <= MAX_NAME_LEN && parts.is_some_and(|(name, rest)| is_plain(name) && is_plain(rest))
}

/// Records the removal of manifests that are not referenced by a tag, a current or past service
/// revision, or a retained manifest. Referrers of retained manifests are kept. Returns the removed
/// names.
pub fn prune(store: &Store, changes: &mut Changes) -> Vec<String> {
    let of = |kind| store.payloads().filter(move |payload| payload.kind() == kind);
    let mut unreferenced: BTreeMap<&str, &Arc<Payload>> =
        of(PayloadKind::Manifest).map(|manifest| (manifest.spec.name.as_str(), manifest)).collect();
    let tagged: BTreeSet<String> = of(PayloadKind::Tag).filter_map(|tag| tagged(tag)).collect();
    let used = used(store);
    let is_named = |name: &str| {
        tagged.contains(name)
            || name.split_once('@').is_some_and(|(_, digest)| used.contains(digest))
    };

    // Take every reachable manifest out of `unreferenced`. The rest is garbage.
    let mut to_visit: Vec<String> =
        unreferenced.keys().filter(|name| is_named(name)).map(|&name| name.to_owned()).collect();
    while let Some(name) = to_visit.pop() {
        let Some(retained) = unreferenced.remove(name.as_str()) else { continue };
        let Some((repository, digest)) = name.split_once('@') else { continue };
        let children = retained.spec.labels.get(MANIFESTS).map(String::as_str).unwrap_or_default();
        to_visit.extend(children.split_whitespace().map(|child| format!("{repository}@{child}")));
        let is_referrer = |manifest: &Payload| {
            manifest.spec.labels.get(SUBJECT).is_some_and(|subject| subject == digest)
                && manifest.spec.name.starts_with(&format!("{repository}@"))
        };
        to_visit.extend(
            unreferenced
                .values()
                .filter(|manifest| is_referrer(manifest))
                .map(|manifest| manifest.spec.name.clone()),
        );
    }

    unreferenced
        .values()
        .for_each(|manifest| changes.delete(&Object::Payload(Arc::clone(manifest))));
    unreferenced.into_keys().map(str::to_owned).collect()
}

/// Returns the name of the manifest that a tag points to.
fn tagged(tag: &Payload) -> Option<String> {
    let (repository, _) = tag.spec.name.split_once(':')?;
    Some(format!("{repository}@{}", std::str::from_utf8(&tag.data).ok()?))
}

/// Returns the image digests that services are pinned to. Names are ignored, because a registry may
/// have several host names.
fn used(store: &Store) -> BTreeSet<&str> {
    let images = store.retained_specs().filter_map(|spec| {
        let container = spec.task.as_ref()?.container.as_ref()?;
        container.image.split_once('@').map(|(_, digest)| digest)
    });
    images.collect()
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::PayloadSpec;

    use super::*;
    use crate::deploy::{create_service, update_service};
    use crate::secrets_configs;
    use crate::testing::{Cluster, service_spec};

    fn digest(letter: char) -> String {
        format!("sha256:{}", String::from(letter).repeat(64))
    }

    fn store_payload(
        cluster: &mut Cluster,
        kind: PayloadKind,
        name: &str,
        label: (&str, &str),
        data: &str,
    ) {
        let labels = [(label.0.to_owned(), label.1.to_owned())].into();
        let name = name.to_owned();
        let spec = PayloadSpec { kind: kind.into(), name, labels, ..PayloadSpec::default() };
        let (created, changes) = cluster.propose(|store, context, changes| {
            secrets_configs::create(store, spec, data.as_bytes(), context, changes)
        });
        created.unwrap();
        cluster.apply(changes);
    }

    #[test]
    fn prunes_unreferenced_manifests() {
        let mut cluster = Cluster::default();
        let at = |letter| format!("team/app@{}", digest(letter));
        let mut manifest = |letter, label: (&str, &str)| {
            store_payload(&mut cluster, PayloadKind::Manifest, &at(letter), label, "{}");
        };
        // a-c: an index, its image and a signature. d: used by an old revision. e-f: unreferenced.
        let inner = format!("{} {}", digest('b'), digest('9'));
        manifest('a', (MANIFESTS, &inner));
        manifest('b', (MEDIA_TYPE, "x"));
        manifest('c', (SUBJECT, &digest('b')));
        manifest('d', (MEDIA_TYPE, "x"));
        manifest('e', (MEDIA_TYPE, "x"));
        manifest('f', (SUBJECT, &digest('e')));
        store_payload(
            &mut cluster,
            PayloadKind::Tag,
            "team/app:1",
            (MEDIA_TYPE, "x"),
            &digest('a'),
        );
        let spec = |image: String| {
            let mut spec = service_spec("web", 1);
            spec.task.get_or_insert_default().container.get_or_insert_default().image = image;
            spec
        };
        let had = spec(format!("registry.lan/app:1@{}", digest('d')));
        let created =
            cluster.commit(|store, context, changes| create_service(store, had, context, changes));
        created.unwrap();
        let has = spec("app:2".to_owned());
        let changed = cluster.commit(|store, context, changes| {
            let service = store.service_by_name("web").unwrap();
            update_service(store, service, 0, has, context, changes)
        });
        changed.unwrap();
        let (gone, changes) = cluster.propose(|store, _, changes| prune(store, changes));
        assert_eq!(gone, [at('e'), at('f')]);
        cluster.apply(changes);
        assert_eq!(cluster.propose(|store, _, changes| prune(store, changes)).0, [""; 0]);
    }

    #[test]
    fn validates_manifest_and_tag_names() {
        for (kind, name, is_fine) in [
            (PayloadKind::Tag, "team/app:1.0", true),
            (PayloadKind::Tag, "team/app", false),
            (PayloadKind::Tag, "team/app:a b", false),
            (PayloadKind::Manifest, "app@sha256:00", true),
            (PayloadKind::Manifest, "app:1", false),
            (PayloadKind::Manifest, "@sha256:00", false),
        ] {
            assert_eq!(is_name(kind, name), is_fine, "{name}");
        }
    }
}
