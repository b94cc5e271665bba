//! Runs the steps of a conversion, and assembles the project.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use shoal_proto::spec::route::check_host;
use shoal_proto::v1::{
    ComposeProject, ProjectFile, RenderTemplateRequest, RenderTemplateResponse, TemplateEntry,
    TemplateField,
};

use super::document::{self, Context};
use super::inspect::{self, Findings};
use super::manifest::{Manifest, is_ordinary_name};
use super::metadata::plain_text;
use super::mounts::{self, Files};
use super::routes::Routes;
use super::values::{STACK_VARIABLE, Values};
use super::{ENV_SETTINGS, Entropy, Rendered, Template, TemplateError, emit};
use crate::{dotenv, normalize_project_name};

/// Maximum size in bytes of a value of the request.
const MAX_VALUE_BYTES: usize = 8 << 10;
const MAX_STACK_NAME_LEN: usize = 63;
/// Domains that resolve to any address. All their users share one limit for certificates.
const SHARED_DOMAINS: [&str; 3] = [".nip.io", ".sslip.io", ".traefik.me"];

type Env = BTreeMap<String, String>;

/// Converts `template` with sample values, and returns its entry with the labels and required inputs.
pub(super) fn describe(template: &Template) -> Result<TemplateEntry, TemplateError> {
    let request = RenderTemplateRequest {
        stack: "app".to_owned(),
        domain: "app.example.com".to_owned(),
        email: "admin@example.com".to_owned(),
        ..RenderTemplateRequest::default()
    };
    let rendered = render(template, &request, &Entropy { seed: [0; 32], now: 0 })?;
    Ok(rendered.response.template.unwrap_or_default())
}

pub(super) fn render(
    template: &Template,
    request: &RenderTemplateRequest,
    entropy: &Entropy,
) -> Result<Rendered, TemplateError> {
    check_request(request)?;
    let manifest = Manifest::parse(&template.manifest)?;
    let mut root = document::parse(&template.compose)?;
    let used = document::used_variables(&root);
    check_variable_names(request, &manifest, &used)?;

    let mut values = Values::new(&manifest, request, entropy);
    let routes = Routes::evaluate(&manifest, &mut values)?;
    let mut env = evaluate_env(&manifest, &mut values, &routes)?;
    if used.contains(STACK_VARIABLE) {
        env.entry(STACK_VARIABLE.to_owned()).or_insert_with(|| request.stack.clone());
    }
    env.extend(request.variables.clone());
    let files = evaluate_files(&manifest, &mut values, &routes)?;

    let (stack, allow) = (request.stack.as_str(), request.allow.as_slice());
    let context = Context { stack, env: &env, files: &files, routes: &routes, allow };
    let mount_notes = document::adapt(&mut root, &context)?;
    let compose = emit::document(&origin_comment(&template.entry), &root);

    let loaded = inspect::load(&compose, &env)?;
    let fields = add_fields(&mut env, &loaded.unset, &used, &document::used_variables(&root));
    let findings = Findings::of(&loaded.stack, &private_values(request, &values));

    let entry = TemplateEntry {
        labels: findings.labels(),
        needs_domain: values.uses_domain,
        needs_email: values.uses_email,
        ..template.entry.clone()
    };
    let notes = [findings.notes(), mount_notes, input_notes(request, &entry, &routes)].concat();
    let response = RenderTemplateResponse {
        project: Some(project(compose, &env, files)),
        fields,
        notes: notes.iter().map(|note| plain_text(note)).collect(),
        template: Some(entry),
        urls: routes.urls(),
    };
    let volumes = loaded.stack.spec.volumes.into_iter().map(|volume| volume.name).collect();
    Ok(Rendered { response, volumes })
}

/// Checks the user's values. They are also written to files whose syntax only the template knows.
fn check_request(request: &RenderTemplateRequest) -> Result<(), TemplateError> {
    let RenderTemplateRequest { stack, domain, email, variables, allow, .. } = request;
    let invalid = |what: &str, value: &str, expected: &str| {
        Err(TemplateError::Request(format!("invalid {what} {value:?}: expected {expected}")))
    };

    if !(1..=MAX_STACK_NAME_LEN).contains(&stack.len()) || normalize_project_name(stack) != *stack {
        return invalid("stack name", stack, "up to 63 lowercase letters, digits, '-' and '_'");
    }
    if !domain.is_empty() && !is_host(domain) {
        return invalid("domain", domain, "a lowercase host name such as app.example.com");
    }
    if SHARED_DOMAINS.iter().any(|shared| domain.ends_with(*shared)) {
        let expected = "your own domain or a private name such as app.internal, because all users \
                        of that domain share one limit for certificates";
        return invalid("domain", domain, expected);
    }
    if !email.is_empty() && !is_email(email) {
        return invalid("email address", email, "the form name@example.com");
    }
    if let Some(address) = allow.iter().find(|address| !is_network(address)) {
        return invalid("address", address, "an IP address or a CIDR");
    }

    for (name, value) in variables {
        if value.len() > MAX_VALUE_BYTES || value.contains(char::is_control) {
            let expected = format!("one line of at most {MAX_VALUE_BYTES} bytes");
            return invalid("value for the variable", name, &expected);
        }
    }
    Ok(())
}

fn is_host(text: &str) -> bool {
    check_host(text).is_ok() && !text.starts_with('*')
}

