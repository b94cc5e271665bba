//! Parses the exporters and the cache backends of a solve.

use shoal_proto::v1::BuildSpec;
use shoal_proto::v1::build_output::Kind;
use tonic::Status;

use super::frontend::invalid;
use super::messages::control::{Backend, CacheOptions, SolveRequest};
use super::session::Export;
use super::unsupported;

/// Maximum number of outputs. Each archive takes a pass over the cached steps.
const MAX_OUTPUTS: usize = 16;
pub(super) const INLINE_CACHE: &str = "type=inline";

/// One `--output`.
pub(super) struct Output {
    pub(super) kind: Kind,
    /// Where the client receives the result, unless it is stored as an image.
    pub(super) export: Option<Export>,
    pub(super) names: Vec<String>,
    pub(super) push: bool,
    pub(super) by_digest: bool,
}

/// Returns the outputs of a solve, and adds the settings that apply to the whole build to `spec`.
pub(super) fn parse(
    request: &SolveRequest,
    spec: &mut BuildSpec,
    warnings: &mut Vec<String>,
) -> Result<Vec<Output>, Status> {
    if request.exporters.len() > MAX_OUTPUTS {
        return Err(Status::invalid_argument(format!("a build has at most {MAX_OUTPUTS} outputs")));
    }
    if let Some(cache) = &request.cache {
        add_caches(cache, spec, warnings)?;
    }

    let mut exporters = request.exporters.clone();
    if exporters.is_empty() && !request.legacy_exporter.is_empty() {
        let attrs = request.legacy_exporter_attrs.clone();
        exporters.push(Backend { kind: request.legacy_exporter.clone(), attrs });
    }
    let exporters =
        exporters.iter().enumerate().filter(|(_, exporter)| exporter.kind != "cacheonly");
    exporters.map(|(index, exporter)| output(index, exporter, spec, warnings)).collect()
}

fn output(
    index: usize,
    exporter: &Backend,
    spec: &mut BuildSpec,
    warnings: &mut Vec<String>,
) -> Result<Output, Status> {
    let (kind, export) = match exporter.kind.as_str() {
        "moby" | "image" => (Kind::Image, None),
        "local" => (Kind::Files, Some(Export::Directory(index))),
        "tar" => (Kind::Files, Some(Export::File(index))),
        "oci" => (Kind::Oci, Some(Export::File(index))),
        "docker" => (Kind::Docker, Some(Export::File(index))),
        kind => {
            let alternative = "use image, registry, local, tar, oci, docker or cacheonly";
            return Err(unsupported(&format!("--output type={kind}"), alternative));
        }
    };

    let mut output = Output { kind, export, names: Vec::new(), push: false, by_digest: false };
    for (key, value) in &exporter.attrs {
        output.set(key, value, spec, warnings)?;
    }
    if output.push && output.names.is_empty() {
        return Err(Status::invalid_argument("a push needs an image name; add --tag"));
    }
    Ok(output)
}

impl Output {
    /// Applies the option `key=value` of an exporter.
    fn set(
        &mut self,
        key: &str,
        value: &str,
        spec: &mut BuildSpec,
        warnings: &mut Vec<String>,
    ) -> Result<(), Status> {
        let flag = || match value.to_lowercase().as_str() {
            "" | "1" | "t" | "true" => Ok(true),
            "0" | "f" | "false" => Ok(false),
            _ => Err(invalid(key, value)),
        };
        let option = format!("--output {key}={value}");
        let is_multi_platform = spec.platforms.len() > 1;

        match key {
            "name" => {
                let names = value.split(',').filter(|name| !name.is_empty());
                self.names = names.map(str::to_owned).collect();
            }
            // Only an image can be pushed. Other outputs accept `push=false`.
            "push" if self.kind == Kind::Image || !flag()? => self.push = flag()?,
            "push-by-digest" => self.by_digest = flag()?,
            "source-date-epoch" => {
                spec.source_date_epoch = Some(value.parse().map_err(|_| invalid(key, value))?);
            }
            // The client interprets these options.
            "dest" | "mode" | "load" | "context" | "prefer-image-digest" => {}
            // Images are always stored, unpacked and known by their digest, and SOURCE_DATE_EPOCH
            // always applies to files.
            "store" | "unpack" | "name-canonical" | "rewrite-timestamp" => {}
            // These values ask for what the build does anyway.
            "tar" | "oci-mediatypes" if flag()? => {}
            "force-compression" | "oci-artifact" | "registry.insecure" if !flag()? => {}
            "platform-split" if flag()? == is_multi_platform => {}
            "oci-mediatypes" | "compression" | "compression-level" | "force-compression" => {
                warnings.push(format!(
                    "{option} has no effect: images use OCI media types, and a push compresses \
                     new layers with gzip"
                ));
            }
            "tar" => return Err(unsupported(&option, "export an archive and extract it")),
            "registry.insecure" => {
                warnings
                    .push(format!("{option} has no effect: agent.toml lists insecure registries"));
            }
            _ if key.starts_with("annotation") => {
                // dockerd's default image store drops them too, so CI jobs pass them everywhere.
                warnings.push(format!("{key} has no effect: use --label instead"));
            }
            _ => return Err(unsupported(&option, "omit it")),
        }
        Ok(())
    }
}

fn add_caches(
    cache: &CacheOptions,
    spec: &mut BuildSpec,
    warnings: &mut Vec<String>,
) -> Result<(), Status> {
    let text = |entry: &Backend| {
        let kind = format!("type={}", entry.kind);
        entry.attrs.iter().fold(kind, |text, (key, value)| format!("{text},{key}={value}"))
    };
    // The attributes of other backends contain credentials, so they are not shown.
    let refusal =
        |flag: &str, kind: &str| unsupported(&format!("{flag} type={kind}"), "use type=registry");

    for entry in &cache.imports {
        match entry.kind.as_str() {
            "registry" => spec.cache_from.push(text(entry)),
            // As in BuildKit, a cache that cannot be imported does not fail the build.
            kind => warnings.push(refusal("--cache-from", kind).message().to_owned()),
        }
    }

    for entry in &cache.exports {
        match entry.kind.as_str() {
            "registry" => spec.cache_to.push(text(entry)),
            "inline" => spec.cache_to.push(INLINE_CACHE.to_owned()),
            kind if entry.attrs.get("ignore-error").is_some_and(|value| value == "true") => {
                warnings.push(refusal("--cache-to", kind).message().to_owned());
            }
            kind => return Err(refusal("--cache-to", kind)),
        }
    }
    Ok(())
}
