//! Secret and config endpoints.

use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Extension, Router};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_docker::api_json;
use shoal_docker::filter::{Filter, has_label, passes_filters};
use shoal_docker::mapping::service::Driver;
use shoal_proto::v1::{self, Payload, PayloadKind};

use super::{Labels, choice, current_version, removed_labels};
use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::{Document, Query};
use crate::response::Json;

/// Shorter names are not taken for ID prefixes, because `docker stack deploy` overwrites the object
/// that it finds under a name.
const MIN_ID_PREFIX_LEN: usize = 6;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Body {
    name: String,
    labels: Labels,
    data: String,
    templating: Driver,
}

pub(super) fn routes(kind: PayloadKind) -> Router<Api> {
    Router::new()
        .route(&format!("/{kind}s"), get(list))
        .route(&format!("/{kind}s/create"), post(create))
        .route(&format!("/{kind}s/{{id}}"), get(inspect).delete(remove))
        .route(&format!("/{kind}s/{{id}}/update"), post(update))
        .route_layer(Extension(kind))
}

fn parse(document: &Document) -> Result<(v1::PayloadSpec, Vec<u8>)> {
    document.refuse(&[("Driver", "pass the secret's data")])?;
    let Body { name, labels, data, templating } = document.decode()?;
    let is_template =
        choice("Templating.Name", &templating.name, &[("none", false), ("golang", true)])?;
    let data = BASE64_STANDARD.decode(data);
    let data = data.map_err(|_| ApiError::bad_request("invalid Data: expected base64"))?;
    Ok((v1::PayloadSpec { name, labels, is_template, ..Default::default() }, data))
}

async fn starting_with(api: &mut Api, kind: PayloadKind, prefix: &str) -> Result<Vec<Payload>> {
    let name_prefix = prefix.to_owned();
    let summaries = if kind == PayloadKind::Secret {
        api.client.list(v1::ListSecretsRequest { name_prefix, ..Default::default() }).await?
    } else {
        api.client.list(v1::ListConfigsRequest { name_prefix, ..Default::default() }).await?
    };
    Ok(summaries.into_iter().filter_map(|summary| summary.payload).collect())
}

/// Returns sorted prefixes that cover the names which `filters` accept. None starts with another.
/// `docker stack deploy` asks for the names of each service, so listing all would take quadratic time.
fn name_prefixes(filters: &[Filter]) -> Vec<&str> {
    let named = filters.iter().filter(|filter| matches!(filter.key, "name" | "names"));
    let mut prefixes = Vec::from_iter(named.map(|filter| filter.value.as_str()));
    prefixes.sort_unstable();
    prefixes.dedup_by(|longer, shorter| longer.starts_with(*shorter));
    if prefixes.is_empty() { vec![""] } else { prefixes }
}

async fn find_exact(api: &mut Api, kind: PayloadKind, id: String) -> Result<Payload> {
    let summary = if kind == PayloadKind::Secret {
        let request = v1::GetSecretRequest { secret: id };
        api.client.secrets.get_secret(request).await?.into_inner().secret
    } else {
        let request = v1::GetConfigRequest { config: id };
        api.client.configs.get_config(request).await?.into_inner().config
    };
    Ok(summary.and_then(|summary| summary.payload).unwrap_or_default())
}

/// Finds a payload by name, ID or unique ID prefix.
async fn find(api: &mut Api, kind: PayloadKind, id: String) -> Result<Payload> {
    let missing = match find_exact(api, kind, id.clone()).await {
        Err(error) if error.status == StatusCode::NOT_FOUND && id.len() >= MIN_ID_PREFIX_LEN => {
            error
        }
        found => return found,
    };
    let mut candidates = starting_with(api, kind, "").await?;
    candidates.retain(|payload| payload.id.starts_with(&id));
    match &candidates[..] {
        [only] => find_exact(api, kind, only.id.clone()).await,
        _ => Err(missing),
    }
}

