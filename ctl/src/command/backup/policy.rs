//! `ctl backup policy`: sets, shows and removes the cluster's backup policy.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use shoal_proto::ProtoDuration;
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::backup_policies_client::BackupPoliciesClient;
use shoal_proto::v1::{
    BackupCoverage, BackupPolicy, BackupRepository, BucketProtection, BucketStatus,
    GetBackupPolicyRequest, RemoveBackupPolicyRequest, SetBackupPolicyRequest,
};
use shoal_proto::volume::s3_credentials;

use super::{read_credentials, read_recovery_key};
use crate::cli::report_format::ReportFormat;
use crate::client::Client;
use crate::command::cluster;
use crate::ui::{confirm, output, time};

const NO_POLICY: &str = "no cluster policy; set one with \"ctl backup policy set\"";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create or change the backup policy
    ///
    /// The policy covers the cluster state, the images that no registry has, and the services'
    /// named and anonymous volumes, project files and writable host paths. The first use prints
    /// the recovery key to the standard output. Settings that are not given keep their values.
    #[command(visible_alias = "create")]
    Set(Box<Set>),
    /// Show the backup policy and what it does not cover
    #[command(visible_alias = "inspect")]
    Show {
        #[command(flatten)]
        format: ReportFormat,
    },
    /// Remove the backup policy, but keep its snapshots and its recovery key
    #[command(visible_alias = "remove")]
    Rm {
        /// Do not ask for confirmation
        #[arg(short, long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Set {
    /// Location of the backups: s3:URL/BUCKET, or an existing directory that all nodes share
    #[arg(value_name = "REPOSITORY")]
    repository: Option<String>,
    /// Back up at the times of this cron expression (initially "0 3 * * *")
    #[arg(long, value_name = "CRON", value_parser = NonEmptyStringValueParser::new())]
    schedule: Option<String>,
    /// Check the backups at the times of this cron expression (initially every seven days)
    #[arg(long, value_name = "CRON", value_parser = NonEmptyStringValueParser::new())]
    check_schedule: Option<String>,
    /// Time zone of the schedules (initially UTC)
    #[arg(long, value_name = "ZONE", value_parser = NonEmptyStringValueParser::new())]
    time_zone: Option<String>,
    /// Replace the retention rules, or keep "all" (initially last=3,daily=7,weekly=4,monthly=6, and
    /// hourly=24 if the schedule has several backups a day)
    #[arg(long, value_name = "RULE=COUNT", value_delimiter = ',')]
    keep: Vec<String>,
    /// Pause or stop a service for at most this long (initially 30s)
    #[arg(long, value_name = "DURATION", value_parser = cluster::time)]
    max_pause: Option<ProtoDuration>,
    /// Fail the backup of a volume after this long (initially 12h)
    #[arg(long, value_name = "DURATION", value_parser = cluster::time)]
    timeout: Option<ProtoDuration>,
    /// Read the S3 credentials from NAME=VALUE lines ("-" for stdin); with REPOSITORY or without
    /// any option, they default to the AWS variables of the environment
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Read the key of a repository that already has backups ("-" for stdin)
    #[arg(long, value_name = "FILE")]
    recovery_key_file: Option<PathBuf>,
    /// Replace the recovery key, so that the present key and its passwords open no later backup
    #[arg(long, conflicts_with = "recovery_key_file")]
    rotate_key: bool,
}

impl Set {
    fn into_request(self) -> anyhow::Result<SetBackupPolicyRequest> {
        let rules = self.keep.iter().filter(|text| *text != "all").map(|text| {
            let rule = text
                .split_once('=')
                .and_then(|(rule, count)| Some((rule.to_owned(), count.parse::<u32>().ok()?)));
            rule.with_context(|| {
                format!("invalid --keep {text:?}: expected RULE=COUNT, such as daily=7, or \"all\"")
            })
        });
        let policy = BackupPolicy {
            repository: self
                .repository
                .map(|location| BackupRepository { location, ..BackupRepository::default() }),
            schedule: self.schedule.unwrap_or_default(),
            check_schedule: self.check_schedule.unwrap_or_default(),
            time_zone: self.time_zone.unwrap_or_default(),
            keep: rules.collect::<anyhow::Result<_>>()?,
            max_pause: self.max_pause,
            timeout: self.timeout,
            ..BackupPolicy::default()
        };

        let credentials =
            self.credentials_file.map(|file| read_credentials(Some(&file))).transpose()?;
        let key = match self.rotate_key {
            true => None,
            false => read_recovery_key(self.recovery_key_file.as_deref())?,
        };

        // The environment may hold the user's personal credentials, which a command that only
        // changes other settings must not send.
        let names_bucket = location(&policy).starts_with("s3:");
        let has_settings =
            policy != BackupPolicy::default() || !self.keep.is_empty() || self.rotate_key;
        let uses_environment = credentials.is_none() && (names_bucket || !has_settings);
        Ok(SetBackupPolicyRequest {
            default_credentials: match uses_environment {
                true => read_credentials(None)?,
                false => Vec::new(),
            },
            rotate_key: self.rotate_key,
            policy: Some(policy),
            credentials,
            recovery_key: key.map(|key| key.expose().to_owned()).unwrap_or_default(),
            keep_all: self.keep.iter().any(|text| text == "all"),
        })
    }
}

