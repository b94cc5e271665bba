//! Implements `ctl ingress maintenance`.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use http::Uri;
use shoal_proto::ProtoDuration;
use shoal_proto::v1::{MaintenancePage, SetMaintenanceRequest};

use crate::client::Client;
use crate::command::cluster;
use crate::ui::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Answer requests with a maintenance page and status 503; the tasks keep running
    On {
        #[command(flatten)]
        routes: Routes,
        #[command(flatten)]
        page: Page,
    },
    /// Forward requests to the tasks again
    Off(Routes),
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct Routes {
    /// Host name or wildcard
    #[arg(value_name = "HOST", value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// Select all routes of this stack, or its part of a shared host
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    stack: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Page {
    /// Text for the built-in page
    #[arg(long, value_name = "TEXT")]
    message: Option<String>,
    /// HTML file of up to 64 KiB that replaces the built-in page
    #[arg(long, value_name = "FILE", conflicts_with = "message")]
    page: Option<PathBuf>,
    /// Client address or range that still reaches the site; can be repeated
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    bypass: Vec<String>,
    /// When clients should try again
    #[arg(long, value_name = "DURATION", value_parser = cluster::time, default_value = "5m")]
    retry_after: ProtoDuration,
}

impl Page {
    fn load(self) -> anyhow::Result<MaintenancePage> {
        let mut html = String::new();
        if let Some(path) = &self.page {
            html = std::fs::read_to_string(path)
                .with_context(|| format!("cannot read {}", path.display()))?;
            ensure!(!html.is_empty(), "{} is empty", path.display());
        }
        let page = MaintenancePage {
            message: self.message.unwrap_or_default(),
            html,
            bypass: self.bypass,
            retry_after_seconds: self.retry_after.seconds.max(1).try_into().unwrap_or(u32::MAX),
        };
        page.check()?;
        Ok(page)
    }
}

/// Accepts a host, or its URL as `ctl ingress ls` prints it.
fn host_of(text: &str) -> anyhow::Result<String> {
    let url = text.trim_end_matches('/').parse::<Uri>().ok();
    let url = url.filter(|url| matches!(url.path(), "" | "/") && url.query().is_none());
    let host = url.as_ref().and_then(Uri::host).filter(|host| !host.is_empty());
    host.map(str::to_ascii_lowercase)
        .with_context(|| format!("invalid host {text:?}: expected a host without a path"))
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<()> {
    let (routes, page, state) = match command {
        Command::On { routes, page } => (routes, Some(page.load()?), "on"),
        Command::Off(routes) => (routes, None, "off"),
    };
    let host = routes.name.as_deref().map(host_of).transpose()?.unwrap_or_default();
    let request = SetMaintenanceRequest { stack: routes.stack.unwrap_or_default(), host, page };
    let response = client.ingress.set_maintenance(request).await?.into_inner();
    if response.urls.is_empty() {
        output::line(format!("Maintenance is {state}, but the stack has no routes"))?;
    }
    for url in &response.urls {
        output::line(format!("Maintenance is {state} for {url}"))?;
    }
    output::warnings(&response.warnings);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_hosts_and_urls_without_a_path() {
        for (text, host) in [
            ("Shop.lan", Some("shop.lan")),
            ("shop.lan:8443/", Some("shop.lan")),
            ("https://shop.lan:8443/", Some("shop.lan")),
            ("https://*.shop.lan", Some("*.shop.lan")),
            ("https://shop.lan/api", None),
            ("shop.lan/api", None),
            (":80", None),
            ("", None),
        ] {
            assert_eq!(host_of(text).ok().as_deref(), host, "{text}");
        }
    }
}
