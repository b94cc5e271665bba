//! Test cases adapted from moby/patternmatcher.

use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, Strategy, proptest};
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::*;

const RULE_PARTS: &[&str] = &[
    "a", "b", "ü", ".", "/", "/", "*", "*", "**", "**/", "?", "[a-b]", "[^a]", "[b-a]", "[^b-a]",
    "[^/]", "[&~ü]", r"[\--/]", r"\*", "$", " ",
];
const NAME_PARTS: &[&str] = &["a", "a", "b", "ü", ".", "*", "$", " ", "&", "\n"];

fn text(parts: &'static [&'static str], max_parts: usize) -> impl Strategy<Value = String> {
    vec(select(parts), 1..=max_parts).prop_map(|parts| parts.concat())
}

/// Tries each rule in turn, as `MatchesUsingParentResults` of moby/patternmatcher does. Updates
/// `matched`, which has the results of the parent directory.
fn is_ignored_by_moby(ignore: &Ignore, path: &str, matched: &mut [bool]) -> bool {
    let mut is_ignored = false;
    for (rule, matched) in ignore.rules.iter().zip(matched) {
        *matched |= rule.negated == is_ignored && rule.pattern.matches(path);
        if *matched {
            is_ignored = !rule.negated;
        }
    }
    is_ignored
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn rule_set_agrees_with_single_rules(
        rules in vec((select(&["", "", "!"][..]), text(RULE_PARTS, 4)), 1..8),
        paths in vec(vec(text(NAME_PARTS, 2), 1..4), 20),
    ) {
        let lines = rules.iter().filter(|(_, rule)| !rule.trim().is_empty());
        let lines: String = lines.flat_map(|(sign, rule)| [*sign, rule.as_str(), "\n"]).collect();
        let ignore = Ignore::parse(".dockerignore", &format!("first\n{lines}")).unwrap();
        assert!(ignore.set.is_some());
        let plain = Ignore { set: None, ..ignore.clone() };

        for names in paths {
            let mut matched = vec![false; ignore.rules.len()];
            for depth in 1..=names.len() {
                let path = names[..depth].join("/");
                assert_eq!(ignore.matching_rules(&path), plain.matching_rules(&path), "{path:?}");
                let expected = is_ignored_by_moby(&ignore, &path, &mut matched);
                assert_eq!(ignore.ignores(&path), expected, "{path:?}");
            }
        }
    }
}

#[test]
fn rules_apply_even_if_they_are_too_many_for_a_set() {
    for (count, has_set) in [(200, true), (6000, false)] {
        let rules: String = (0..count).map(|number| format!("**/*.e{number}x*\n")).collect();
        let ignore = Ignore::parse(".dockerignore", &rules).unwrap();
        assert_eq!(ignore.set.is_some(), has_set, "{count}");
        assert_eq!(["a/b.e199x1", "a/b.e199"].map(|path| ignore.ignores(path)), [true, false]);
    }
}