fn is_email(text: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._+-".contains(letter);
    let Some((user, host)) = text.split_once('@') else { return false };
    (1..=64).contains(&user.len()) && user.chars().all(is_plain) && is_host(&host.to_lowercase())
}

fn is_network(text: &str) -> bool {
    text.parse::<IpNet>().is_ok() || text.parse::<IpAddr>().is_ok()
}

/// Refuses a value for a variable that the template neither defines nor uses.
fn check_variable_names(
    request: &RenderTemplateRequest,
    manifest: &Manifest,
    used: &BTreeSet<String>,
) -> Result<(), TemplateError> {
    let known = manifest.env.keys().chain(used).map(String::as_str);
    let known: BTreeSet<&str> = known.filter(|name| is_ordinary_name(name)).collect();

    match request.variables.keys().find(|name| !known.contains(name.as_str())) {
        Some(name) => Err(TemplateError::Request(format!(
            "template {} has no variable {name:?}{}",
            request.template,
            shoal_proto::text::suggest::did_you_mean(name, known.iter().copied())
        ))),
        None => Ok(()),
    }
}

fn evaluate_env(
    manifest: &Manifest,
    values: &mut Values<'_>,
    routes: &Routes,
) -> Result<Env, TemplateError> {
    let mut env = Env::new();
    for name in manifest.env.keys() {
        let value = values.env(name)?.unwrap_or_default();
        env.insert(name.clone(), routes.rewrite_urls(&value));
    }
    Ok(env)
}

fn evaluate_files(
    manifest: &Manifest,
    values: &mut Values<'_>,
    routes: &Routes,
) -> Result<Files, TemplateError> {
    let mut files = Files::new();
    for (path, content) in &manifest.files {
        mounts::add_file(&mut files, path, routes.rewrite_urls(&values.expand(content)?))?;
    }
    Ok(files)
}

/// Gives each `unset` variable an empty entry in `env`, and returns the entries that the user can fill
/// in. Those that only the template `used`, and the project does not, were resolved in its mounts.
fn add_fields(
    env: &mut Env,
    unset: &BTreeMap<String, bool>,
    used: &BTreeSet<String>,
    still_used: &BTreeSet<String>,
) -> Vec<TemplateField> {
    for name in unset.keys().filter(|name| is_ordinary_name(name)) {
        env.entry(name.clone()).or_default();
    }

    let mut fields = Vec::new();
    for (name, value) in env.iter() {
        let is_resolved = used.contains(name) && !still_used.contains(name);
        if value.is_empty() && !is_resolved {
            let required = unset.get(name).is_some_and(|is_required| *is_required);
            fields.push(TemplateField { name: name.clone(), required });
        }
    }
    fields
}

/// Returns the values that readers of the template cannot know.
fn private_values(request: &RenderTemplateRequest, values: &Values<'_>) -> Vec<String> {
    let given = request.variables.values().filter(|value| !value.is_empty());
    given.chain(&values.generators.secrets).cloned().collect()
}

/// Returns notes about the routes, and about the inputs that have no effect.
fn input_notes(
    request: &RenderTemplateRequest,
    entry: &TemplateEntry,
    routes: &Routes,
) -> Vec<String> {
    let mut notes = Vec::new();
    let hosts: BTreeSet<&str> = routes.list.iter().map(|route| route.host.as_str()).collect();
    if hosts.iter().any(|host| *host != request.domain) {
        notes.push(format!("Hosts that need a DNS record: {}.", Vec::from_iter(hosts).join(", ")));
    }

    let (has_routes, has_rule) = (!routes.list.is_empty(), !request.allow.is_empty());
    let conditional = [
        (
            has_routes && !has_rule,
            "Everyone can reach the application, and its first visitor may become its admin. \
             Consider an allow rule for your own address.",
        ),
        (has_rule && !has_routes, "The template has no route, so the allow rule is not used."),
        (!request.domain.is_empty() && !entry.needs_domain, "The template uses no domain."),
        (!request.email.is_empty() && !entry.needs_email, "The template uses no email address."),
    ];
    for (applies, note) in conditional {
        if applies {
            notes.push(note.to_owned());
        }
    }
    notes
}

fn origin_comment(entry: &TemplateEntry) -> String {
    let TemplateEntry { name, origin, license, .. } = entry;
    match license.as_str() {
        "" => format!("Created from the template {name} ({origin})."),
        license => format!("Created from the template {name} ({origin}, license: {license})."),
    }
}

fn project(compose: String, env: &Env, files: Files) -> ComposeProject {
    let mut env_file = format!(
        "# Keep this file private. A database keeps the password of its first start.\n{}\n",
        dotenv::assign("", env)
    );
    for (name, value, comment) in ENV_SETTINGS {
        env_file.extend(["# ", comment, "\n", name, "=", value, "\n"]);
    }

    let mut all = vec![("compose.yaml".to_owned(), compose), (".env".to_owned(), env_file)];
    all.extend(files.into_iter().map(|(path, text)| (format!("files/{path}"), text)));
    let files = all.into_iter().map(|(path, text)| ProjectFile {
        path,
        executable: text.starts_with("#!"),
        content: text.into_bytes(),
    });

    ComposeProject {
        compose_files: vec!["compose.yaml".to_owned()],
        files: files.collect(),
        ..ComposeProject::default()
    }
}
