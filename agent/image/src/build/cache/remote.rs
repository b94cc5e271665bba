//! Imports and exports the build cache through registries, as images that map steps to their
//! layers.
//!
//! `type=inline` embeds the records in the built image, like BuildKit but in Shoal's own format.
//! `type=registry` pushes a dedicated image with the layers of all steps. `--cache-from` reads
//! both.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use shoal_lock::Mutex;
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::{BuildSpec, BuildWarning};

use crate::build::error::BuildError;
use crate::build::output::BuiltImage;
use crate::build::progress::Reporter;
use crate::build::solve::builtin_args;
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::image::Image;
use crate::oci::manifest::MAX_LAYERS;
use crate::oci::owners::Owners;
use crate::oci::reference::Reference;
use crate::registry::RegistryCredentials;
use crate::store::assemble::{Documents, base_config};
use crate::store::{ImageStore, Inner, Lease, StepResult};

/// The image config key that holds the cache records.
const CONFIG_KEY: &str = "shoal.build.steps";

/// A step result and its cache keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::build) struct CacheRecord {
    pub(in crate::build) keys: Vec<Digest>,
    pub(in crate::build) result: StepResult,
}

/// The cache records collected during a build.
pub(in crate::build) type CacheRecords = Arc<Mutex<Vec<CacheRecord>>>;

/// Step results imported from cache images. They cannot be verified, so only the importing build
/// uses them. This prevents cache poisoning of other builds.
#[derive(Default)]
pub(in crate::build) struct ImportedCache {
    results: BTreeMap<Digest, Arc<StepResult>>,
    operations: BTreeSet<Digest>,
    /// Leases that protect the imported layers from garbage collection.
    leases: Vec<Lease>,
}

impl ImportedCache {
    /// Returns the result for the first key that has one.
    pub(in crate::build) fn find(&self, keys: &[Digest]) -> Option<StepResult> {
        keys.iter().find_map(|key| self.results.get(key).map(|result| StepResult::clone(result)))
    }

    /// Returns whether this operation was imported for any inputs.
    pub(in crate::build) fn knows_step(&self, operation: &Digest) -> bool {
        self.operations.contains(operation)
    }

    /// Adds the records of a cache image. Existing entries take precedence.
    fn add(&mut self, (steps, lease): (Vec<CacheRecord>, Lease)) {
        for CacheRecord { keys, result } in steps {
            self.operations.insert(result.about.clone());
            let result = Arc::new(result);
            for key in keys {
                self.results.entry(key).or_insert_with(|| Arc::clone(&result));
            }
        }
        self.leases.push(lease);
    }
}

/// The remote cache sources and destinations of a build.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::build) struct RemoteCache {
    from: Vec<Reference>,
    to: Vec<Target>,
    inline: bool,
}

/// A `--cache-to` destination.
#[derive(Debug, PartialEq, Eq)]
struct Target {
    name: Reference,
    /// Whether an export failure is only a warning (`ignore-error=true`).
    is_optional: bool,
}

impl RemoteCache {
    /// Parses `--cache-from` and `--cache-to`.
    pub(in crate::build) fn read(spec: &BuildSpec) -> Result<Self, BuildError> {
        let mut cache = Self { inline: builtin_args::uses_inline_cache(spec), ..Self::default() };
        for text in &spec.cache_from {
            match Entry::read(text)? {
                Entry { kind, name: Some(name), .. } if kind != "inline" => {
                    cache.from.push(name);
                }
                _ => {
                    return Err(unsupported(
                        "--cache-from",
                        text,
                        "type=registry,ref=NAME or an image name",
                    ));
                }
            }
        }

        for text in &spec.cache_to {
            match Entry::read(text)? {
                Entry { kind: "inline", name: None, .. } => cache.inline = true,
                Entry { kind: "registry", name: Some(name), is_optional } => {
                    cache.to.push(Target { name, is_optional });
                }
                _ => {
                    let expected = "type=inline or type=registry,ref=NAME";
                    return Err(unsupported("--cache-to", text, expected));
                }
            }
        }
        Ok(cache)
    }

    /// Returns the registries that the cache is imported from or exported to.
    pub(in crate::build) fn registries(&self) -> std::collections::BTreeSet<String> {
        let names = self.from.iter().chain(self.to.iter().map(|target| &target.name));
        names.map(|name| name.registry().to_owned()).collect()
    }

