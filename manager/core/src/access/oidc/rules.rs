//! Maps claims to permissions. Claims have the form `NAME=VALUE`, and conditions `NAME=PATTERN`.

use std::collections::BTreeSet;

use serde_json::Value;
use shoal_proto::text::wildcard;
use shoal_proto::v1::{Access, OidcRule, UserRole};

use super::OidcError;
use crate::access::token::validate_access;

/// Claims that describe the login instead of the user.
const GENERIC_CLAIMS: [&str; 8] =
    ["acr", "amr", "aud", "azp", "email_verified", "iss", "typ", "xms_edov"];
/// Maximum total size of the claims in a user's record.
const MAX_CLAIMS_BYTES: usize = 4096;

pub(super) fn validate(rules: &mut [OidcRule]) -> Result<(), OidcError> {
    if rules.is_empty() {
        return Err(OidcError::NoRules);
    }

    let mut all_deployers = Access::default();
    let mut all_viewers = Access::default();
    for (number, rule) in (1..).zip(rules) {
        let mut is_selective = false;
        for condition in &mut rule.claims {
            is_selective |= validate_condition(condition)?;
        }
        if !is_selective {
            return Err(OidcError::MatchesAll(number));
        }

        let checked = |access| validate_access(access).map_err(|e| OidcError::Access(number, e));
        let access = checked(rule.access.take().unwrap_or_default())?;
        // One user may match all rules, so their union must fit too.
        if access.role() == UserRole::Deployer {
            all_deployers = checked(union(all_deployers, &access))?;
        } else if access.is_limited_viewer() {
            all_viewers = checked(union(all_viewers, &access))?;
        }
        rule.access = Some(access);
    }
    Ok(())
}

/// Normalizes a condition, and returns whether it excludes any users.
fn validate_condition(condition: &mut String) -> Result<bool, OidcError> {
    let parts = condition.split_once('=').map(|(name, pattern)| (name.trim(), pattern.trim()));
    let parts = parts.filter(|(name, pattern)| !name.is_empty() && !pattern.is_empty());
    let (name, pattern) = parts.ok_or_else(|| OidcError::Condition(condition.clone()))?;
    if name == "email" && !has_fixed_domain(pattern) {
        return Err(OidcError::OpenDomain(condition.clone()));
    }
    let is_selective = !GENERIC_CLAIMS.contains(&name) && pattern.contains(char::is_alphanumeric);
    *condition = pair(name, pattern);
    Ok(is_selective)
}

/// Rejects patterns such as `*example.com`, which an attacker satisfies with `badexample.com`.
fn has_fixed_domain(pattern: &str) -> bool {
    let Some((_, end)) = pattern.rsplit_once('*') else { return true };
    end.contains('@') || end.strip_prefix('.').is_some_and(|domain| domain.contains('.'))
}

fn pair(name: &str, value: &str) -> String {
    match name {
        "email" => format!("email={}", value.to_ascii_lowercase()),
        _ => format!("{name}={value}"),
    }
}

fn holds(condition: &str, claim: &str) -> bool {
    let parts = condition.split_once('=').zip(claim.split_once('='));
    parts.is_some_and(|((wanted, pattern), (name, value))| {
        wanted == name && wildcard::matches(pattern, value)
    })
}

/// Combines permissions. The higher role wins, and equal roles add up their stacks and grants.
fn union(mut access: Access, other: &Access) -> Access {
    if other.role() > access.role() {
        return other.clone();
    }
    if other.role() == access.role() {
        // A viewer without patterns sees all stacks.
        if access.stacks.is_empty() || other.stacks.is_empty() {
            return Access { stacks: Vec::new(), ..access };
        }
        access.stacks.extend_from_slice(&other.stacks);
        access.grants.extend_from_slice(&other.grants);
    }
    access
}

/// Returns the permissions of a user with `claims`, or `None` if no rule matches.
pub(super) fn evaluate(rules: &[OidcRule], claims: &[String]) -> Option<Access> {
    let is_met = |condition: &String| claims.iter().any(|claim| holds(condition, claim));
    let matching = rules.iter().filter(|rule| rule.claims.iter().all(is_met));
    let access = matching.filter_map(|rule| rule.access.as_ref()).fold(Access::default(), union);
    validate_access(access).ok()
}

/// Returns whether any rule matches a user with `claims`.
#[must_use]
pub fn admits(rules: &[OidcRule], claims: &[String]) -> bool {
    evaluate(rules, claims).is_some()
}

/// Returns the address in `document`, unless the user may have entered another person's.
///
/// Entra ID never sends `email_verified`. Its optional claim `xms_edov` says that the owner of the
/// address's domain is verified.
#[must_use]
pub fn verified_email(document: &Value) -> Option<&str> {
    let flag = document.get("email_verified").or_else(|| document.get("xms_edov"))?;
    let is_verified = *flag == true || matches!(flag.as_str(), Some("true" | "1"));
    if is_verified { document["email"].as_str() } else { None }
}

/// Looks up a claim, whose name may contain dots of its own.
fn lookup<'a>(document: &'a Value, name: &str) -> Option<&'a Value> {
    let nested = |(dot, _): (usize, &str)| lookup(document.get(&name[..dot])?, &name[dot + 1..]);
    document.get(name).or_else(|| name.match_indices('.').find_map(nested))
}

fn values(value: &Value) -> Vec<String> {
    match value {
        Value::Null => Vec::new(),
        Value::String(text) => vec![text.clone()],
        Value::Array(items) => {
            items.iter().filter(|item| !item.is_object()).flat_map(values).collect()
        }
        // Some providers send a map from each role to its details. A flag that is off is no role.
        Value::Object(map) => map
            .iter()
            .filter(|(_, details)| details.is_object())
            .map(|(key, _)| key.clone())
            .collect(),
        Value::Bool(_) | Value::Number(_) => vec![value.to_string()],
    }
}

/// Returns the claims that `rules` name, from an ID token and a UserInfo response. If they are too
/// large, those that meet a condition take precedence.
#[must_use]
pub fn relevant_claims(rules: &[OidcRule], documents: &[Value]) -> Vec<String> {
    let conditions = || rules.iter().flat_map(|rule| &rule.claims);
    let names: BTreeSet<&str> =
        conditions().filter_map(|condition| condition.split('=').next()).collect();
    let mut all = BTreeSet::new();
    for document in documents {
        let has_email = verified_email(document).is_some();
        for name in names.iter().filter(|name| **name != "email" || has_email) {
            let found = lookup(document, name).into_iter().flat_map(values);
            all.extend(found.map(|value| pair(name, &value)));
        }
    }

    let decisive =
        conditions().filter_map(|condition| all.iter().find(|claim| holds(condition, claim)));
    let mut kept = BTreeSet::new();
    let mut size = 0;
    for claim in decisive.chain(&all) {
        if size + claim.len() <= MAX_CLAIMS_BYTES && kept.insert(claim.clone()) {
            size += claim.len();
        }
    }
    kept.into_iter().collect()
}
