//! Test cases adapted from moby/buildkit (`shell/envVarTest`, `shell/wordsTest`,
//! `shell/lex_test.go`).

use super::*;

fn expand(text: &str, environment: &[(&str, &str)]) -> Result<String, String> {
    let find = |name: &str| environment.iter().find(|(own, _)| *own == name);
    word(text, LexOptions::new('\\'), &ExpansionBudget::default(), &mut |name| {
        find(name).map(|(_, value)| (*value).to_owned())
    })
    .map_err(|error| error.to_string())
}

fn assert_expands(environment: &[(&str, &str)], cases: &[(&str, &str)]) {
    for (text, want) in cases {
        assert_eq!(expand(text, environment).as_deref(), Ok(*want), "{text}");
    }
}

const HOME: &[(&str, &str)] =
    &[("PWD", "/home"), ("SHELL", "bash"), ("KOREAN", "한국어"), ("NULL", "")];

#[test]
fn quotes_and_escapes() {
    assert_expands(
        HOME,
        &[
            ("he'll'o", "hello"),
            (r"he\'llo", "he'llo"),
            (r"abc\tdef", "abctdef"),
            (r#""abc\tdef""#, r"abc\tdef"),
            (r#""abc\\tdef""#, r"abc\tdef"),
            (r"'abc\tdef'", r"abc\tdef"),
            (r"hello\", "hello"),
            (r"hello\\", r"hello\"),
            (r#""hel'lo""#, "hel'lo"),
            (r"'hello\'", r"hello\"),
            (r#""''""#, "''"),
            (r"he\$PWD", "he$PWD"),
            (r"he\\$PWD", r"he\/home"),
            (r#""he\$PWD""#, "he$PWD"),
            (r"\${}aaa", "${}aaa"),
            ("'he${XX}'", "he${XX}"),
            ("\"he'$PWD'\"", "he'/home'"),
            ("안'녕'하세요", "안녕하세요"),
        ],
    );
    for text in ["he'llo", r"he\\'llo", "\"hello", r#""hello\""#, "'hello"] {
        assert!(expand(text, HOME).unwrap_err().contains("unterminated quote"), "{text}");
    }
}

#[test]
fn expands_variables_and_defaults() {
    assert_expands(
        HOME,
        &[
            ("$.", "$."),
            ("he$1x", "hex"),
            ("he$pwd.", "he."),
            ("he${PWD}xx$PWD", "he/homexx/home"),
            ("안녕$KOREAN", "안녕한국어"),
            ("he${XXX:-000}xx", "he000xx"),
            ("he${XXX:-${PWD:-yyy}}xx", "he/homexx"),
            ("${XXX:-${YYY:-yyy}}", "yyy"),
            ("${PWD?}${PWD:?}${NULL?}", "/home/home"),
            ("${XXX:+${PWD}}|${PWD:+${XXX}}|${PWD:+${SHELL}}", "||bash"),
            ("he${PWD:+${PWD}:}xx", "he/home:xx"),
            (r"he${XXX:-\$PWD:}xx", "he$PWD:xx"),
            (r"he${XXX:-\${PWD}z}xx", "he${PWDz}xx"),
            ("${NULL-a}${NULL:-b}${NULL+c}${NULL:+d}", "bc"),
            ("${aaa}}${aaa:-bbb}}${aaa:-bbb {foo}", "}bbb}bbb {foo"),
            // Positional and special parameters are never set.
            ("$1${999:-b}$001aaa$@@@$*$#$?$-$$$!$0${@:+b}${?:-c}", "baaa@@c"),
        ],
    );
    for text in [
        "${}",
        "he${}xx",
        "he${.}",
        "he${XXX:YYY}",
        "he${PWD",
        "he${PWD:=000}xx",
        "${{aaa}",
        "${aaa:-b ${foo}",
        "${:}",
        "${:-b}",
        "${PWD=a}",
        "${PWD:#}",
        "${PWD:%%}",
        "${PWD//ww}",
        "${PWD//}",
    ] {
        assert!(expand(text, HOME).is_err(), "{text}");
    }
    for (text, error) in [
        ("${VAR:?say $SHELL}", "VAR: say bash"),
        ("${VAR?}", "VAR has no value"),
        ("${NULL:?}", "NULL has no value"),
    ] {
        assert_eq!(expand(text, HOME).unwrap_err(), error);
    }
}

#[test]
fn trims_and_replaces_by_pattern() {
    for (value, text, want) in [
        (r"()[]{}^$.*?|\x", r"${A#()[]{\}^$.\*\?|\\}", "x"),
        ("xx**", r"${A%%\**}", "xx"),
        ("xxyy", "${A#*x*y}", "y"),
        ("xxyy", "${A#*}|${A#}|${A##}|${A%}", "xxyy|xxyy|xxyy|xxyy"),
        ("xxyy", "${A##*x}", "yy"),
        ("???y", r"${A#?\?}", "?y"),
        ("xxyy", "${B:-.}${A%x}${B:-.}", ".xxyy."),
        ("a***yy*", r"${A%%\**\*}", "a"),
        ("a.tar.gz", "${A%.*} ${A%%.*} ${A#*.} ${A##*.}", "a.tar a tar.gz gz"),
        ("/tmp/foo.txt", r"${A//\//\/}", r"\/tmp\/foo.txt"),
        ("/tmp/tmp/b", r"${A/\/tmp/}|${A//\/tmp/}", "/tmp/b|/b"),
        ("xxyy", "${A///}|${A/$B/ww}", "xxyy|wwxxyy"),
    ] {
        assert_eq!(expand(text, &[("A", value)]).as_deref(), Ok(want), "{text}");
    }
    let value = [("A", "/foo*/*/*.txt"), ("N", r"\*/")];
    assert_expands(&value, &[("${A/$N/.} - ${A//$N/.}", "/foo.*/*.txt - /foo..*.txt")]);
}

#[test]
fn splits_words_on_unquoted_whitespace() {
    let environment =
        [("hi", "hi"), ("space", "abc  def"), ("leading", "  ab c"), ("trailing", "ab c   ")];
    let find = |name: &str| environment.iter().find(|(own, _)| *own == name);
    for (text, want) in [
        ("hello${hi}bye", &["hellohibye"][..]),
        ("hello${space}bye", &["helloabc", "defbye"]),
        ("hello \"${space}\"bye", &["hello", "abc  defbye"]),
        ("hello${leading}def", &["hello", "ab", "cdef"]),
        ("hello\"${leading}\" def", &["hello  ab c", "def"]),
        ("hello${trailing}d", &["helloab", "c", "d"]),
        ("hello\" there  \"", &["hello there  "]),
        (r"hello\ there", &["hello there"]),
        (r#"hello\" there"#, &["hello\"", "there"]),
        ("80${no:-80} 1", &["8080", "1"]),
        ("  ", &[]),
    ] {
        let words = words(text, LexOptions::new('\\'), &ExpansionBudget::default(), &mut |name| {
            find(name).map(|(_, value)| (*value).to_owned())
        });
        assert_eq!(words.unwrap(), want, "{text}");
    }
}

#[test]
fn limits_size_and_nesting() {
    let large = "x".repeat(1 << 20);
    assert!(expand("$A$A", &[("A", &large)]).unwrap_err().contains("larger than 1 MiB"));
    assert!(expand("\"$A$A\"", &[("A", &large)]).is_err());
    assert!(expand("${A//x/yyy}", &[("A", &large)]).is_err());
    assert!(expand(&format!("${{A%{}}}", "*a".repeat(99)), &[("A", &large)]).is_err());
    assert!(expand(&"${A:-".repeat(1 << 18), &[]).unwrap_err().contains("levels deep"));
}

#[test]
fn expansions_without_output_count_against_budget() {
    let effort = ExpansionBudget::default();
    let mut lookup = |name: &str| (name == "A").then(|| "a".repeat(1 << 19));
    let mut expand = |_| word("${N:+$A}", LexOptions::new('\\'), &effort, &mut lookup);
    assert_eq!(expand(0).unwrap(), "");
    let refused = (0..1000).map(expand).find_map(Result::err).unwrap();
    assert!(refused.to_string().contains("expansion limit exceeded"), "{refused}");
}
