//! Recognizes the S3 services whose host names say more than their answers.

use reqwest::Url;

/// The service behind an endpoint.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Provider {
    /// A public endpoint of AWS, which serves only the buckets of one region.
    Aws {
        region: Option<String>,
        is_dual_stack: bool,
    },
    /// Has neither versioning nor Object Lock.
    CloudflareR2,
    /// Its regions are its locations, such as `fsn1`.
    Hetzner {
        location: String,
    },
    Other,
}

impl Provider {
    pub(super) fn of(endpoint: &Url) -> Self {
        let labels: Vec<&str> = endpoint.host_str().unwrap_or_default().split('.').collect();
        let aws = |region: Option<&str>, is_dual_stack| Self::Aws {
            region: region.map(str::to_owned),
            is_dual_stack,
        };
        match labels[..] {
            ["s3", "amazonaws", "com"] => aws(None, false),
            ["s3", region, "amazonaws", "com"] => aws(Some(region), false),
            ["s3", "dualstack", region, "amazonaws", "com"] => aws(Some(region), true),
            [name, "amazonaws", "com"] if name.starts_with("s3-") => {
                aws(name.strip_prefix("s3-"), false)
            }
            [.., "r2", "cloudflarestorage", "com"] => Self::CloudflareR2,
            [location, "your-objectstorage", "com"] => Self::Hetzner { location: location.into() },
            _ => Self::Other,
        }
    }

    /// Returns the region that the endpoint's name contains.
    pub(super) fn region(&self) -> Option<String> {
        match self {
            Self::Aws { region, .. } => region.clone(),
            Self::Hetzner { location } => Some(location.clone()),
            Self::CloudflareR2 | Self::Other => None,
        }
    }

    /// Returns the host for the buckets of `region`, if it depends on the region.
    pub(super) fn host_for(&self, region: &str) -> Option<String> {
        let Self::Aws { is_dual_stack, .. } = self else { return None };
        let service = if *is_dual_stack { "s3.dualstack" } else { "s3" };
        Some(format!("{service}.{region}.amazonaws.com"))
    }
}
