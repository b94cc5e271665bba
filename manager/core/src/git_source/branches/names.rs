//! Derives a preview's names from its branch, whose name anyone who can push chooses.

use shoal_proto::stable_hash;
use shoal_proto::v1::HttpRoute;

use crate::ingress;
use crate::store::Store;

/// Maximum length of a branch's part of a host name. With the hash, it leaves half of a DNS label for
/// the further hosts of the preview.
const MAX_HOST_SLUG_LEN: usize = 24;
/// Maximum length of each part of a stack's name.
const MAX_STACK_SLUG_LEN: usize = 14;
/// Keeps six hexadecimal digits.
const HASH_MASK: u64 = 0xff_ffff;

/// Returns the main host name of a branch. It stays the same if the preview is created again.
pub(super) fn host(parent: &str, branch: &str, domain: &str) -> String {
    let hash = stable_hash(format!("{parent} {branch}")) & HASH_MASK;
    format!("{}-{hash:06x}.{domain}", slug(branch, MAX_HOST_SLUG_LEN))
}

/// Returns the name of a preview's stack.
///
/// It is `random`, so that no user can prepare objects under it, and data that a node still has under it
/// belongs to no later preview. It does not start with `parent`, whose deployers' patterns would match.
pub(super) fn stack(parent: &str, branch: &str, random: u32) -> String {
    let last_part = branch.rsplit('/').next().unwrap_or(branch);
    let [parent, branch] = [parent, last_part].map(|name| slug(name, MAX_STACK_SLUG_LEN));
    format!("preview-{parent}-{branch}-{random:08x}")
}

/// Returns the URL of a preview's `host`, without a path.
#[must_use]
pub fn base_url(store: &Store, host: &str) -> String {
    HttpRoute { host: host.to_owned(), ..HttpRoute::default() }.url(&ingress::settings(store))
}

/// Returns the letters and digits of `name` in lower case, with hyphens between its words.
fn slug(name: &str, max_len: usize) -> String {
    let words = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut slug = Vec::from_iter(words).join("-").to_ascii_lowercase();
    slug.truncate(max_len);
    match slug.trim_end_matches('-') {
        "" => "branch".to_owned(),
        slug => slug.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use shoal_proto::spec::route::check_host;

    use super::*;
    use crate::git_source::validate;

    #[test]
    fn any_branch_gets_valid_names_of_its_own() {
        let long = "feature/".repeat(30);
        let branches = [
            "feature/a",
            "feature/A",
            "feature-a",
            "feature/$(id);'",
            "機能/ä",
            "-",
            "a_b.c",
            &long,
        ];
        let hosts = BTreeSet::from(branches.map(|branch| host("shop", branch, "example.com")));

        assert_eq!(hosts.len(), branches.len());
        for host in &hosts {
            assert!(check_host(&format!("{}-{host}", "x".repeat(31))).is_ok(), "{host}");
        }
        for name in branches.map(|branch| stack("my_shop", branch, 7)) {
            assert!(validate::stack(&name).is_ok() && !name.contains('_'), "{name}");
        }
    }
}
