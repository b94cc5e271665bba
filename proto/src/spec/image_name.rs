//! What an image's name says before anybody looks for the image (github.com/distribution/reference).

/// The registry that names without one are of.
pub const DOCKER_HUB: &str = "docker.io";

/// Its older name, which means the same.
const OLD_DOCKER_HUB: &str = "index.docker.io";

/// The cluster's own registry, as all of its nodes call it.
pub const CLUSTER: &str = "cluster";

/// Splits a name into its registry and the rest. The first part is a registry only when it can't be a
/// repository's: it has a dot or a colon, is `localhost` or `cluster`, or has upper-case letters.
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

/// A registry as image names have it, of what people call it: with a scheme, a path, or the address that
/// Docker keeps the login at its hub under.
#[must_use]
pub fn registry(address: &str) -> &str {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    match rest.split('/').next().unwrap_or_default() {
        "" | OLD_DOCKER_HUB | "registry-1.docker.io" => DOCKER_HUB,
        host => host,
    }
}

/// The name with a tag: the one that it has, else `latest`. A name with a digest alone is as it was.
#[must_use]
pub fn tagged(name: &str) -> String {
    let last = name.rsplit('/').next().unwrap_or_default();
    if last.contains([':', '@']) { name.to_owned() } else { format!("{name}:latest") }
}

/// The name of an image with a tag as nodes keep it, with all that people leave out.
#[must_use]
pub fn full(name: &str) -> String {
    let (registry, repository) = split_registry(name);
    let is_official = registry == DOCKER_HUB && !repository.contains('/');
    tagged(&format!("{registry}/{}{repository}", if is_official { "library/" } else { "" }))
}

/// What people call an image that a tag and a digest name: the tag. Others are as they were.
#[must_use]
pub fn without_digest(name: &str) -> &str {
    match name.split_once('@') {
        Some((tagged, _)) if tagged.rsplit('/').next().is_some_and(|last| last.contains(':')) => {
            tagged
        }
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_stands_behind_the_tag_that_people_have_written() {
        for (written, name) in [
            ("app", "app:latest"),
            ("registry:5000/app", "registry:5000/app:latest"),
            ("registry:5000/app:1", "registry:5000/app:1"),
            ("app@sha256:0", "app@sha256:0"),
        ] {
            assert_eq!(tagged(written), name);
        }
        assert_eq!(without_digest("registry:5000/app:1@sha256:0"), "registry:5000/app:1");
        assert_eq!(without_digest("registry:5000/app@sha256:0"), "registry:5000/app@sha256:0");
        assert_eq!(without_digest("app"), "app");
    }

    #[test]
    fn a_name_in_full_leaves_nothing_to_guess() {
        for (written, name) in [
            ("app", "docker.io/library/app:latest"),
            ("team/app:1", "docker.io/team/app:1"),
            ("registry:5000/app", "registry:5000/app:latest"),
            ("cluster/app:1", "cluster/app:1"),
        ] {
            assert_eq!(full(written), name);
        }
    }

    #[test]
    fn a_registry_has_one_name_whatever_people_write() {
        for (written, registry_name) in [
            ("", "docker.io"),
            ("https://index.docker.io/v1/", "docker.io"),
            ("docker.io", "docker.io"),
            ("registry.lan:5000", "registry.lan:5000"),
            ("https://registry.lan:5000/v2/", "registry.lan:5000"),
            ("registry.lan/team", "registry.lan"),
        ] {
            assert_eq!(registry(written), registry_name, "{written}");
        }
    }

    #[test]
    fn only_what_can_be_no_repository_is_a_registry() {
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
