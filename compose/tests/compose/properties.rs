//! Property tests: every input either loads or produces diagnostics, and values are preserved as
//! written.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use shoal_compose::{Diagnostic, Errors, LoadOptions, SourceFile, Stack, dotenv, load_stack};

fn read_with(text: &str, environment: &[(&str, &str)]) -> Result<Stack, Errors> {
    let environment: BTreeMap<String, String> =
        environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let source = SourceFile::new("compose.yml", text);
    let options = LoadOptions {
        project_name: None,
        default_name: "shop",
        working_dir: "/srv/shop",
        environment: &environment,
        profiles: &[],
    };
    load_stack(vec![source], &options, &|_| Err(std::io::ErrorKind::NotFound.into()))
}

/// Asserts that arbitrary input either loads or fails with printable errors that have source
/// locations.
fn assert_loads_or_reports_errors(text: &str) {
    let Err(errors) = read_with(text, &[("SET", "value"), ("EMPTY", "")]) else { return };
    assert!(!errors.as_slice().is_empty(), "{text:?}");
    for error in errors.as_slice() {
        assert!(error.line >= 1 && error.column >= 1, "{error:?}");
        assert!(!error.message.is_empty(), "{error:?}");
    }
    assert!(errors.to_string().starts_with("compose.yml:"), "{errors}");
}

/// Returns a compose file with one service, followed by `lines`.
fn service(lines: &str) -> String {
    format!("services:\n  web:\n    image: nginx\n{lines}\n")
}

/// Fragments of YAML and shell-like syntax for generating input.
const FRAGMENTS: &[&str] = &[
    "services:",
    "web:",
    "image: a",
    "ports:",
    "volumes:",
    "environment:",
    "command:",
    "x-a: ",
    "deploy:",
    "healthcheck:",
    "depends_on:",
    "networks:",
    "name: ",
    "a",
    "80",
    "80:80",
    "1s",
    "./x:/y",
    "\n",
    "\n  ",
    "\n    ",
    "\n      ",
    "\n  - ",
    "- ",
    ": ",
    ":",
    "? ",
    ", ",
    "[",
    "]",
    "{",
    "}",
    "\"",
    "'",
    "\\",
    "|",
    ">",
    "|2-",
    "\t",
    " #",
    "&a ",
    "*a",
    "<<: *a",
    "!!str ",
    "$",
    "${",
    "$$",
    ":-",
    "\n---\n",
    "\n...\n",
    "\r",
    "\u{feff}",
    "é",
    "\u{2028}",
    "\0",
];

const PROTOCOLS: &[&str] = &["tcp", "udp", "sctp"];

/// Seed files that cover most compose features.
const FILES: &[&str] = &[
    include_str!("../golden/anchors.yml"),
    include_str!("../golden/container.yml"),
    include_str!("../golden/depends_on.yml"),
    include_str!("../golden/deploy.yml"),
    include_str!("../golden/dns.yml"),
    include_str!("../golden/environment.yml"),
    include_str!("../golden/extra_hosts.yml"),
    include_str!("../golden/generic_resources.yml"),
    include_str!("../golden/healthcheck.yml"),
    include_str!("../golden/interpolation.yml"),
    include_str!("../golden/modes.yml"),
    include_str!("../golden/data_policies.yml"),
    include_str!("../golden/network_options.yml"),
    include_str!("../golden/networks.yml"),
    include_str!("../golden/networks_ipv6.yml"),
    include_str!("../golden/payloads.yml"),
    include_str!("../golden/placement.yml"),
    include_str!("../golden/ports.yml"),
    include_str!("../golden/schedules.yml"),
    include_str!("../golden/updates.yml"),
    include_str!("../golden/volumes.yml"),
];

