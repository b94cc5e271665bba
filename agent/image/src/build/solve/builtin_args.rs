//! Build arguments that configure the builder itself (Dockerfile reference, "BuildKit built-in
//! build args").

use shoal_dockerfile::Scope;
use shoal_proto::v1::BuildSpec;

use crate::build::error::BuildError;

/// Argument that sets the timestamp for reproducible builds. The Dockerfile can also set it.
const EPOCH: &str = "SOURCE_DATE_EPOCH";

fn value<'a>(spec: &'a BuildSpec, name: &str) -> &'a str {
    spec.args.get(name).map_or("", String::as_str)
}

/// Returns whether `text` is true according to Go's `strconv.ParseBool`.
pub(in crate::build) fn is_true(text: &str) -> bool {
    matches!(text, "1" | "t" | "T" | "true" | "TRUE" | "True")
}

/// Returns whether a Git context keeps its `.git` directory.
pub(in crate::build) fn keeps_git(spec: &BuildSpec) -> bool {
    is_true(value(spec, "BUILDKIT_CONTEXT_KEEP_GIT_DIR"))
}

/// Returns whether to embed build cache metadata in the image.
pub(in crate::build) fn uses_inline_cache(spec: &BuildSpec) -> bool {
    is_true(value(spec, "BUILDKIT_INLINE_CACHE"))
}

/// Returns the hostname for RUN steps, or an empty string for the default.
pub(in crate::build) fn hostname(spec: &BuildSpec) -> &str {
    value(spec, "BUILDKIT_SANDBOX_HOSTNAME")
}

/// Returns the cache mount ID prefixed with the build's cache scope, stack and namespace, if any.
pub(in crate::build) fn cache_name(spec: &BuildSpec, id: String) -> String {
    let name = match value(spec, "BUILDKIT_CACHE_MOUNT_NS") {
        "" => id,
        namespace => format!("{namespace}/{id}"),
    };
    match spec.stack.as_str() {
        "" => format!("{}{name}", spec.cache_scope),
        stack => format!("{}<{stack}>{name}", spec.cache_scope),
    }
}

/// Takes `SOURCE_DATE_EPOCH` from a global ARG unless the request already sets it.
pub(in crate::build) fn apply_source_date_epoch(
    spec: &mut BuildSpec,
    globals: &Scope,
) -> Result<(), BuildError> {
    if spec.source_date_epoch.is_some() {
        return Ok(());
    }
    let Some(declared) = globals.get(EPOCH).filter(|declared| !declared.is_empty()) else {
        return Ok(());
    };

    let seconds = declared.parse();
    let invalid = |_| {
        BuildError::Request(format!("invalid {EPOCH}={declared:?}: expected seconds since 1970"))
    };
    spec.source_date_epoch = Some(seconds.map_err(invalid)?);
    Ok(())
}
