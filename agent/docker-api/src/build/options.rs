//! Converts the parameters of `POST /build` to a build spec.

use std::collections::BTreeMap;

use http::HeaderMap;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use shoal_proto::v1::build_context::Source;
use shoal_proto::v1::{self, BuildContext, BuildSpec};

use crate::error::{ApiError, Result};
use crate::images::{parse_platform, registry_auths};
use crate::request::{Document, Query};

/// Unsupported parameters, each with the values that select the default and with the alternative.
const UNSUPPORTED: &[(&str, &[&str], &str)] = &[
    ("version", &["1"], "use version 1 or 2"),
    ("outputs", &["null", "[]"], "build with version=2"),
    ("squash", &["0", "false"], "copy the files into a final stage with COPY --from"),
    ("securityopt", &[], "use RUN --security=insecure with `ctl build --allow`"),
    ("isolation", &["default"], "use the default isolation"),
];

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ulimit {
    name: String,
    soft: i64,
    hard: i64,
}

pub(crate) fn spec(query: &Query, headers: &HeaderMap) -> Result<BuildSpec> {
    for (name, defaults, alternative) in UNSUPPORTED {
        if let Some(value) = query.get(name)
            && !defaults.iter().any(|default| value.eq_ignore_ascii_case(default))
        {
            let feature = format!("the build option {name}={value}");
            return Err(ApiError::unsupported(&feature, alternative));
        }
    }
    let source = query.get("remote").map_or(Source::Sent(true), |url| Source::Url(url.to_owned()));
    // An argument without a value keeps the Dockerfile's default.
    let args: BTreeMap<String, Option<String>> = json(query, "buildargs")?;
    let ulimits: Vec<Ulimit> = json(query, "ulimits")?;
    let ulimit = |Ulimit { name, soft, hard }| v1::Ulimit { name, soft, hard };
    // Clients name the default file, for which the builder also tries other spellings.
    let dockerfile = query.get("dockerfile").filter(|name| *name != "Dockerfile");
    Ok(BuildSpec {
        context: Some(BuildContext { source: Some(source) }),
        dockerfile_name: dockerfile.unwrap_or_default().to_owned(),
        target: query.string("target"),
        args: args.into_iter().filter_map(|(name, value)| Some((name, value?))).collect(),
        labels: json(query, "labels")?,
        tags: query.all("t"),
        platforms: parse_platform(query)?.into_iter().collect(),
        no_cache: query.flag("nocache"),
        pull: query.flag("pull"),
        network: query.string("networkmode"),
        limits: limits(query)?,
        cgroup_parent: query.string("cgroupparent"),
        extra_hosts: query.all("extrahosts"),
        cache_from: json(query, "cachefrom")?,
        shm_size_bytes: query.parse("shmsize")?.unwrap_or(0),
        ulimits: ulimits.into_iter().map(ulimit).collect(),
        registry_auths: registry_auths(headers),
        ..BuildSpec::default()
    })
}

fn limits(query: &Query) -> Result<Option<v1::ContainerLimits>> {
    let limits = v1::ContainerLimits {
        memory_bytes: query.parse("memory")?.unwrap_or(0),
        memory_swap_bytes: query.parse("memswap")?.unwrap_or(0),
        cpu_shares: query.parse("cpushares")?.unwrap_or(0),
        cpu_period: query.parse("cpuperiod")?.unwrap_or(0),
        cpu_quota: query.parse("cpuquota")?.unwrap_or(0),
        cpuset_cpus: query.string("cpusetcpus"),
        cpuset_mems: query.string("cpusetmems"),
        ..v1::ContainerLimits::default()
    };
    Ok((limits != v1::ContainerLimits::default()).then_some(limits))
}

/// Decodes a parameter that holds a JSON list or map.
pub(crate) fn json<T: DeserializeOwned>(query: &Query, name: &str) -> Result<T> {
    let value = Document::parse(query.string(name).as_bytes()).and_then(|json| json.decode());
    value.map_err(|error| ApiError::bad_request(format!("parameter {name:?}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> Result<BuildSpec> {
        spec(&Query::new(query), &HeaderMap::new())
    }

    #[test]
    fn accepts_the_zero_values_that_clients_send() {
        let query = r#"memory=0&squash=False&ulimits=null&version=1&buildargs={"A":null,"B":""}"#;
        assert_eq!(parse(query).unwrap().args, [("B".to_owned(), String::new())].into());
    }

    #[test]
    fn refuses_options_that_it_cannot_apply() {
        for query in ["version=3", "isolation=hyperv", "squash=1"] {
            assert_eq!(parse(query).unwrap_err().status, 501, "{query}");
        }
        assert_eq!(parse("labels=[").unwrap_err().status, 400);
    }
}
