//! Tests of the size limits, at and beyond each limit.

use super::*;
use crate::v1::{HealthCheck, Mount, Ulimit};

/// Puts a text into a field of a container.
type Setter = fn(&mut ContainerSpec, String);

fn hook(command: Vec<String>, env: Vec<String>) -> Vec<Hook> {
    vec![Hook { command, env, ..Hook::default() }]
}

fn health_check(kind: &str, word: String) -> Option<HealthCheck> {
    Some(HealthCheck { test: vec![kind.to_owned(), word], ..HealthCheck::default() })
}

fn variables(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("V{number}={}", "x".repeat(100_000))).collect()
}

fn fields(found: Vec<Oversize>) -> Vec<String> {
    found.into_iter().map(|oversize| oversize.field).collect()
}

#[test]
fn each_field_is_accepted_up_to_its_limit() {
    let rows: [(&str, usize, Setter); 12] = [
        ("variable A", 131_069, |spec, text| spec.env = vec![format!("A={text}")]),
        ("word 1 of the entrypoint", 131_071, |spec, text| spec.command = vec![text]),
        ("word 2 of the command", 131_071, |spec, text| spec.args = vec![String::new(), text]),
        ("word 1 of the health check", 131_071, |spec, text| {
            spec.healthcheck = health_check("CMD-SHELL", text);
        }),
        ("word 1 of post_start hook 1", 131_071, |spec, text| {
            spec.post_start = hook(vec![text], Vec::new());
        }),
        ("variable A of pre_stop hook 1", 131_069, |spec, text| {
            spec.pre_stop = hook(Vec::new(), vec![format!("A={text}")]);
        }),
        ("the hostname", 64, |spec, text| spec.hostname = text),
        ("the domainname", 64, |spec, text| spec.domainname = text),
        ("the image name", 1024, |spec, text| spec.image = text),
        ("the user of the container", 4095, |spec, text| spec.user = text),
        ("the working directory of the container", 4095, |spec, text| spec.working_dir = text),
        ("the target of mount 1", 4095, |spec, target| {
            spec.mounts = vec![Mount { target, ..Mount::default() }];
        }),
    ];
    for (field, longest, set) in rows {
        for (len, expected) in [(longest, vec![]), (longest + 1, vec![field])] {
            let mut spec = ContainerSpec::default();
            set(&mut spec, "x".repeat(len));
            assert_eq!(fields(of_container(&spec, &[])), expected, "{field}: {len}");
        }
    }
}

#[test]
fn text_that_never_reaches_the_kernel_is_accepted() {
    let rows: [Setter; 5] = [
        |spec, text| spec.labels = [("a".to_owned(), text)].into(),
        |spec, text| spec.env = vec![format!("A={text}"), "A=short".to_owned()],
        |spec, text| spec.healthcheck = health_check("NONE", text),
        |spec, text| spec.hostname = format!("{{{{/* {text} */}}}}web"),
        |spec, text| {
            spec.uts_mode = "host".to_owned();
            spec.domainname = text;
        },
    ];
    for (row, set) in rows.into_iter().enumerate() {
        let mut spec = ContainerSpec::default();
        set(&mut spec, "x".repeat(200_000));
        assert_eq!(of_container(&spec, &[]), [], "row {row}");
    }
}

#[test]
fn sum_of_variables_is_limited_by_the_stack_size() {
    for (count, stack, limit) in [
        (20, None, None),
        (21, None, Some(2 << 20)),
        (21, Some(16 << 20), None),
        (3, Some(1 << 20), Some(256 << 10)),
        (62, Some(-1), None),
        (63, Some(-1), Some(6 << 20)),
    ] {
        let ulimit = stack.map(|soft| Ulimit { name: "stack".to_owned(), soft, hard: soft });
        let ulimits = Vec::from_iter(ulimit);
        let spec = ContainerSpec { env: variables(count), ulimits, ..ContainerSpec::default() };
        let found = of_container(&spec, &[]);
        assert_eq!(found.first().map(|oversize| oversize.limit), limit, "{count}, {stack:?}");
    }
}

#[test]
fn exec_is_limited_by_its_encoded_size() {
    let quotes = vec!["\"".repeat(100_000); 6];
    for (command, env, expected) in [
        (Vec::new(), variables(10), vec![]),
        (Vec::new(), variables(11), vec!["the exec"]),
        (quotes, Vec::new(), vec!["the exec"]),
    ] {
        let exec = ExecHeader { command, env, ..ExecHeader::default() };
        assert_eq!(fields(of_exec(&exec)), expected);
    }
}

#[test]
fn error_names_the_variable_and_the_limit() {
    assert_eq!(
        of_container(&ContainerSpec::default(), &[("TOKEN", 200_000)])[0].to_string(),
        "variable TOKEN has 200007 bytes, and the limit is 128 KiB; pass the data in a file, such \
         as a config or a secret"
    );
}