#[test]
fn pattern_matches_path_or_parent_dir() {
    for (pattern, path, want) in [
        ("**", "file", true),
        ("**", "dir/file", true),
        ("**/", "dir/file", true),
        ("**/**", "dir/file", true),
        ("dir/**", "dir/dir2/file", true),
        ("**/dir", "dir", true),
        ("**/dir", "dir/file", true),
        ("**/dir2/*", "dir/dir2/file", true),
        ("**/dir2/**", "dir/dir2/dir3/file", true),
        ("**file", "file", true),
        ("**file", "dir/dir/file", true),
        ("**file", "dir/a-file", true),
        ("**/file", "dir/a-file", false),
        ("**/file*txt", "dir/dir/file.txt", true),
        ("**/file*.txt*", "dir/dir/file.txt", true),
        ("**/**/*.txt", "dir/dir/file.txt", true),
        ("**/**/*.txt2", "dir/dir/file.txt", false),
        ("**/*.txt", "file.txt", true),
        ("a**/*.txt", "a/dir/dir/file.txt", true),
        ("a/*.txt", "a/dir/file.txt", false),
        ("a/*.txt**", "a/file.txt", true),
        ("a[b-d]e", "ae", false),
        ("a[b-d]e", "ace", true),
        ("a[^b-d]e", "aze", true),
        (".*", ".foo", true),
        (".*", "foo", false),
        ("abc.def", "abcZdef", false),
        ("abc?def", "abcZdef", true),
        ("a?b", "a/b", false),
        ("a?b", "a☺b", true),
        (r"a\\", r"a\", true),
        (r"a\*b", "a*b", true),
        (r"a\*b", "ab", false),
        ("**/foo/bar", "dir/dir2/foo/bar", true),
        ("abc/**", "abc", false),
        ("abc/**", "abc/def/ghi", true),
        ("**/.foo", "bar.foo", false),
        ("a.|)$(}+{bc", "a.|)$(}+{bc", true),
        ("a*b*c*d*e*/f", "axbxcxdxexxx/f", true),
        ("a*b*c*d*e*/f", "axbxcxdxe/xxx/f", false),
        ("a*b?c*x", "abxbbxdbxebxczzx", true),
        ("a*b?c*x", "abxbbxdbxebxczzy", false),
        ("[a-ζ]*", "α", true),
        (r"[x\-]", "-", true),
        (r"[x\-]", "z", false),
    ] {
        assert_eq!(Ignore::new([pattern]).unwrap().ignores(path), want, "{pattern} {path}");
    }
    for pattern in ["[]a]", "[-]", "[x-]", "[-x]", "[a-b-c]", "[", "[^", "[^bc", "a[", "\\", "!"] {
        assert!(Ignore::new([pattern]).is_err(), "{pattern}");
    }
}

#[test]
fn last_matching_rule_wins() {
    for (patterns, path, want) in [
        (&["**", "!util/docker/web"][..], "util/docker/web/foo", false),
        (&["**", "!util/docker/web", "util/docker/web/foo"], "util/docker/web/foo", true),
        (&["!fileutils.go", "*.go"], "fileutils.go", true),
        (&["*.go", "!fileutils.go"], "fileutils.go", false),
        (&["docs/", "  !docs/README.md "], "docs/README.md", false),
        (&["docs", "!docs/README.md"], "docs/a", true),
    ] {
        let ignore = Ignore::new(patterns.iter().copied()).unwrap();
        assert_eq!(ignore.ignores(path), want, "{patterns:?} {path}");
    }
}

#[test]
fn parses_comments_and_rooted_paths() {
    let text = "\u{feff}/test1\n#test2\n\n ! /a/test3/ \na\n";
    let ignore = Ignore::parse(".dockerignore", text).unwrap();
    let all = ["test1", "test2", "a/test3", "a/b"].map(|path| ignore.ignores(path));
    // The `!` rule has no effect because it precedes the exclusion.
    assert_eq!(all, [true, false, true, true]);
    let errors = Ignore::parse(".dockerignore", "a\n!\nb[\n").unwrap_err().to_string();
    assert!(errors.starts_with(".dockerignore:2:1: invalid pattern \"!\""), "{errors}");
    assert!(errors.contains("\n.dockerignore:3:1: invalid pattern \"b[\""), "{errors}");
}

#[test]
fn skips_dir_only_if_nothing_can_be_reincluded() {
    let ignore = Ignore::new(["*", "!src/*.c", "!**/keep", "target", "!a/b/c"]).unwrap();
    let nothing = |ignore: &Ignore, dir: &str| {
        ignore.ignores_all_in(dir, &ignore.matches(dir, &Matches::default()))
    };
    assert!(!nothing(&ignore, "other"), "**/keep can be anywhere");
    let ignore = Ignore::new(["*", "!src/*.c", "!a/b/c"]).unwrap();
    for (dir, want) in [("other", true), ("src", false), ("a", false), ("ab", true)] {
        assert_eq!(nothing(&ignore, dir), want, "{dir}");
    }
    assert!(!nothing(&Ignore::default(), "src"));
    let source = Pattern::for_source("src/*/a.c").unwrap();
    assert!(
        source.can_match_under("src/x")
            && !source.can_match_under("lib")
            && !source.can_match_under("src/x/y")
    );
    assert_eq!(Pattern::for_source(r"a\*b").unwrap().path(), Some("a*b"));
    assert_eq!(source.path(), None);
}
