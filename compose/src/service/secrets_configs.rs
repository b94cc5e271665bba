//! Converts a service's `secrets:` and `configs:` references.

use shoal_proto::v1::{PayloadKind, PayloadReference};

use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};
use crate::stack::ProjectIndex;
use crate::value_error::ValueError;

pub(super) fn read(
    names: &ProjectIndex<'_>,
    service: &mut Section<'_>,
    log: &mut Log,
) -> Vec<PayloadReference> {
    let mut references: Vec<PayloadReference> = Vec::new();
    for kind in [PayloadKind::Secret, PayloadKind::Config] {
        let key = format!("{kind}s");
        let path = service.key_path(&key);
        for item in service.items(&key) {
            let Some(reference) = read_reference(names, kind, Section::new(&path, item), log)
            else {
                continue;
            };
            let own = destination(&reference);
            if references.iter().any(|other| destination(other) == own) {
                log.error(item.location, format!("{path}: duplicate target {own:?}"));
                continue;
            }
            references.push(reference);
        }
    }
    references
}

/// Returns the variable or the path at which the container receives a secret or config.
fn destination(reference: &PayloadReference) -> &str {
    if reference.env.is_empty() { &reference.target } else { &reference.env }
}

fn read_reference(
    names: &ProjectIndex<'_>,
    kind: PayloadKind,
    mut section: Section<'_>,
    log: &mut Log,
) -> Option<PayloadReference> {
    let source = section.text("source");
    let has_variable = section.has("x-shoal-env");
    if has_variable {
        reject_file_options(&mut section, log);
    }

    let variable = section.parsed("x-shoal-env", log, |text| match text {
        "" => Err("expected a variable name".to_owned()),
        text if text.contains('=') => Err(format!("invalid variable name {text:?}")),
        text => Ok(text.to_owned()),
    });
    let has_target = section.has("target");
    let target = section.parsed("target", log, |text| target(kind, text));
    let uid = section.parsed("uid", log, parse_int::<u32>);
    let gid = section.parsed("gid", log, parse_int::<u32>);
    let mode = section.parsed("mode", log, |text| match u32::from_str_radix(text, 8) {
        Ok(mode @ 1..=0o7777) => Ok(mode),
        _ => Err(format!("invalid file mode {text:?}: expected octal digits such as 0440")),
    });
    section.finish(log);

    let source = source?;
    // A key that is present but has no value here was invalid, which has been reported.
    let (target, env) = match (variable, target) {
        (None, _) if has_variable => return None,
        (Some(variable), _) => (String::new(), variable),
        (None, Some(target)) => (target, String::new()),
        (None, None) if has_target => return None,
        (None, None) => (format!("{}/{source}", dir(kind)), String::new()),
    };

    let mut reference = PayloadReference {
        name: names.payload(kind, &source)?.to_owned(),
        payload_id: source,
        target,
        env,
        uid,
        gid,
        mode: mode.unwrap_or(0),
        ..PayloadReference::default()
    };
    reference.set_kind(kind);
    Some(reference)
}

/// Reports the keys that describe a file, because `x-shoal-env` creates none.
fn reject_file_options(section: &mut Section<'_>, log: &mut Log) {
    for key in ["target", "uid", "gid", "mode"] {
        if let Some(place) = section.location_of(key) {
            let rule = "cannot be combined with x-shoal-env; remove one of them";
            log.error(place, format!("{}: {rule}", section.key_path(key)));
        }
    }
    section.ignore(&["target"]);
}

/// Returns the base directory for relative targets.
fn dir(kind: PayloadKind) -> &'static str {
    match kind {
        PayloadKind::Secret => "/run/secrets",
        _ => "",
    }
}

/// Resolves a target to an absolute file path in the container.
fn target(kind: PayloadKind, text: &str) -> Result<String, ValueError> {
    let directory = if text.starts_with('/') { "" } else { dir(kind) };
    let parts: Vec<&str> = text.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    if parts.is_empty() || parts.contains(&"..") || text.ends_with('/') {
        return Err(ValueError::invalid(
            "target",
            text,
            "a file path that does not contain \"..\"",
        ));
    }
    Ok(format!("{directory}/{}", parts.join("/")))
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::PayloadKind;

    use super::target;

    #[test]
    fn targets_become_absolute() {
        for (kind, text, expected) in [
            (PayloadKind::Secret, "key", "/run/secrets/key"),
            (PayloadKind::Secret, "tls/key.pem", "/run/secrets/tls/key.pem"),
            (PayloadKind::Secret, "/etc/key", "/etc/key"),
            (PayloadKind::Config, "app.conf", "/app.conf"),
            (PayloadKind::Config, ".//etc/./app.conf", "/etc/app.conf"),
        ] {
            assert_eq!(target(kind, text).as_deref(), Ok(expected), "{text}");
        }
        for text in ["", "/", ".", "a/", "../key", "/etc/../key"] {
            assert!(target(PayloadKind::Secret, text).is_err(), "{text}");
        }
    }
}