    /// Pulls and loads the `--cache-from` images. Failures are reported as warnings.
    pub(in crate::build) async fn import(
        &self,
        store: &ImageStore,
        credentials: &RegistryCredentials,
        report: &Reporter,
    ) -> ImportedCache {
        let mut imported = ImportedCache::default();
        for name in &self.from {
            let local = store.resolve(&name.familiar()).await.ok().flatten();
            let pulled = match local.filter(|_| store.shadows_official_image(name)) {
                Some(image) => {
                    store.authorize(&image.id, &name.familiar(), credentials).await.map(|()| image)
                }
                None => store.pull(name, &Platform::host(), credentials, |_| ()).await,
            };

            let loaded = match pulled {
                Ok(image) => {
                    store
                        .blocking("the build cache", move |store| read_records(store, &image))
                        .await
                }
                Err(error) => Err(error),
            };

            match loaded {
                Ok(steps) => imported.add(steps),
                Err(error) => {
                    let message = format!("--cache-from {}: {error}", name.familiar());
                    report.warn(BuildWarning { message, ..BuildWarning::default() }).await;
                }
            }
        }
        imported
    }

    /// Embeds the cache records for the image's layers in its config, if inline caching is enabled.
    pub(in crate::build) fn add_inline(&self, image: &mut BuiltImage, records: &CacheRecords) {
        if !self.inline {
            return;
        }
        let mut steps = sorted_records(records);
        steps.retain(|step| {
            step.result.layer.as_ref().is_none_or(|layer| image.layers.contains(layer))
        });
        if let Ok(Value::Object(mut config)) = serde_json::from_slice(&image.config.1) {
            config.insert(CONFIG_KEY.to_owned(), json!(steps));
            let bytes: Bytes = Value::from(config).to_string().into();
            image.config = (Digest::of(&bytes), bytes);
        }
    }

    /// Pushes the results of all steps to the `--cache-to` registries.
    pub(in crate::build) async fn export(
        &self,
        store: &ImageStore,
        credentials: &RegistryCredentials,
        records: &CacheRecords,
        owners: &Owners,
        report: &Reporter,
    ) -> Result<(), BuildError> {
        for Target { name, is_optional } in &self.to {
            let steps = sorted_records(records);
            let image_name = name.clone();
            let owners = owners.clone();
            let keep =
                move |store: &Arc<Inner>| store_cache_image(store, steps, &image_name, owners);
            let sent = async {
                store.blocking("the build cache", keep).await?;
                store.push(name, credentials, |_| ()).await
            };

            let Err(source) = sent.await else { continue };
            let error = BuildError::Cache { name: name.familiar(), source: Box::new(source) };
            if !is_optional {
                return Err(error);
            }
            let message = error.to_string();
            report.warn(BuildWarning { message, ..BuildWarning::default() }).await;
        }
        Ok(())
    }
}

/// Returns the records sorted and deduplicated, so that the order does not depend on stage timing.
fn sorted_records(records: &CacheRecords) -> Vec<CacheRecord> {
    let mut all = records.lock().clone();
    all.sort_by(|a, b| a.keys.cmp(&b.keys));
    all.dedup_by(|a, b| a.keys == b.keys);
    all
}

/// A parsed cache option: `NAME` or `type=TYPE,ref=NAME`.
struct Entry<'a> {
    kind: &'a str,
    name: Option<Reference>,
    is_optional: bool,
}

impl<'a> Entry<'a> {
    fn read(text: &'a str) -> Result<Self, BuildError> {
        let mut kind = "registry";
        let mut name = None;
        let mut is_optional = false;
        if !text.contains('=') {
            name = Some(text);
        }

        for (key, value) in text.split(',').filter_map(|field| field.split_once('=')) {
            match key {
                "type" => kind = value,
                "ref" => name = Some(value),
                "ignore-error" => is_optional = value == "true",
                // Accepted for BuildKit compatibility. Shoal always exports all steps with gzip.
                "mode" | "compression" | "compression-level" | "force-compression"
                | "oci-mediatypes" | "image-manifest" => {}
                _ => {
                    return Err(BuildError::Request(format!(
                        "invalid cache option {text:?}: unknown key {key:?}"
                    )));
                }
            }
        }

        let name = name.map(str::parse).transpose().map_err(ImageError::from)?;
        Ok(Self { kind, name, is_optional })
    }
}

fn unsupported(option: &str, text: &str, expected: &str) -> BuildError {
    BuildError::Request(format!("{option} {text:?} is not supported: expected {expected}"))
}

/// Reads the cache records of an image and leases its layers. Records that refer to layers outside
/// the image are dropped.
fn read_records(
    store: &Arc<Inner>,
    image: &Image,
) -> Result<(Vec<CacheRecord>, Lease), ImageError> {
    let lease = Lease::new(store, image.layers.clone());
    let config: Map<String, Value> =
        serde_json::from_slice(&store.content.read_blob(&image.id)?).unwrap_or_default();
    let steps = config.get(CONFIG_KEY).cloned().unwrap_or_default();
    let mut steps: Vec<CacheRecord> = serde_json::from_value(steps).unwrap_or_default();
    steps
        .retain(|step| step.result.layer.as_ref().is_none_or(|layer| image.layers.contains(layer)));
    Ok((steps, lease))
}

