//! Splitting and normalization of image references (github.com/distribution/reference).

/// Default registry for image names that do not specify a registry.
pub const DOCKER_HUB: &str = "docker.io";

/// Legacy alias of [`DOCKER_HUB`].
const OLD_DOCKER_HUB: &str = "index.docker.io";

/// Name of the built-in cluster registry in image references.
pub const CLUSTER: &str = "cluster";

/// Splits an image name into its registry and the remainder. The first component is a registry only
/// if it contains a dot, colon or uppercase letter, or is `localhost` or `cluster`.
#[must_use]
pub fn split_registry(name: &str) -> (&str, &str) {
    match name.split_once('/') {
        Some((first, rest))
            if first.contains(['.', ':'])
                || first == "localhost"
                || first == CLUSTER
                || first.bytes().any(|b| b.is_ascii_uppercase()) =>
        {
            (if first == OLD_DOCKER_HUB { DOCKER_HUB } else { first }, rest)
        }
        _ => (DOCKER_HUB, name),
    }
}

/// Normalizes a registry address to the form used in image names. Strips the scheme and path, and
/// maps Docker Hub aliases to `docker.io`.
#[must_use]
pub fn registry(address: &str) -> &str {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    match rest.split('/').next().unwrap_or_default() {
        "" | OLD_DOCKER_HUB | "registry-1.docker.io" => DOCKER_HUB,
        host => host,
    }
}

/// Appends `:latest` to an image name that has neither a tag nor a digest.
#[must_use]
pub fn with_default_tag(name: &str) -> String {
    let last = name.rsplit('/').next().unwrap_or_default();
    if last.contains([':', '@']) { name.to_owned() } else { format!("{name}:latest") }
}

/// Returns the fully qualified image name, such as `docker.io/library/app:latest` for `app`.
#[must_use]
pub fn fully_qualified(name: &str) -> String {
    let (registry, repository) = split_registry(name);
    let is_official = registry == DOCKER_HUB && !repository.contains('/');
    with_default_tag(&format!(
        "{registry}/{}{repository}",
        if is_official { "library/" } else { "" }
    ))
}

/// Strips the digest from a name that has both a tag and a digest. Other names are returned
/// unchanged.
#[must_use]
pub fn without_digest(name: &str) -> &str {
    match name.split_once('@') {
        Some((tagged, _)) if tagged.rsplit('/').next().is_some_and(|last| last.contains(':')) => {
            tagged
        }
        _ => name,
    }
}

/// Returns the shortest form of an image's repository, such as `app` for `docker.io/library/app:1`.
#[must_use]
pub fn repository(name: &str) -> String {
    let (registry, path) = split_registry(name.split('@').next().unwrap_or_default());
    let path = path.split(':').next().unwrap_or_default();
    // `docker.io/` must stay if the path alone would be read as naming a registry.
    let path_names_registry = split_registry(path) != (DOCKER_HUB, path);
    if registry != DOCKER_HUB || path_names_registry {
        return format!("{registry}/{path}");
    }
    path.strip_prefix("library/").filter(|rest| !rest.contains('/')).unwrap_or(path).to_owned()
}

/// The characters that can follow a stack's name in the name of its repositories.
pub const STACK_SEPARATORS: [char; 3] = ['-', '_', '/'];

/// Returns the path of a repository with a trailing slash, unless it names an external registry.
#[must_use]
pub fn local_path(repository: &str) -> Option<String> {
    let (registry, path) = split_registry(repository);
    [DOCKER_HUB, CLUSTER].contains(&registry).then(|| format!("{path}/"))
}

/// Strips the tag from a name that has a digest. Other names are returned unchanged.
#[must_use]
pub fn without_tag(name: &str) -> String {
    match name.split_once('@') {
        Some((_, digest)) => format!("{}@{digest}", repository(name)),
        None => name.to_owned(),
    }
}

/// Returns the first 12 hexadecimal digits of a digest.
#[must_use]
pub fn short_digest(digest: &str) -> &str {
    let hex = digest.rsplit(':').next().unwrap_or_default();
    hex.get(..12).unwrap_or(hex)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_default_tag_and_strips_digest() {
        for (input, name) in [
            ("app", "app:latest"),
            ("registry:5000/app", "registry:5000/app:latest"),
            ("registry:5000/app:1", "registry:5000/app:1"),
            ("app@sha256:0", "app@sha256:0"),
        ] {
            assert_eq!(with_default_tag(input), name);
        }
        assert_eq!(without_digest("registry:5000/app:1@sha256:0"), "registry:5000/app:1");
        assert_eq!(without_digest("registry:5000/app@sha256:0"), "registry:5000/app@sha256:0");
        assert_eq!(without_digest("app"), "app");
    }

    #[test]
    fn qualifies_short_names() {
        for (input, name) in [
            ("app", "docker.io/library/app:latest"),
            ("team/app:1", "docker.io/team/app:1"),
            ("registry:5000/app", "registry:5000/app:latest"),
            ("cluster/app:1", "cluster/app:1"),
        ] {
            assert_eq!(fully_qualified(input), name);
        }
    }

    #[test]
    fn normalizes_registry_addresses() {
        for (input, registry_name) in [
            ("", "docker.io"),
            ("https://index.docker.io/v1/", "docker.io"),
            ("docker.io", "docker.io"),
            ("registry.lan:5000", "registry.lan:5000"),
            ("https://registry.lan:5000/v2/", "registry.lan:5000"),
            ("registry.lan/team", "registry.lan"),
        ] {
            assert_eq!(registry(input), registry_name, "{input}");
        }
    }

    #[test]
    fn splits_registry_from_repository() {
        for (name, parts) in [
            ("app:1", ("docker.io", "app:1")),
            ("team/app", ("docker.io", "team/app")),
            ("index.docker.io/app", ("docker.io", "app")),
            ("localhost/app", ("localhost", "app")),
            ("cluster/app", ("cluster", "app")),
            ("cluster", ("docker.io", "cluster")),
            ("registry:5000/app:1", ("registry:5000", "app:1")),
        ] {
            assert_eq!(split_registry(name), parts);
        }
    }
}
