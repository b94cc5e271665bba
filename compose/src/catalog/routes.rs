//! Turns `config.domains` into routes within the user's domain.
//!
//! Dokploy invents an unrelated name for each `${domain}`. Here, the main host is the user's domain,
//! and further hosts are its subdomains. A sibling such as `api-example.com` could have another owner.

use super::TemplateError;
use super::manifest::{Domain, Manifest};
use super::values::{Values, next_expression};

/// The usual name of the variable with the main host.
const MAIN_VARIABLE: &str = "main_domain";

/// A route to a port of a service.
pub(super) struct Route {
    pub(super) service: String,
    pub(super) host: String,
    /// Empty for the whole host.
    pub(super) path: String,
    pub(super) port: u16,
    pub(super) strips_path: bool,
}

/// The routes of a project.
#[derive(Default)]
pub(super) struct Routes {
    /// The main host's entries come first.
    pub(super) list: Vec<Route>,
    /// The hosts that were moved into the domain, each with its replacement.
    renamed: Vec<(String, String)>,
}

impl Routes {
    /// Evaluates the routes. Call it before any other use of `values`, whose hosts it sets.
    pub(super) fn evaluate(
        manifest: &Manifest,
        values: &mut Values<'_>,
    ) -> Result<Self, TemplateError> {
        let mut routes = Self::default();
        if manifest.domains.is_empty() {
            return Ok(routes);
        }

        let domain = values.domain()?;
        for variable in secondary_host_variables(manifest) {
            let label = dns_label(&variable.to_lowercase().replace("domain", ""));
            values.preset(variable, format!("{label}.{domain}"));
        }

        for entry in &manifest.domains {
            let written = values.expand(&host_expression(manifest, entry))?;
            routes.add(entry, written, &domain);
        }
        routes.list.sort_by_key(|route| (route.host != domain, route.path.len()));
        Ok(routes)
    }

    fn add(&mut self, entry: &Domain, written: String, domain: &str) {
        let mut host = if let Some(prefix) = written.strip_suffix(&format!("-{domain}")) {
            let moved = format!("{prefix}.{domain}");
            self.renamed.push((written, moved.clone()));
            moved
        } else if written.ends_with(&format!(".{domain}")) {
            written
        } else {
            domain.to_owned()
        };

        if self.list.iter().any(|route| route.host == host && route.path == entry.path) {
            host = format!("{}-{}.{domain}", dns_label(&entry.service), entry.port);
        }
        self.list.push(Route {
            service: entry.service.clone(),
            host,
            path: entry.path.clone(),
            port: entry.port,
            strips_path: entry.strips_path,
        });
    }

    /// Returns the HTTPS URL of each route.
    pub(super) fn urls(&self) -> Vec<String> {
        self.list.iter().map(|route| format!("https://{}{}", route.host, route.path)).collect()
    }

    /// Makes the URLs of the routed hosts in `text` refer to the ingress, which serves HTTPS.
    pub(super) fn rewrite_urls(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (written, host) in &self.renamed {
            text = text.replace(written, host);
        }
        for route in &self.list {
            text = secure_urls(&text, &route.host, route.port);
        }
        text
    }
}

/// Changes the URLs of `host` in `text` from `http` and `ws` to their secure forms. `port` is the
/// container port behind the host. A URL with any other port does not lead to the ingress, and is kept.
pub(super) fn secure_urls(text: &str, host: &str, port: u16) -> String {
    let continues_host = |next: char| next.is_ascii_alphanumeric() || "-_.:".contains(next);
    let own_port = format!(":{port}");

    let mut text = text.to_owned();
    for scheme in ["http", "ws"] {
        let insecure = format!("{scheme}://{host}");
        let mut parts = text.split(insecure.as_str());
        let mut out = parts.next().unwrap_or_default().to_owned();

        for after in parts {
            let rest = after.strip_prefix(&own_port).unwrap_or(after);
            match rest.starts_with(continues_host) {
                true => out.extend([insecure.as_str(), after]),
                false => out.extend([scheme, "s://", host, rest]),
            }
        }
        text = out;
    }
    text
}

/// Returns the host of `entry` as an expression. Some templates name a variable without `${…}`.
fn host_expression(manifest: &Manifest, entry: &Domain) -> String {
    match manifest.variables.contains_key(&entry.host) {
        true => format!("${{{}}}", entry.host),
        false => entry.host.clone(),
    }
}

/// Returns the variables that are defined as `${domain}` and lead to a route, except the main one.
fn secondary_host_variables(manifest: &Manifest) -> Vec<&str> {
    let mut reached: Vec<(&str, &str)> = Vec::new();
    for entry in &manifest.domains {
        add_references(manifest, &host_expression(manifest, entry), &mut reached);
    }

    // The list grows while it is read.
    let mut next = 0;
    while let Some(&(_, definition)) = reached.get(next) {
        add_references(manifest, definition, &mut reached);
        next += 1;
    }

    let hosts = reached.into_iter().filter(|(_, definition)| *definition == "${domain}");
    let mut names: Vec<&str> = hosts.map(|(name, _)| name).collect();
    names.sort_by_key(|name| *name != MAIN_VARIABLE);
    names.into_iter().skip(1).collect()
}

/// Adds the variables that `text` refers to, each with its definition, unless `found` has them.
fn add_references<'a>(manifest: &'a Manifest, text: &str, found: &mut Vec<(&'a str, &'a str)>) {
    let mut rest = text;
    while let Some((_, expression, after)) = next_expression(rest) {
        if let Some((name, definition)) = manifest.variables.get_key_value(expression)
            && found.iter().all(|(known, _)| *known != expression)
        {
            found.push((name.as_str(), definition.as_str()));
        }
        rest = after;
    }
}

/// Returns the lowercase letters and digits of `name`, with hyphens between its words.
pub(super) fn dns_label(name: &str) -> String {
    let words = name.split(|letter: char| !letter.is_ascii_alphanumeric());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    if words.is_empty() { "app".to_owned() } else { words.join("-").to_ascii_lowercase() }
}