/// Stores the steps' layers as a cache image that can be pushed.
fn store_cache_image(
    store: &Arc<Inner>,
    mut steps: Vec<CacheRecord>,
    name: &Reference,
    owners: Owners,
) -> Result<(), ImageError> {
    // Collect the distinct layers, and drop the steps whose layers no longer fit in one image.
    let mut layers = Vec::new();
    steps.retain(|step| match &step.result.layer {
        Some(layer) if layers.contains(layer) => true,
        Some(layer) if layers.len() < MAX_LAYERS => {
            layers.push(layer.clone());
            true
        }
        Some(_) => false,
        None => true,
    });

    let platform = Platform::host();
    let mut config = base_config(&platform);
    config.insert("rootfs".to_owned(), json!({"type": "layers", "diff_ids": layers}));
    config.insert(CONFIG_KEY.to_owned(), json!(steps));
    let bytes: Bytes = Value::from(config).to_string().into();
    let config = (Digest::of(&bytes), bytes);

    let _lease = Lease::new(store, layers);
    let documents = Documents { config, manifests: Vec::new(), platform };
    store.register_image(documents, std::slice::from_ref(name), owners, None).map(drop)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use oci_spec::image::ImageConfiguration;

    use super::*;
    use crate::registry::RegistryConfig;

    fn parse(from: &[&str], to: &[&str]) -> Result<RemoteCache, BuildError> {
        let texts = |all: &[&str]| all.iter().map(|&text| text.to_owned()).collect();
        let (cache_from, cache_to) = (texts(from), texts(to));
        RemoteCache::read(&BuildSpec { cache_from, cache_to, ..BuildSpec::default() })
    }

    #[test]
    fn accepts_only_registry_and_inline_caches() {
        let name: Reference = "registry.lan/cache:1".parse().unwrap();
        let both = parse(
            &["registry.lan/cache:1", "type=registry,ref=registry.lan/cache:1"],
            &["type=inline", "type=registry,ref=registry.lan/cache:1,mode=max,ignore-error=true"],
        );
        let to = vec![Target { name: name.clone(), is_optional: true }];
        let expected = RemoteCache { from: vec![name.clone(), name], to, inline: true };
        assert_eq!(both.unwrap(), expected);
        for (from, to) in [
            (&["type=gha"][..], &[][..]),
            (&[], &["type=local,dest=x"]),
            (&[], &["type=s3,ref=a"]),
            (&[], &["registry.lan/cache:1,x=y"]),
        ] {
            assert!(parse(from, to).is_err(), "{from:?} {to:?}");
        }
    }

    #[tokio::test]
    async fn cache_image_can_only_refer_to_its_own_layers() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path(), RegistryConfig::default()).await.unwrap();
        let digests =
            ["own", "other", "own step", "other step"].map(|text| Digest::of(text.as_bytes()));
        let [own, other, first, second] = digests;
        let step = |key: &Digest, layer: &Digest| CacheRecord {
            keys: vec![key.clone()],
            result: StepResult {
                id: key.clone(),
                description: "RUN make".to_owned(),
                layer: Some(layer.clone()),
                created: SystemTime::UNIX_EPOCH,
                about: key.clone(),
            },
        };
        let mut config = base_config(&Platform::host());
        config.insert("rootfs".to_owned(), json!({"type": "layers", "diff_ids": [own]}));
        config.insert(CONFIG_KEY.to_owned(), json!([step(&first, &own), step(&second, &other)]));
        let config = Value::from(config).to_string();
        let id = Digest::of(config.as_bytes());
        store.inner.content.write_blob(&id, config.as_bytes()).unwrap();
        let image = Image {
            id,
            config: ImageConfiguration::default(),
            health_check: None,
            layers: vec![own.clone()],
            manifest_digest: own.clone(),
            platform: Platform::host(),
            tags: Vec::new(),
            digests: Vec::new(),
            size: 0,
        };
        let mut imported = ImportedCache::default();
        imported.add(read_records(&store.inner, &image).unwrap());
        let found = imported.find(&[second.clone(), first.clone()]).unwrap();
        assert_eq!(found.layer, Some(own));
        assert!(imported.knows_step(&first) && !imported.knows_step(&second));
        assert!(
            store.inner.find_step(&[first]).is_none(),
            "imported records must not enter the shared cache"
        );
    }
}
