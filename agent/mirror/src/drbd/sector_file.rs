//! A small value that can be replaced atomically on a full disk.
//!
//! The file is one sector of JSON, padded with spaces. Overwriting it allocates nothing, and a disk
//! writes a sector completely or not at all.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::{Error, at};

const FILE_BYTES: usize = 512;

pub(super) struct SectorFile<T> {
    path: PathBuf,
    /// The last value that is known to be durable.
    cached: Option<T>,
}

impl<T: Clone + Default + Serialize + DeserializeOwned> SectorFile<T> {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, cached: None }
    }

    /// Returns the value, or the default if the file does not exist.
    pub(super) fn read(&mut self) -> Result<T, Error> {
        if self.cached.is_none() {
            self.cached = Some(self.read_file().map_err(at(&self.path))?);
        }
        Ok(self.cached.clone().unwrap_or_default())
    }

    pub(super) fn write(&mut self, value: &T) -> Result<(), Error> {
        self.write_file(value).map_err(at(&self.path))?;
        self.cached = Some(value.clone());
        Ok(())
    }

    fn read_file(&self) -> io::Result<T> {
        let file = match File::open(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(T::default()),
            file => file?,
        };
        // The previous agent may have been killed between its write and its fsync.
        file.sync_data()?;
        Ok(serde_json::from_str(&io::read_to_string(file)?)?)
    }

    fn write_file(&self, value: &T) -> io::Result<()> {
        let mut sector = [b' '; FILE_BYTES];
        serde_json::to_writer(&mut sector[..], value)?;
        match File::options().write(true).open(&self.path) {
            Ok(mut file) => file.write_all(&sector).and_then(|()| file.sync_data()),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                shoal_files::atomic::replace(&self.path, |file| file.write_all(&sector))
            }
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwrites_in_place_and_keeps_the_old_value_on_failure() {
        let dir = tempfile::tempdir().unwrap();
        let open = |name: &str| SectorFile::<String>::new(dir.path().join(name));
        let mut file = open("state");
        assert_eq!(file.read().unwrap(), "");
        file.write(&"a long value".to_owned()).unwrap();
        std::fs::hard_link(dir.path().join("state"), dir.path().join("link")).unwrap();
        file.write(&"short".to_owned()).unwrap();
        file.write(&"x".repeat(FILE_BYTES)).unwrap_err();
        assert_eq!([file.read().unwrap(), open("link").read().unwrap()], ["short"; 2]);
    }

    #[test]
    fn damaged_file_is_not_mistaken_for_a_missing_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        SectorFile::<u64>::new(file.path().to_owned()).read().unwrap_err();
    }
}
