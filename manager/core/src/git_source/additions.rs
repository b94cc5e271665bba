//! Changes what a source adds to its project: domains, an override file, and the variables that are
//! made of other variables.

use shoal_proto::spec::route::check_host;
use shoal_proto::v1::{GitDomain, GitSecrets, SetGitSourceRequest};

use super::findings::is_generated;
use super::validate::{self, MAX_SECRETS_BYTES, require};
use super::{Caller, SourceError};
use crate::access::Policy;
use crate::rules::name::is_name;
use crate::store::{GitSource, Store};

pub(super) const DOMAIN_GRANT: &str = "domain=";
const MAX_DOMAINS: usize = 100;
/// Maximum length of a chain of variables that refer to each other.
const MAX_REFERENCE_DEPTH: usize = 16;

/// Returns `request` with the grants for its domains, if the caller may give them.
pub(super) fn with_domain_grants(
    store: &Store,
    request: &SetGitSourceRequest,
    caller: Caller<'_>,
) -> Result<SetGitSourceRequest, SourceError> {
    request.set_domains.iter().try_for_each(check_domain)?;

    let mut request = request.clone();
    let grants = request.set_domains.iter().map(|domain| format!("{DOMAIN_GRANT}{}", domain.host));
    request.add_grants.extend(grants.filter(|grant| may_give(store, caller, grant)));
    Ok(request)
}

/// Returns whether the caller may give `grant` to a source, or remove it. A deployer may do so with
/// the host names that it holds, which give a commit no access to anything.
pub(super) fn may_give(store: &Store, caller: Caller<'_>, grant: &str) -> bool {
    caller.access.is_none_or(|access| {
        grant.starts_with(DOMAIN_GRANT)
            && Policy::new(store, access).require_all(&[grant.to_owned()], "").is_ok()
    })
}

fn check_domain(domain: &GitDomain) -> Result<(), SourceError> {
    let field = format!("domain {:?}", domain.host);
    let host = "a DNS name in lower case, such as shop.example.com";
    require(check_host(&domain.host).is_ok(), &field, host)?;
    require((1..=65535).contains(&domain.port), &field, "a container port from 1 to 65535")?;
    require(domain.service.is_empty() || is_name(&domain.service), &field, "a service's name")
}

/// Applies the domains, the override file and the templates of `request`, whose variables `source`
/// already has.
pub(super) fn set(
    source: &mut GitSource,
    request: &SetGitSourceRequest,
) -> Result<(), SourceError> {
    set_domains(&mut source.status.domains, request)?;
    if let Some(text) = &request.override_file {
        source.secrets.override_file.clone_from(text);
    }
    set_templates(&mut source.secrets, request);
    follow_references(&mut source.secrets)?;
    validate::secrets(&source.secrets, &source.spec.directory)
}

/// Refuses to leave a repository that has only a Dockerfile without a domain or an override file. Its
/// next sync would fail, and the domain would still be served.
pub(super) fn check_deployable(
    store: &Store,
    old: &GitSource,
    new: &GitSource,
) -> Result<(), SourceError> {
    let has_additions = |source: &GitSource| {
        !source.status.domains.is_empty() || !source.secrets.override_file.is_empty()
    };
    let revision = store.latest_revision(&old.status.stack);
    let deployed = revision.and_then(|revision| revision.source.as_ref()?.project.as_ref());
    let loses_project = has_additions(old) && !has_additions(new) && old.spec == new.spec;
    require(
        !(loses_project && deployed.is_some_and(is_generated)),
        "source",
        "a domain or an override file, because the repository has only a Dockerfile; add another \
         one first, or stop or remove the stack to take the site offline",
    )
}

fn set_domains(
    domains: &mut Vec<GitDomain>,
    request: &SetGitSourceRequest,
) -> Result<(), SourceError> {
    for host in &request.remove_domains {
        let index = domains.iter().position(|domain| domain.host == *host);
        let missing = || SourceError::NoSuchEntry { kind: "domain", name: host.clone() };
        domains.remove(index.ok_or_else(missing)?);
    }
    for new in &request.set_domains {
        domains.retain(|domain| domain.host != new.host);
        domains.push(new.clone());
    }
    domains.sort_by(|left, right| left.host.cmp(&right.host));
    require(domains.len() <= MAX_DOMAINS, "domains", "at most 100")
}

/// Replaces the templates of the variables that `request` sets. A variable that refers to a removed
/// one keeps its last value.
fn set_templates(secrets: &mut GitSecrets, request: &SetGitSourceRequest) {
    let GitSecrets { variables, variable_templates: templates, .. } = secrets;
    for name in request.set_variables.keys() {
        match request.variable_templates.get(name) {
            Some(template) => templates.insert(name.clone(), template.clone()),
            None => templates.remove(name),
        };
    }
    templates.retain(|name, template| {
        variables.contains_key(name) && template.pieces(variables).is_some()
    });
}

/// Gives each variable that has a template the value that follows from the other variables.
fn follow_references(secrets: &mut GitSecrets) -> Result<(), SourceError> {
    let GitSecrets { variables, variable_templates: templates, .. } = secrets;
    for _ in 0..=MAX_REFERENCE_DEPTH {
        let mut is_settled = true;
        let mut total_bytes = 0;
        for (name, template) in templates.iter() {
            let pieces = template.pieces(variables).unwrap_or_default();
            total_bytes += pieces.iter().map(|piece| piece.len()).sum::<usize>();
            require(total_bytes <= MAX_SECRETS_BYTES, "variables", "at most 512 KiB in total")?;

            let value = pieces.concat();
            is_settled &= variables.get(name) == Some(&value);
            variables.insert(name.clone(), value);
        }
        if is_settled {
            return Ok(());
        }
    }
    require(false, "variables", "references that are at most 16 deep and form no cycle")
}
