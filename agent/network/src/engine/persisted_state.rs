//! Engine state stored in a JSON file so that it survives agent restarts.

use std::fs;
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_files::atomic;

pub(super) struct Persisted<T> {
    file: PathBuf,
    value: T,
}

impl<T: Default + PartialEq + Serialize + DeserializeOwned> Persisted<T> {
    /// Loads the value from `file`, or uses the default if the file is missing or invalid.
    pub(super) fn open(file: PathBuf) -> Self {
        let value = serde_json::from_slice(&fs::read(&file).unwrap_or_default());
        Self { file, value: value.unwrap_or_default() }
    }

    pub(super) fn get(&self) -> &T {
        &self.value
    }

    /// Sets and saves the value. The in-memory value changes even if saving fails.
    pub(super) fn set(&mut self, value: T) {
        if value == self.value {
            return;
        }
        let text = serde_json::to_vec(&value).map_err(std::io::Error::from);
        if let Err(error) = text.and_then(|text| atomic::replace_transient(&self.file, text)) {
            tracing::warn!(%error, file = %self.file.display(), "cannot save network state; it will be lost if the agent restarts");
        }
        self.value = value;
    }
}