pub(super) async fn run(client: &Client, command: Command) -> anyhow::Result<ExitCode> {
    let mut policies = BackupPoliciesClient::new(client.transport());
    match command {
        Command::Set(args) => set(client, args.into_request()?).await?,
        Command::Show { format } => {
            let request = GetBackupPolicyRequest { inspect_bucket: true };
            let response = policies.get_backup_policy(request).await?;
            let coverage = response.into_inner().coverage.unwrap_or_default();
            match format.is_json() {
                true => output::document(&output::api(&coverage))?,
                false => describe(&coverage).into_iter().try_for_each(output::line)?,
            }
        }
        Command::Rm { force } => {
            confirm::accept("stop the cluster's scheduled backups", force)?;
            policies.remove_backup_policy(RemoveBackupPolicyRequest {}).await?;
            output::note("Removed the backup policy. Its snapshots can still be restored.");
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn set(client: &Client, request: SetBackupPolicyRequest) -> anyhow::Result<()> {
    let rotates_key = request.rotate_key;
    let has_credentials_file = request.credentials.is_some();
    let mut policies = BackupPoliciesClient::new(client.transport());
    let mut response = policies.set_backup_policy(request).await?.into_inner();

    let coverage = response.coverage.unwrap_or_default();
    if !has_credentials_file {
        response.warnings.extend(unused_key_warning(&coverage, &read_credentials(None)?));
    }
    describe(&coverage).into_iter().for_each(output::note);
    output::warnings(&response.warnings);
    if response.started {
        output::note("The first backup is starting; follow it with \"ctl backup ls\".");
    }

    if response.recovery_key.is_empty() {
        ensure!(!rotates_key, "the leader cannot replace the key; run \"ctl cluster upgrade\"");
        output::note("No new recovery key was created; \"ctl backup key\" prints the key in use.");
        return Ok(());
    }
    if rotates_key {
        output::note("Keep the previous key until the next backup of the cluster is complete.");
    }
    output::note("Store this recovery key outside the cluster. No backup can be read without it:");
    output::line(response.recovery_key)?;
    Ok(())
}

/// Returns a warning if the `environment` has an S3 key that the policy does not use.
fn unused_key_warning(coverage: &BackupCoverage, environment: &[u8]) -> Option<String> {
    let location = location(coverage.policy.as_ref()?);
    let key_id = s3_credentials::key_id(environment)?;
    (location.starts_with("s3:") && key_id != coverage.access_key_id).then(|| {
        format!(
            "the S3 key {key_id} in the environment is not used; to use it, run \"ctl backup \
             policy set {location}\""
        )
    })
}

fn describe_bucket(bucket: &BucketStatus) -> String {
    let protection = match bucket.protection() {
        BucketProtection::Locked => "locked",
        BucketProtection::Versioned => "versioned",
        BucketProtection::None => "neither locked nor versioned; any node can destroy the backups",
        BucketProtection::Unspecified => "unknown",
    };
    match bucket.detail.as_str() {
        "" => protection.to_owned(),
        detail => format!("{protection} ({detail})"),
    }
}

fn location(policy: &BackupPolicy) -> &str {
    policy.repository.as_ref().map_or("", |repository| &repository.location)
}

fn covered(coverage: &BackupCoverage) -> String {
    let state = if coverage.policy.is_some() { "cluster state, local images and " } else { "" };
    format!("{state}{} volume{}", coverage.covered, if coverage.covered == 1 { "" } else { "s" })
}

fn pending(coverage: &BackupCoverage) -> Option<String> {
    let subject = match coverage.pending {
        0 => return None,
        1 => "1 volume has".to_owned(),
        count => format!("{count} volumes have"),
    };
    Some(format!("{subject} no backup yet; run \"ctl backup run\""))
}

fn describe(coverage: &BackupCoverage) -> Vec<String> {
    let mut rows = Vec::new();
    if let Some(policy) = &coverage.policy {
        let zone = if policy.time_zone.is_empty() { "UTC" } else { &policy.time_zone };
        let rules: Vec<_> =
            policy.keep.iter().map(|(rule, count)| format!("{rule}={count}")).collect();
        rows.push(("Repository:", location(policy).to_owned()));
        rows.extend(coverage.bucket.iter().map(|bucket| ("Bucket:", describe_bucket(bucket))));
        if !coverage.access_key_id.is_empty() {
            rows.push(("S3 key ID:", coverage.access_key_id.clone()));
        }
        rows.push(("Schedule:", format!("{} ({zone})", policy.schedule)));
        if !policy.check_schedule.is_empty() {
            rows.push(("Checks:", format!("{} ({zone})", policy.check_schedule)));
        }
        rows.push(("Keep:", if rules.is_empty() { "all".to_owned() } else { rules.join(",") }));
        for (label, limit) in [("Max pause:", policy.max_pause), ("Timeout:", policy.timeout)] {
            rows.extend(limit.map(|limit| (label, format!("{:?}", std_duration(&limit)))));
        }
    } else {
        rows.push(("Repository:", NO_POLICY.to_owned()));
    }

    rows.push(("Covered:", covered(coverage)));
    rows.extend(pending(coverage).map(|text| ("Pending:", text)));
    rows.extend(
        coverage
            .gaps
            .iter()
            .map(|gap| ("Not covered:", format!("{}: {}", gap.subject, gap.reason))),
    );
    if coverage.omitted_gaps > 0 {
        rows.push(("Not covered:", format!("{} more", coverage.omitted_gaps)));
    }
    rows.into_iter().map(|(label, value)| format!("{label:<13}{value}")).collect()
}

/// Prints what the backups cover, for `ctl status`.
pub(crate) fn print_status(coverage: &BackupCoverage) -> anyhow::Result<()> {
    let Some(policy) = &coverage.policy else {
        return output::line(format!("Backups:   {}", covered(coverage)));
    };
    output::line(format!("Backups:   {} to {}", covered(coverage), location(policy)))?;
    if let Some(at) = &coverage.backed_up_at {
        let age = time::ago(Some(at)).to_lowercase();
        output::line(format!("           last complete backup: {age}"))?;
    }
    Ok(())
}
