//! What `--build-arg` says to whoever builds instead of to the Dockerfile (Dockerfile reference, "BuildKit built-in build
//! args").

use shoal_dockerfile::Scope;
use shoal_proto::v1::BuildSpec;

use crate::build::error::BuildError;

/// The time that all of it is to have; a Dockerfile can say it as well.
const EPOCH: &str = "SOURCE_DATE_EPOCH";

fn value<'a>(spec: &'a BuildSpec, name: &str) -> &'a str {
    spec.args.get(name).map_or("", String::as_str)
}

/// By Go's rules (strconv.ParseBool).
pub(in crate::build) fn is_true(text: &str) -> bool {
    matches!(text, "1" | "t" | "T" | "true" | "TRUE" | "True")
}

/// Whether a repository that is a context keeps its history.
pub(in crate::build) fn keeps_git(spec: &BuildSpec) -> bool {
    is_true(value(spec, "BUILDKIT_CONTEXT_KEEP_GIT_DIR"))
}

/// Whether the image tells what its steps have made.
pub(in crate::build) fn is_inline(spec: &BuildSpec) -> bool {
    is_true(value(spec, "BUILDKIT_INLINE_CACHE"))
}

/// What commands are told to be the host's name; empty: what is usual.
pub(in crate::build) fn hostname(spec: &BuildSpec) -> &str {
    value(spec, "BUILDKIT_SANDBOX_HOSTNAME")
}

/// What a cache mount is found by: builds with another namespace have others.
pub(in crate::build) fn cache_name(spec: &BuildSpec, id: String) -> String {
    match value(spec, "BUILDKIT_CACHE_MOUNT_NS") {
        "" => id,
        namespace => format!("{namespace}/{id}"),
    }
}

/// With the time that an ARG above the first FROM says, unless whoever builds has said one.
pub(in crate::build) fn dated(spec: &mut BuildSpec, globals: &Scope) -> Result<(), BuildError> {
    let own = globals.get(EPOCH).filter(|own| !own.is_empty());
    let Some(own) = own.filter(|_| spec.source_date_epoch.is_none()) else { return Ok(()) };
    let seconds = own.parse();
    let wrong = |_| BuildError::Request(format!("{EPOCH}={own:?}: want seconds since 1970"));
    spec.source_date_epoch = Some(seconds.map_err(wrong)?);
    Ok(())
}
