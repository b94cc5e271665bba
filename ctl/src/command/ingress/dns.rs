//! Implements `ctl ingress dns`.

use std::path::PathBuf;
use std::{fs, io};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand, ValueEnum};
use shoal_docker::object;
use shoal_proto::ProtoDuration;
use shoal_proto::v1::{
    DnsProvider, DnsProviderKind, ListDnsProvidersRequest, RemoveDnsProviderRequest,
    SetDnsProviderRequest,
};

use crate::client::Client;
use crate::command::cluster::time;
use crate::host::untrusted_path::read_decoded;
use crate::ui::listing::{ListArgs, Row, Table};
use crate::ui::output;

const TABLE: Table<'_> = Table {
    headers: &[
        ("Name", "NAME"),
        ("Type", "TYPE"),
        ("Endpoint", "ENDPOINT"),
        ("Zones", "ZONES"),
        ("Wildcards", "WILDCARDS"),
        ("Stacks", "STACKS"),
        ("Resolvers", "RESOLVERS"),
    ],
    shown: &["Name", "Type", "Zones", "Wildcards", "Stacks"],
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Add a DNS provider, so that hosts in its zones can use the ACME DNS-01 challenge
    #[command(visible_alias = "create")]
    Add(Box<Add>),
    /// Change the settings or credentials of a DNS provider
    Update(Box<Update>),
    /// List DNS providers, and explain their failures
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Remove a DNS provider; its certificates stay in use
    #[command(visible_alias = "remove")]
    Rm {
        /// Name of the provider
        provider: String,
        /// Remove it even if certificates depend on it
        #[arg(short, long)]
        force: bool,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Kind {
    Rfc2136,
    Cloudflare,
    Webhook,
}

#[derive(Debug, Args)]
pub(crate) struct Add {
    /// Protocol of the provider
    #[arg(long = "type", value_name = "TYPE")]
    kind: Kind,
    /// Domain to validate through this provider, with all names below it; repeat for several
    #[arg(long, required = true, value_name = "DOMAIN", value_delimiter = ',')]
    zone: Vec<String>,
    /// Order one certificate, such as '*.example.com', for all matching hosts
    #[arg(long, value_delimiter = ',')]
    wildcard: Vec<String>,
    /// Stack that may use the provider, or a pattern such as 'preview-*'
    #[arg(long, value_delimiter = ',', default_value = "*")]
    stack: Vec<String>,
    /// Resolver that sees the zones as the CA does [default: those of the leader]
    #[arg(long, value_name = "IP[:PORT]", value_delimiter = ',')]
    resolver: Vec<String>,
    #[command(flatten)]
    settings: Settings,
}

#[derive(Debug, Args)]
pub(crate) struct Update {
    /// Add a zone
    #[arg(long, value_name = "DOMAIN", value_delimiter = ',')]
    zone_add: Vec<String>,
    /// Remove a zone
    #[arg(long, value_name = "DOMAIN", value_delimiter = ',')]
    zone_rm: Vec<String>,
    /// Add a shared wildcard certificate
    #[arg(long, value_name = "WILDCARD", value_delimiter = ',')]
    wildcard_add: Vec<String>,
    /// Remove a shared wildcard certificate; its hosts order their own
    #[arg(long, value_name = "WILDCARD", value_delimiter = ',')]
    wildcard_rm: Vec<String>,
    /// Allow a stack or a pattern
    #[arg(long, value_name = "STACK", value_delimiter = ',')]
    stack_add: Vec<String>,
    /// Remove a stack or a pattern, such as the default '*'
    #[arg(long, value_name = "STACK", value_delimiter = ',')]
    stack_rm: Vec<String>,
    /// Add a resolver
    #[arg(long, value_name = "IP[:PORT]", value_delimiter = ',')]
    resolver_add: Vec<String>,
    /// Remove a resolver
    #[arg(long, value_name = "IP[:PORT]", value_delimiter = ',')]
    resolver_rm: Vec<String>,
    #[command(flatten)]
    settings: Settings,
}

#[derive(Debug, Args)]
struct Settings {
    /// Name of the provider
    provider: String,
    /// HOST[:PORT] of the primary name server for rfc2136, or the URL of the webhook
    #[arg(long)]
    endpoint: Option<String>,
    /// File with the TSIG key, the Cloudflare API token, or the webhook's USER:PASSWORD or bearer
    /// token; - for stdin
    #[arg(long, value_name = "FILE")]
    credentials: Option<PathBuf>,
    /// How long to wait until the name servers have a record; 0s skips the check [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = time)]
    propagation_timeout: Option<ProtoDuration>,
    /// Additional delay before the CA looks for a record [default: 10s for cloudflare, else 0s]
    #[arg(long, value_name = "TIME", value_parser = time)]
    propagation_delay: Option<ProtoDuration>,
    /// Do not check that the provider accepts the credentials
    #[arg(long)]
    skip_check: bool,
    /// Proceed even if hosts lose their provider, or a wildcard covers routes of excluded stacks
    #[arg(short, long)]
    force: bool,
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Add(args) => add(client, *args).await,
        Command::Update(args) => update(client, *args).await,
        Command::Ls(args) => list(client, args).await,
        Command::Rm { provider, force } => {
            let request = RemoveDnsProviderRequest { name: provider.clone(), force };
            client.ingress.remove_dns_provider(request).await?;
            output::line(provider)
        }
    }
}