/// A random edit that simulates a typo.
#[derive(Debug, Clone)]
enum Mutation {
    Insert(Index, &'static str),
    Replace(Index, char),
    Delete(Index, usize),
    /// Moves a line.
    Move(Index, Index),
    /// Indents a line further.
    Indent(Index),
    /// Truncates the file.
    Truncate(Index),
}

fn any_mutation() -> impl Strategy<Value = Mutation> {
    let index = any::<Index>;
    prop_oneof![
        4 => (index(), select(FRAGMENTS)).prop_map(|(at, text)| Mutation::Insert(at, text)),
        4 => (index(), any::<char>()).prop_map(|(at, to)| Mutation::Replace(at, to)),
        4 => (index(), 1..20_usize).prop_map(|(at, count)| Mutation::Delete(at, count)),
        2 => (index(), index()).prop_map(|(from, to)| Mutation::Move(from, to)),
        2 => index().prop_map(Mutation::Indent),
        1 => index().prop_map(Mutation::Truncate),
    ]
}

fn mutate(mutation: &Mutation, text: &str) -> String {
    let mut chars: Vec<char> = text.chars().collect();
    let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
    if chars.is_empty() {
        return String::new();
    }
    match mutation {
        Mutation::Insert(at, inserted) => {
            let at = at.index(chars.len());
            drop(chars.splice(at..at, inserted.chars()));
        }
        Mutation::Replace(at, to) => chars[at.index(text.chars().count())] = *to,
        Mutation::Delete(at, count) => {
            let at = at.index(chars.len());
            let end = chars.len().min(at + count);
            drop(chars.drain(at..end));
        }
        Mutation::Move(from, to) => {
            let line = lines.remove(from.index(lines.len()));
            lines.insert(to.index(lines.len() + 1), line);
            return lines.concat();
        }
        Mutation::Indent(at) => {
            lines.insert(at.index(lines.len()), "  ");
            return lines.concat();
        }
        Mutation::Truncate(at) => chars.truncate(at.index(chars.len())),
    }
    chars.into_iter().collect()
}

/// Quotes `text` as a YAML string and escapes `$` to prevent interpolation.
fn quoted(text: &str) -> String {
    let plain = text.replace('$', "$$");
    serde_json::to_string(&plain).expect("strings always serialize to JSON")
}

/// Service keys whose values have special syntax.
const KEYS: &[&str] = &[
    "cap_add",
    "command",
    "configs",
    "cpus",
    "depends_on",
    "deploy",
    "dns",
    "dns_opt",
    "dns_search",
    "entrypoint",
    "environment",
    "expose",
    "extra_hosts",
    "healthcheck",
    "labels",
    "mem_limit",
    "networks",
    "platform",
    "ports",
    "restart",
    "scale",
    "secrets",
    "shm_size",
    "stop_grace_period",
    "sysctls",
    "tmpfs",
    "ulimits",
    "volumes",
    "x-shoal-schedule",
];

/// Returns the container spec of the only service.
fn container(loaded: &Stack) -> &shoal_proto::v1::ContainerSpec {
    let service = loaded.spec.services.first().and_then(|service| service.spec.as_ref());
    let task = service.and_then(|service| service.task.as_ref());
    task.and_then(|task| task.container.as_ref()).expect("a service has a container")
}

/// Snippets in which every line with `$EMPTY` must behave as if omitted, without affecting the
/// other lines.
const EMPTY_VALUE_CASES: &[&str] = &[
    "    restart: $EMPTY",
    "    container_name: $EMPTY\n    scale: 2",
    "    network_mode: $EMPTY\n    networks: [default]",
    "    ipc: $EMPTY\n    pid: $EMPTY\n    uts: $EMPTY\n    userns_mode: $EMPTY",
    "    platform: $EMPTY\n    build:\n      platforms: [linux/amd64]",
    "    mac_address: $EMPTY\n    runtime: $EMPTY\n    isolation: $EMPTY",
    "    hostname: $EMPTY\n    user: $EMPTY\n    stop_signal: $EMPTY\n    cpuset: $EMPTY",
    "    pull_policy: $EMPTY\n    build:\n      context: .",
    "    volumes:\n      - type: volume\n        source: $EMPTY\n        target: /data",
    "    ports:\n      - target: 80\n        published: $EMPTY\n        host_ip: $EMPTY",
    "    deploy:\n      mode: $EMPTY\n      endpoint_mode: $EMPTY\n      replicas: 2",
    "    deploy:\n      restart_policy:\n        condition: $EMPTY\n        delay: 1s",
    "    networks:\n      default:\n        ipv4_address: $EMPTY\n        priority: 1",
    "    logging:\n      driver: $EMPTY\n      options: {max-size: 1m}",
    "    dns:\n      - $EMPTY\n    dns_search:\n      - $EMPTY\n    dns_opt:\n      - $EMPTY",
    "    networks:\n      default:\n        priority: 1\n        aliases:\n          - $EMPTY",
    "networks:\n  default:\n    driver: $EMPTY\n    name: $EMPTY",
];

#[test]
fn empty_string_is_treated_as_unset() {
    for lines in EMPTY_VALUE_CASES {
        let without: Vec<&str> = lines.lines().filter(|line| !line.contains("$EMPTY")).collect();
        let read = |lines: &str| {
            let read = read_with(&service(lines), &[("EMPTY", "")]);
            read.unwrap_or_else(|errors| panic!("{lines}\n{errors}"))
        };
        let (read, expected) = (read(lines), read(&without.join("\n")));
        assert_eq!(read.spec, expected.spec, "{lines}");
        assert!(read.warnings.is_empty(), "{lines}: {:?}", read.warnings);
    }
    let read = read_with(&service("    build: {dockerfile: $EMPTY}"), &[("EMPTY", "")]).unwrap();
    assert_eq!(read.builds[0].dockerfile.as_deref(), Some("Dockerfile"));
}

#[test]
fn zero_limit_is_treated_as_unset() {
    let read = |lines: &str| {
        let read = read_with(&service(lines), &[]);
        let read = read.unwrap_or_else(|errors| panic!("{lines}\n{errors}"));
        container(&read).limits.clone()
    };
    let own = |cpus: u32, memory: &str, pids: u32| {
        format!("    cpus: {cpus}\n    mem_limit: {memory}\n    pids_limit: {pids}")
    };
    let deploy = |cpus: u32, memory: &str, pids: u32| {
        let limits = format!("{{cpus: {cpus}, memory: {memory}, pids: {pids}}}");
        format!("    deploy: {{resources: {{limits: {limits}, reservations: {{memory: 5m}}}}}}")
    };
    let (none, some) = (own(0, "0", 0), deploy(2, "1g", 5));
    assert_eq!(read(&format!("{none}\n    mem_reservation: 0\n{some}")), read(&some));
    let (some, none) = (own(2, "1g", 5), deploy(0, "0", 0));
    assert_eq!(read(&format!("{some}\n{none}")), read(&some));
    assert!(
        read("    cpus: 0\n    cpu_quota: 50000").is_some_and(|limits| limits.cpu_quota == 50_000)
    );
    let text = service("    scale: 0\n    deploy: {replicas: 2}");
    assert!(read_with(&text, &[]).unwrap_err().to_string().contains("services.web.scale: "));
}

#[test]
fn reference_to_disabled_service_names_its_profile() {
    for (key, value) in [
        ("network_mode", "service:vpn"),
        ("ipc", "service:vpn"),
        ("pid", "service:vpn"),
        ("links", "['vpn:other']"),
        ("volumes_from", "['vpn:ro']"),
        ("depends_on", "[vpn]"),
    ] {
        let other = "  vpn:\n    image: vpn\n    profiles: [far]";
        let text = service(&format!("    {key}: {value}\n{other}"));
        let errors = read_with(&text, &[]).unwrap_err();
        let expected =
            format!("services.web.{key}: \"vpn\" is disabled; enable its profile (--profile far)");
        let shown: Vec<&str> =
            errors.as_slice().iter().map(|error| error.message.as_str()).collect();
        assert_eq!(shown, [expected]);
    }
}

#[test]
fn unknown_yaml_tags_are_ignored_with_warning() {
    let read =
        read_with(&service("    labels: !foo {a: !foo 010}\n    tty: !foo true"), &[]).unwrap();
    assert_eq!((container(&read).labels["a"].as_str(), container(&read).tty), ("010", true));
    let begin = "!foo has no effect";
    assert_eq!(read.warnings.len(), 1);
    assert!(
        read.warnings.iter().all(|warning| warning.message.starts_with(begin)),
        "{:?}",
        read.warnings
    );
}

#[test]
fn warns_about_shell_syntax_in_command() {
    let read = read_with(&service("    command: migrate && serve"), &[]).unwrap();
    assert_eq!(container(&read).args, ["migrate"]);
    let [warning] = read.warnings.as_slice() else { panic!("{:?}", read.warnings) };
    assert!(warning.line == 4 && warning.message.contains(r#"["sh", "-c", "LINE"]"#), "{warning}");
}

#[test]
fn rejects_file_that_exceeds_memory_budget() {
    let words = service(&format!("    command: {}", "a ".repeat(400_000)));
    let variables: Vec<String> = (0..100).map(|number| format!("E{number}: 1")).collect();
    let mut copies = service(&format!("    environment: {{{}}}", variables.join(", ")));
    let mut services = service("");
    for number in 0..20_000 {
        services += &format!("  a{number}: {{image: a, depends_on: [web]}}\n");
        if number < 2000 {
            copies += &format!("  a{number}: {{extends: web}}\n");
        }
    }
    for text in [words, copies, services] {
        let errors = read_with(&text, &[]).unwrap_err().to_string();
        assert!(errors.contains("the compose file is too large"), "{errors}");
    }
}

#[test]
fn windows_paths_get_specific_error() {
    for path in ["C:/Users/me/d:/data:ro", r"C:\d:/data"] {
        let errors = read_with(&service(&format!("    volumes: ['{path}']")), &[]).unwrap_err();
        assert!(errors.to_string().contains("is a Windows path"), "{errors}");
    }
}

/// Attributes that may be lists.
const LISTS: &[&str] = &[
    "cap_add",
    "command",
    "configs",
    "depends_on",
    "devices",
    "dns",
    "entrypoint",
    "env_file",
    "environment",
    "expose",
    "extra_hosts",
    "labels",
    "networks",
    "ports",
    "post_start",
    "profiles",
    "secrets",
    "security_opt",
    "tmpfs",
    "volumes",
    "volumes_from",
];

#[test]
fn null_list_item_is_reported_at_its_location() {
    for key in LISTS {
        let errors = read_with(&service(&format!("    {key}:\n      -")), &[]).unwrap_err();
        let at = format!("services.web.{key}: ");
        let is_expected = |error: &Diagnostic| error.line == 5 && error.message.starts_with(&at);
        assert!(errors.as_slice().iter().any(is_expected), "{key}: {errors}");
    }
    let errors = read_with(&service("    healthcheck: {test: [CMD, a, ~]}"), &[]).unwrap_err();
    assert!(errors.to_string().contains(":4:34: services.web.healthcheck.test: "), "{errors}");
}

/// YAML layouts that Docker Compose accepts. All encode the same command and labels.
const LAYOUTS: &[&str] = &[
    "    command: [x, y]\n    labels: {a: b}",
    "    command: [\n      \"x\",\n      \"y\"\n    ]\n    labels: {\n      \"a\": \"b\"\n    }",
    "    command: [\nx,\n  y\n]\n    labels: { a:\n  b }",
    "    command: [\n\t\"x\",\n\t\t\"y\"\n\t]\n    labels: {\n\t\"a\":\t\"b\",\n\t}",
    "    command:\tx y\t# two\n    labels:\t{a: b}\t",
    "    command: \"x\n  y\"\n    labels: [\"a=\\\n  b\"]",
    "    command: 'x\n\n\n      y'\n    labels:\n    - a=b",
    "    command: x\n      y\n    labels: {\"a\":\"b\"}",
    "    command: >-\n\n      x\n      y\n\n  # here\n    labels:\n        a: b",
];

#[test]
fn parses_yaml_layouts_accepted_by_compose() {
    for lines in LAYOUTS {
        let read = read_with(&service(lines), &[]);
        let read = read.unwrap_or_else(|errors| panic!("{lines}\n{errors}"));
        assert_eq!(container(&read).args, ["x", "y"], "{lines}");
        assert_eq!(container(&read).labels.get("a").map(String::as_str), Some("b"), "{lines}");
    }
    let text = service("    command: [\n\tx, y,\n  z\n]\n    user: a: b");
    let errors = read_with(&text, &[]).unwrap_err();
    let first = &errors.as_slice()[0];
    assert_eq!(
        (first.line, first.column),
        (8, 12),
        "source locations should be preserved: {first}"
    );
    let text = service("    labels:\n      a: |\n        b");
    let read = read_with(text.trim_end(), &[]).unwrap();
    assert_eq!(container(&read).labels["a"], "b", "the last line has no trailing newline");
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_text_loads_or_reports_errors(text in any::<String>()) {
        assert_loads_or_reports_errors(&text);
    }

    #[test]
    fn yaml_fragments_load_or_report_errors(parts in vec(select(FRAGMENTS), 0..40)) {
        assert_loads_or_reports_errors(&parts.concat());
    }

    #[test]
    fn arbitrary_service_values_load_or_report_errors(text in "\\PC{0,40}", key in select(KEYS)) {
        assert_loads_or_reports_errors(&service(&format!("    {key}: {text}")));
        assert_loads_or_reports_errors(&service(&format!("    {key}: {}", quoted(&text))));
        assert_loads_or_reports_errors(&service(&format!("    {key}: [{}]", quoted(&text))));
    }

    #[test]
    fn mutated_file_loads_or_reports_errors(
        file in select(FILES),
        mutations in vec(any_mutation(), 1..6),
    ) {
        let text = mutations.iter().fold(file.to_owned(), |text, mutation| mutate(mutation, &text));
        assert_loads_or_reports_errors(&text);
    }

    #[test]
    fn string_without_dollar_is_unchanged(text in "[\\PC&&[^$]]{0,60}") {
        let quoted = serde_json::to_string(&text).unwrap();
        let file = service(&format!("    labels:\n      text: {quoted}"));
        let loaded = read_with(&file, &[]).unwrap();
        prop_assert_eq!(container(&loaded).labels.get("text"), Some(&text));
    }

    #[test]
    fn double_dollar_escapes_interpolation(text in "[\\PC$]{0,60}") {
        let file = service(&format!("    labels:\n      text: {}", quoted(&text)));
        let loaded = read_with(&file, &[]).unwrap();
        prop_assert_eq!(container(&loaded).labels.get("text"), Some(&text));
        prop_assert!(loaded.warnings.is_empty());
    }

    #[test]
    fn interpolation_is_not_recursive(value in "\\PC{1,40}", other in "[a-z]{0,8}") {
        let environment = [("VALUE", value.as_str()), ("OTHER", other.as_str())];
        let file = service("    labels: {text: '${OTHER}=$VALUE.', word: \"${NO:-$VALUE}\"}");
        let loaded = read_with(&file, &environment).unwrap();
        let labels = &container(&loaded).labels;
        prop_assert_eq!(labels.get("text"), Some(&format!("{other}={value}.")));
        prop_assert_eq!(labels.get("word"), Some(&value));
    }

    #[test]
    fn quoted_words_become_arguments(words in vec("\\PC{0,12}", 1..6)) {
        let line: Vec<String> =
            words.iter().map(|word| format!("'{}'", word.replace('\'', "'\\''"))).collect();
        let file = service(&format!("    command: {}", quoted(&line.join(" "))));
        let loaded = read_with(&file, &[]).unwrap();
        prop_assert_eq!(&container(&loaded).args, &words);
    }

    #[test]
    fn short_and_long_port_syntax_are_equivalent(
        target in 1..=65535_u32,
        published in proptest::option::of(1..=65535_u32),
        host_ip in proptest::option::of(any::<std::net::IpAddr>()),
        protocol in select(PROTOCOLS),
    ) {
        let published = published.map(|port| port.to_string());
        let bracketed = match host_ip {
            Some(std::net::IpAddr::V6(ip)) => format!("[{ip}]:"),
            Some(std::net::IpAddr::V4(ip)) => format!("{ip}:"),
            None => String::new(),
        };
        let separator = if published.is_none() && host_ip.is_none() { "" } else { ":" };
        let before = published.clone().unwrap_or_default();
        let short = format!("{bracketed}{before}{separator}{target}/{protocol}");
        let short = read_with(&service(&format!("    ports: [\"{short}\"]")), &[]).unwrap();
        let mut long = format!("target: {target}, protocol: {protocol}");
        long.extend(published.map(|port| format!(", published: {port}")));
        long.extend(host_ip.map(|ip| format!(", host_ip: \"{ip}\"")));
        let long = read_with(&service(&format!("    ports: [{{{long}}}]")), &[]).unwrap();
        let ports = |loaded: &Stack| loaded.spec.services[0].spec.clone().unwrap().ports;
        prop_assert_eq!(ports(&short).len(), 1);
        prop_assert_eq!(ports(&short)[0].target_port, target);
        prop_assert_eq!(ports(&short)[0].protocol().to_string(), protocol);
        prop_assert_eq!(ports(&short), ports(&long));
    }

    #[test]
    fn any_static_ipv6_address_pairs_with_ipv4(
        first in 2..255_u32,
        second in 2..1024_u32,
        same in any::<bool>(),
    ) {
        let second = if same { first } else { second };
        let file = service(&format!(
            "    networks:\n      default:\n        ipv4_address: 10.9.0.{first}\n        \
             ipv6_address: fd00:9::{second:x}\nnetworks:\n  default:\n    enable_ipv6: true\n    \
             ipam: {{config: [{{subnet: 10.9.0.0/24}}, {{subnet: \"fd00:9::/64\"}}]}}"
        ));
        let read = read_with(&file, &[]).unwrap();
        let pairs = &read.spec.networks[0].spec.as_ref().unwrap().pairs;
        prop_assert_eq!(pairs.is_empty(), first == second, "{}", file);
    }

    #[test]
    fn arbitrary_env_file_parses_or_reports_line(text in "[\\PC\n=#'\"\\\\]{0,80}") {
        if let Err(error) = dotenv::parse(&text, &mut BTreeMap::new(), &|_| None) {
            prop_assert!(error.to_string().starts_with("line "), "{error}");
        }
    }

    #[test]
    fn single_quoted_env_values_are_literal(value in "[\\PC&&[^'\\\\]]{0,40}") {
        let text = format!("# first\nVALUE='{value}' # last\n");
        let mut read = BTreeMap::new();
        dotenv::parse(&text, &mut read, &|_| None).unwrap();
        prop_assert_eq!(read.get("VALUE"), Some(&value));
    }
}