async fn list(
    State(mut api): State<Api>,
    Extension(kind): Extension<PayloadKind>,
    query: Query,
) -> Result<Json<Value>> {
    let filters = query.filters(&["id", "name", "names", "label"])?;
    let mut payloads = Vec::new();
    for prefix in name_prefixes(&filters) {
        payloads.extend(starting_with(&mut api, kind, prefix).await?);
    }
    payloads.retain(|payload| {
        let Some(spec) = &payload.spec else { return false };
        passes_filters(&filters, |Filter { key, value }| match *key {
            "id" => payload.id.starts_with(value),
            "name" => spec.name.starts_with(value),
            "names" => spec.name == *value,
            _ => has_label(&spec.labels, value),
        })
    });
    // The native list omits the data. A config that is removed meanwhile is listed without it.
    if kind == PayloadKind::Config {
        for config in &mut payloads {
            match find_exact(&mut api, kind, config.id.clone()).await {
                Err(error) if error.status == StatusCode::NOT_FOUND => {}
                found => *config = found?,
            }
        }
    }
    Ok(Json(payloads.iter().map(api_json::payload).collect()))
}

async fn inspect(
    State(mut api): State<Api>,
    Extension(kind): Extension<PayloadKind>,
    Path(id): Path<String>,
) -> Result<Json<Value>> {
    Ok(Json(api_json::payload(&find(&mut api, kind, id).await?)))
}

async fn create(
    State(mut api): State<Api>,
    Extension(kind): Extension<PayloadKind>,
    document: Document,
) -> Result<(StatusCode, Json<Value>)> {
    let (v1::PayloadSpec { name, labels, is_template, .. }, data) = parse(&document)?;
    let id = if kind == PayloadKind::Secret {
        let request = v1::CreateSecretRequest { name, data, labels, is_template };
        api.client.secrets.create_secret(request).await?.into_inner().id
    } else {
        let request = v1::CreateConfigRequest { name, data, labels, is_template };
        api.client.configs.create_config(request).await?.into_inner().id
    };
    Ok((StatusCode::CREATED, Json(json!({ "ID": id }))))
}

/// Replaces the labels. New data, which Docker would reject, creates a new version.
async fn update(
    State(mut api): State<Api>,
    Extension(kind): Extension<PayloadKind>,
    Path(id): Path<String>,
    query: Query,
    document: Document,
) -> Result<()> {
    let Payload { id, meta, spec, .. } = find(&mut api, kind, id).await?;
    current_version(&query, meta)?;
    let old = spec.unwrap_or_default();
    let (new, data) = parse(&document)?;
    if (&new.name, new.is_template) != (&old.name, old.is_template) {
        return Err(ApiError::bad_request("only updates to Labels and Data are allowed"));
    }
    let data = Some(data).filter(|data| !data.is_empty());
    let remove_labels = removed_labels(old.labels, &new.labels);
    let add_labels = new.labels;
    if kind == PayloadKind::Secret {
        let request = v1::UpdateSecretRequest { secret: id, data, add_labels, remove_labels };
        api.client.secrets.update_secret(request).await?;
    } else {
        let request = v1::UpdateConfigRequest { config: id, data, add_labels, remove_labels };
        api.client.configs.update_config(request).await?;
    }
    Ok(())
}

async fn remove(
    State(mut api): State<Api>,
    Extension(kind): Extension<PayloadKind>,
    Path(id): Path<String>,
) -> Result<StatusCode> {
    let id = find(&mut api, kind, id).await?.id;
    let failure = if kind == PayloadKind::Secret {
        api.client.secrets.remove_secret(v1::RemoveSecretRequest { secret: id }).await.err()
    } else {
        api.client.configs.remove_config(v1::RemoveConfigRequest { config: id }).await.err()
    };
    match failure.map(ApiError::from) {
        None => Ok(StatusCode::NO_CONTENT),
        // Swarm reports a secret that is in use as an invalid argument.
        Some(error) if error.status == StatusCode::CONFLICT => Err(ApiError::bad_request(error)),
        Some(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_filters_list_each_payload_at_most_once() {
        for (filters, expected) in [
            (vec![("label", "a")], vec![""]),
            (vec![("name", "web"), ("id", "1"), ("name", "db")], vec!["db", "web"]),
            (vec![("names", "db_key"), ("name", "db"), ("name", "db_user")], vec!["db"]),
        ] {
            let filter = |(key, value): (&'static str, &str)| Filter { key, value: value.into() };
            let filters = Vec::from_iter(filters.into_iter().map(filter));
            assert_eq!(name_prefixes(&filters), expected);
        }
    }
}
