//! Parses a service's `--secret` and `--config` flags.

use shoal_proto::v1::{PayloadKind, PayloadReference};

/// Parses `NAME`, `source=NAME,env=VARIABLE` or `source=NAME,target=PATH,uid=…,gid=…,mode=0400`.
///
/// # Errors
///
/// Returns an error if the value matches none of these forms.
pub(super) fn secret(text: &str) -> Result<PayloadReference, String> {
    parse(PayloadKind::Secret, text)
}

/// Parses a config reference. It accepts the forms of [`secret`].
///
/// # Errors
///
/// Returns an error if the value matches none of these forms.
pub(super) fn config(text: &str) -> Result<PayloadReference, String> {
    parse(PayloadKind::Config, text)
}

/// Parses a reference by name. The managers resolve it to the latest version.
fn parse(kind: PayloadKind, text: &str) -> Result<PayloadReference, String> {
    let mut reference = PayloadReference::default();
    reference.set_kind(kind);
    if !text.contains('=') {
        text.clone_into(&mut reference.name);
    } else {
        text.split(',').try_for_each(|part| set(&mut reference, part))?;
    }
    if reference.name.is_empty() {
        return Err(format!("a {kind} name is required: source=NAME"));
    }

    let is_file = !reference.target.is_empty()
        || reference.mode != 0
        || reference.uid.or(reference.gid).is_some();
    let is_variable = !reference.env.is_empty();
    if is_variable && is_file {
        return Err("env= cannot be combined with target, uid, gid or mode".into());
    }

    if !is_variable {
        let given = match reference.target.as_str() {
            "" => reference.name.as_str(),
            target => target,
        };
        reference.target = path(kind, given)?;
    }
    Ok(reference)
}

fn set(reference: &mut PayloadReference, part: &str) -> Result<(), String> {
    let Some((key, value)) = part.split_once('=') else {
        return Err(format!("{part:?} is not KEY=VALUE"));
    };

    let number = || value.parse().map_err(|_| format!("{key}: {value:?} is not a number"));
    match key {
        "source" | "src" => value.clone_into(&mut reference.name),
        "target" => value.clone_into(&mut reference.target),
        "uid" => reference.uid = Some(number()?),
        "gid" => reference.gid = Some(number()?),
        "mode" => match u32::from_str_radix(value.trim_start_matches("0o"), 8) {
            Ok(mode @ 1..=0o7777) => reference.mode = mode,
            _ => return Err(format!("invalid mode {value:?}: expected octal digits such as 0400")),
        },
        "env" if !value.is_empty() => value.clone_into(&mut reference.env),
        other => {
            let known = "source, target, uid, gid, mode, env";
            return Err(format!("unknown or empty key {other:?}; valid keys: {known}"));
        }
    }
    Ok(())
}

/// Resolves a target to an absolute file path in the container.
fn path(kind: PayloadKind, text: &str) -> Result<String, String> {
    let dir = match kind {
        PayloadKind::Secret if !text.starts_with('/') => "/run/secrets",
        _ => "",
    };
    let parts: Vec<&str> = text.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    if parts.is_empty() || parts.contains(&"..") || text.ends_with('/') {
        return Err(format!(
            "invalid target {text:?}: expected a file path that does not contain \"..\""
        ));
    }
    Ok(format!("{dir}/{}", parts.join("/")))
}

/// Returns whether two references have the same target path or variable.
pub(super) fn same_target(left: &PayloadReference, right: &PayloadReference) -> bool {
    (&left.target, &left.env) == (&right.target, &right.env)
}

/// Returns an error message if two references have the same target.
pub(super) fn duplicate_target_error(given: &[&PayloadReference]) -> Option<String> {
    given.iter().enumerate().find_map(|(index, second)| {
        let first = given[..index].iter().find(|first| same_target(first, second))?;
        let target = match second.env.as_str() {
            "" => second.target.clone(),
            variable => format!("the variable {variable}"),
        };
        let named = |used: &PayloadReference| format!("{} {}", used.kind(), used.name);
        Some(format!("{target} cannot be both {} and {}", named(first), named(second)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_duplicate_targets() {
        let (key, big) = (secret("source=key,target=a").unwrap(), secret("source=big,target=a"));
        let big = big.unwrap();
        let message = "/run/secrets/a cannot be both secret key and secret big";
        assert_eq!(duplicate_target_error(&[&key, &big]).as_deref(), Some(message));
        let (first, second) =
            (config("source=one,env=A").unwrap(), config("source=two,env=A").unwrap());
        let message = "the variable A cannot be both config one and config two";
        assert_eq!(duplicate_target_error(&[&key, &first, &second]).as_deref(), Some(message));
        let there = config("source=one,target=/run/secrets/a").unwrap();
        assert!(duplicate_target_error(&[&key, &there]).is_some());
        assert_eq!(duplicate_target_error(&[&key, &first, &config("a").unwrap()]), None);
    }

    #[test]
    fn bare_name_gets_default_target() {
        let key = secret("key").unwrap();
        assert_eq!((key.name.as_str(), key.target.as_str()), ("key", "/run/secrets/key"));
        assert_eq!((key.kind(), key.payload_id.as_str()), (PayloadKind::Secret, ""));
        assert_eq!(config("app.conf").unwrap().target, "/app.conf");
    }

    #[test]
    fn long_syntax_sets_target_and_owner() {
        let key = secret("source=key,target=tls/key.pem,uid=5,gid=6,mode=0400").unwrap();
        assert_eq!((key.uid, key.gid, key.mode), (Some(5), Some(6), 0o400));
        assert_eq!(key.target, "/run/secrets/tls/key.pem");
        let level = config("source=level,env=LEVEL").unwrap();
        assert_eq!((level.target.as_str(), level.env.as_str()), ("", "LEVEL"));
        for wrong in ["", "target=x", "source=a,mode=9", "source=a,target=../b", "source=a,x"] {
            assert!(config(wrong).is_err(), "{wrong}");
        }
        assert!(config("source=a,env=A,mode=0400").is_err());
        assert_eq!(secret("source=a,env=A").unwrap().env, "A");
    }
}
