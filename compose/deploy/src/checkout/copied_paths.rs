//! Estimates which paths of its context a Dockerfile reads. When in doubt, it reads all of them.

use std::path::Path;

use shoal_dockerfile::{Dockerfile, Instruction, Kind, Pattern, join_path};

/// Maximum number of sources, each of which is matched against many paths.
const MAX_SOURCES: usize = 256;
/// Options of `RUN --mount` that rule out the context.
const OTHER_MOUNTS: [&str; 4] = ["type=cache", "type=secret", "type=ssh", "type=tmpfs"];

/// The sources of a Dockerfile's COPY and ADD instructions and bind mounts.
pub(super) struct CopiedPaths(Vec<Pattern>);

impl CopiedPaths {
    /// Returns `None` if the Dockerfile may read the whole context.
    pub(super) fn parse(dockerfile: &str) -> Option<Self> {
        let parsed = Dockerfile::parse("Dockerfile", dockerfile).ok()?;
        let mut patterns = Vec::new();
        for instruction in parsed.stages.iter().flat_map(|stage| &stage.instructions) {
            for source in sources(instruction)? {
                let path = join_path("/", source);
                let needs_expansion = source.contains(['$', '"', '\'', '\\', '`']);
                if needs_expansion || path == "/" || patterns.len() == MAX_SOURCES {
                    return None;
                }
                patterns.push(Pattern::recursive(path.trim_start_matches('/')).ok()?);
            }
        }
        Some(Self(patterns))
    }

    /// Returns whether a source is `path` or lies below it, so that a symlink there is followed.
    pub(super) fn leads_through(&self, path: &Path) -> bool {
        let path = path.to_string_lossy();
        self.0.iter().any(|pattern| pattern.matches(&path) || pattern.can_match_under(&path))
    }

    /// Returns whether `path`, or anything below it, is read.
    pub(super) fn reads(&self, path: &Path) -> bool {
        self.leads_through(path) || path.ancestors().any(|parent| self.matches(parent))
    }

    fn matches(&self, path: &Path) -> bool {
        let path = path.to_string_lossy();
        !path.is_empty() && self.0.iter().any(|pattern| pattern.matches(&path))
    }
}

/// Returns the unexpanded context paths that an instruction reads, or `None` if they are unknown.
fn sources(instruction: &Instruction) -> Option<Vec<&str>> {
    let files = match &instruction.kind {
        Kind::Copy(copy) if copy.from.is_none() => &copy.files,
        Kind::Add(add) => &add.files,
        Kind::Run(run) => return mounted_sources(&instruction.original, run.mounts.len()),
        Kind::OnBuild(_) => return None,
        _ => return Some(Vec::new()),
    };
    Some(files.sources.iter().map(|source| source.raw()).collect())
}

/// Returns the context paths in the `count` mounts of the RUN instruction `text`.
fn mounted_sources(text: &str, count: usize) -> Option<Vec<&str>> {
    let flags = text.split_whitespace().skip(1).take_while(|word| word.starts_with("--"));
    let mounts: Vec<&str> = flags.filter_map(|flag| flag.strip_prefix("--mount=")).collect();
    if mounts.len() != count {
        return None;
    }

    let is_elsewhere = |option: &str| OTHER_MOUNTS.contains(&option) || option.starts_with("from=");
    let mut sources = Vec::new();
    for mount in mounts.into_iter().filter(|mount| !mount.split(',').any(is_elsewhere)) {
        let mut options = mount.rsplit(',').filter_map(|option| option.split_once('='));
        sources.push(options.find(|(key, _)| matches!(*key, "source" | "src"))?.1);
    }
    Some(sources)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_read_if_a_source_may_overlap_it() {
        for (line, is_read) in [
            ("COPY . /", true),
            ("COPY ./vendor/ /", true),
            ("ADD vendor/lib/a.tar /", true),
            ("COPY v* /", true),
            ("COPY $DIR /", true),
            ("RUN --mount=target=/src make", true),
            ("RUN --mount=source=vendor,target=/src make", true),
            ("ONBUILD COPY app /", true),
            ("COPY app package*.json vendor/library /app/", false),
            ("COPY --from=other . /", false),
            ("RUN --mount=type=cache,target=/a --mount=src=go.mod,target=/b make", false),
        ] {
            let paths = CopiedPaths::parse(&format!("FROM scratch\n{line}\n"));
            let found = paths.is_none_or(|paths| paths.reads(Path::new("vendor/lib")));
            assert_eq!(found, is_read, "{line}");
        }
    }
}