async fn add(client: &mut Client, args: Add) -> anyhow::Result<()> {
    let kind = match args.kind {
        Kind::Rfc2136 => DnsProviderKind::Rfc2136,
        Kind::Cloudflare => DnsProviderKind::Cloudflare,
        Kind::Webhook => DnsProviderKind::Webhook,
    };
    let Settings { endpoint, credentials, .. } = &args.settings;
    ensure!(endpoint.is_some() || kind == DnsProviderKind::Cloudflare, "--endpoint is required");
    ensure!(credentials.is_some() || kind == DnsProviderKind::Webhook, "--credentials is required");

    let provider = DnsProvider {
        kind: kind.into(),
        zones: normalize_domains(&args.zone),
        wildcards: normalize_domains(&args.wildcard),
        stacks: args.stack,
        resolvers: args.resolver,
        ..DnsProvider::default()
    };
    let replace = false;
    args.settings.store(client, provider, replace).await
}

async fn update(client: &mut Client, args: Update) -> anyhow::Result<()> {
    let listed = client.ingress.list_dns_providers(ListDnsProvidersRequest {}).await?.into_inner();
    let name = &args.settings.provider;
    let provider = listed.providers.into_iter().find(|provider| provider.name == *name);
    let mut provider = provider.with_context(|| format!("no such DNS provider: {name}"))?;
    provider.stacks = allowed_stacks(&provider);

    for (list, added, removed) in [
        (&mut provider.zones, normalize_domains(&args.zone_add), normalize_domains(&args.zone_rm)),
        (
            &mut provider.wildcards,
            normalize_domains(&args.wildcard_add),
            normalize_domains(&args.wildcard_rm),
        ),
        (&mut provider.stacks, args.stack_add, args.stack_rm),
        (&mut provider.resolvers, args.resolver_add, args.resolver_rm),
    ] {
        for entry in &removed {
            ensure!(list.contains(entry), "DNS provider {name} does not list {entry}");
        }
        list.retain(|entry| !removed.contains(entry) && !added.contains(entry));
        list.extend(added);
    }

    // An empty list would admit all stacks.
    ensure!(!provider.stacks.is_empty(), "no stack would remain; add one, or remove the provider");
    let replace = true;
    args.settings.store(client, provider, replace).await
}

impl Settings {
    /// Applies the settings to `base` and sends the provider to the managers.
    async fn store(
        self,
        client: &mut Client,
        base: DnsProvider,
        replace: bool,
    ) -> anyhow::Result<()> {
        let read = |path: PathBuf| match path.to_str() {
            Some("-") => read_decoded(io::stdin()),
            _ => fs::File::open(&path).and_then(read_decoded),
        };
        // The error omits the path, which may be a token that was passed by mistake.
        let credentials = self.credentials.map(read).transpose();
        let credentials = credentials.context("cannot read the file that --credentials names")?;
        let is_blank = credentials.as_ref().is_some_and(|text| text.trim().is_empty());
        ensure!(!is_blank, "the credentials are empty");

        let provider = DnsProvider {
            name: self.provider.clone(),
            endpoint: self.endpoint.unwrap_or(base.endpoint),
            propagation_timeout: self.propagation_timeout.or(base.propagation_timeout),
            propagation_delay: self.propagation_delay.or(base.propagation_delay),
            ..base
        };

        let request = SetDnsProviderRequest {
            provider: Some(provider),
            credentials: credentials.unwrap_or_default(),
            replace,
            skip_check: self.skip_check,
            force: self.force,
        };
        client.ingress.set_dns_provider(request).await?;
        output::line(self.provider)
    }
}

fn normalize_domains(names: &[String]) -> Vec<String> {
    names.iter().map(|name| name.trim_end_matches('.').to_ascii_lowercase()).collect()
}

/// Returns the provider's stack patterns. An empty list allows all stacks.
fn allowed_stacks(provider: &DnsProvider) -> Vec<String> {
    if provider.stacks.is_empty() { vec!["*".to_owned()] } else { provider.stacks.clone() }
}

async fn list(client: &mut Client, args: ListArgs) -> anyhow::Result<()> {
    let listed = client.ingress.list_dns_providers(ListDnsProvidersRequest {}).await?.into_inner();
    args.print(TABLE, &listed.providers.iter().map(row).collect::<Vec<_>>(), &listed.providers)?;
    let orders = listed.wildcard_errors.iter().map(|(host, error)| format!("{host}: {error}"));
    let records = listed.records.iter().filter(|record| !record.error.is_empty()).map(|record| {
        format!(
            "{}: cannot delete {} TXT {} yet: {}",
            record.provider, record.name, record.value, record.error
        )
    });
    output::warnings(&orders.chain(records).collect::<Vec<_>>());
    Ok(())
}

fn row(provider: &DnsProvider) -> Row {
    let kind = provider.kind().as_str_name().trim_start_matches("DNS_PROVIDER_KIND_");
    let fields = object! {
        "Name": &provider.name,
        "Type": kind.to_ascii_lowercase(),
        "Endpoint": &provider.endpoint,
        "Zones": provider.zones.join(","),
        "Wildcards": provider.wildcards.join(","),
        "Stacks": allowed_stacks(provider).join(","),
        "Resolvers": provider.resolvers.join(","),
    };
    Row::new(&provider.name, fields)
}
