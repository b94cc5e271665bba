//! Finds the changed passwords in a service's environment that no variable has supplied, such as those
//! in a compose file or an `env_file`.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::text::secret::is_secret_name;
use shoal_proto::v1::ServiceSpec;

use super::{ChangedVariable, Supplier};

/// Minimum length of a value that looks like a generated key.
const MIN_KEY_LEN: usize = 32;

/// Returns the passwords that differ within each of the `pairs` of a current and an earlier spec.
/// Omits the values of the `interpolated` variables, which are reported under their own names.
pub(super) fn changed<'a>(
    pairs: impl IntoIterator<Item = (&'a ServiceSpec, &'a ServiceSpec)>,
    interpolated: impl IntoIterator<Item = ChangedVariable<'a>>,
) -> BTreeSet<ChangedVariable<'a>> {
    let values = interpolated.into_iter().map(|variable| variable.current);
    let reported: BTreeSet<&str> =
        values.map(|value| url_password(value).unwrap_or(value)).collect();

    let mut changed = BTreeSet::new();
    for (current_spec, earlier_spec) in pairs {
        let earlier_passwords = passwords(earlier_spec);
        for (name, current) in passwords(current_spec) {
            let Some(&earlier) = earlier_passwords.get(name) else { continue };
            if earlier != current && !current.is_empty() && !reported.contains(current) {
                let supplier = Supplier::Environment;
                changed.insert(ChangedVariable { name, earlier, current, supplier });
            }
        }
    }
    changed
}

/// Returns the passwords in the environment of `spec`, by the name of their variable.
fn passwords(spec: &ServiceSpec) -> BTreeMap<&str, &str> {
    let assignments = spec.task().container().env.iter().filter_map(|text| text.split_once('='));
    assignments.filter_map(|(name, value)| Some((name, password(name, value)?))).collect()
}

/// Returns the part of `value` that is a password or a key.
fn password<'a>(name: &str, value: &'a str) -> Option<&'a str> {
    // An environment has many settings such as KEYCLOAK_URL, TOKEN_TTL and DB_PASSWORD_FILE, which a
    // rollback is meant to revert. Only the last word of a name says what its value is.
    let last_word = name.rfind('_').map_or(name, |start| &name[start..]);
    let looks_generated =
        value.len() >= MIN_KEY_LEN && value.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let is_password = is_secret_name(if looks_generated { name } else { last_word });

    url_password(value).or(is_password.then_some(value))
}

/// Returns the password of `value`, if that is a URL with one.
fn url_password(value: &str) -> Option<&str> {
    let (_, rest) = value.split_once("://")?;
    let (user_info, _) = rest.split_once('@')?;
    user_info.split_once(':').map(|(_, password)| password)
}
