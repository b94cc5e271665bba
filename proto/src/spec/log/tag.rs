//! Expands the placeholders of Docker's log tags, such as `{{.Name}}`.

use std::collections::BTreeMap;

use super::LogConfigError;

const PLACEHOLDERS: &str = "{{.ID}}, {{.FullID}}, {{.Name}}, {{.ImageID}}, {{.ImageFullID}}, \
    {{.ImageName}}, {{.Hostname}}, {{.DaemonName}} or {{index .ContainerLabels \"NAME\"}}";

/// Maximum length of an expanded tag in bytes. A short template can repeat a large label.
pub(super) const MAX_TAG_LEN: usize = 1024;

/// The container that a log tag describes.
#[derive(Debug, Clone, Default)]
pub struct TagContext {
    /// The full container ID.
    pub id: String,
    /// The container name.
    pub name: String,
    /// The image ID, including its algorithm.
    pub image_id: String,
    /// The image reference.
    pub image: String,
    /// The node's name.
    pub node: String,
    /// The container's labels.
    pub labels: BTreeMap<String, String>,
}

impl TagContext {
    /// Replaces the placeholders in `template`.
    ///
    /// # Errors
    ///
    /// Returns an error if a placeholder is unknown or not closed, or if the result is too long.
    pub fn expand(&self, template: &str) -> Result<String, LogConfigError> {
        let invalid = || LogConfigError::invalid(template, PLACEHOLDERS);
        let (mut text, mut rest) = (String::new(), template);
        while text.len() <= MAX_TAG_LEN
            && let Some((before, after)) = rest.split_once("{{")
        {
            let (placeholder, after) = after.split_once("}}").ok_or_else(invalid)?;
            text.push_str(before);
            text.push_str(self.value(placeholder.trim()).ok_or_else(invalid)?);
            rest = after;
        }
        if text.len() + rest.len() > MAX_TAG_LEN {
            return Err(LogConfigError::TagTooLong);
        }
        Ok(text + rest)
    }

    fn value(&self, placeholder: &str) -> Option<&str> {
        Some(match placeholder {
            ".ID" => short_id(&self.id),
            ".FullID" | ".ContainerID" => &self.id,
            ".Name" | ".ContainerName" => &self.name,
            ".ImageID" => short_id(self.image_id.trim_start_matches("sha256:")),
            ".ImageFullID" | ".ContainerImageID" => &self.image_id,
            ".ImageName" | ".ContainerImageName" => &self.image,
            ".Hostname" => &self.node,
            ".DaemonName" => "shoal",
            other => {
                let name = other.strip_prefix("index .ContainerLabels \"")?.strip_suffix('"')?;
                self.labels.get(name).map_or("", String::as_str)
            }
        })
    }
}

fn short_id(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}
