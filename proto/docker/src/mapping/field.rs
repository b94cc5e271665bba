//! Tables that map each container setting to a field of Docker's JSON, in both directions.

use serde::de::{DeserializeOwned, Error as _};
use serde_json::{Map, Value as Json};
use shoal_proto::v1::{BlockIo, ContainerConfig, ContainerLimits, ContainerSpec, ContainerSummary};

use super::container::Pending;
use crate::request::{self, Result};
use crate::{Nothing, Value};

/// The data that the rows of a table show and set.
#[derive(Default)]
pub(super) struct Settings {
    /// The nested messages `spec`, `limits` and `block_io` are the fields below.
    pub(super) config: ContainerConfig,
    pub(super) spec: ContainerSpec,
    pub(super) limits: ContainerLimits,
    pub(super) block_io: BlockIo,
    /// The state of the container. Only for showing.
    pub(super) summary: ContainerSummary,
    /// The `config` object of the container's image. Only for showing.
    pub(super) image: Json,
    /// Only for reading.
    pub(super) pending: Pending,
}

type Show = fn(&Settings) -> Value;
/// Receives null if the request lacks the field.
type Read = fn(&mut Settings, &Json) -> Result<()>;

/// A row of a table. Rows are shown and read in order.
pub(super) struct Field {
    name: &'static str,
    show: Option<Show>,
    read: Read,
    is_repeated: bool,
}

impl Field {
    /// Maps a field that corresponds to several settings. For one setting, use [`field!`].
    pub(super) const fn new(name: &'static str, show: Show, read: Read) -> Self {
        Self { name, show: Some(show), read, is_repeated: false }
    }

    /// Maps a field that cannot be derived from the settings.
    pub(super) const fn input(name: &'static str, read: Read) -> Self {
        Self { name, show: None, read, is_repeated: false }
    }

    /// Accepts a field that has no effect.
    pub(super) const fn ignored(name: &'static str) -> Self {
        Self::input(name, |_, _| Ok(()))
    }

    /// Shows the field as it was sent if a Docker client created the container, because the
    /// settings do not preserve the notation.
    pub(super) const fn repeated(self) -> Self {
        Self { is_repeated: true, ..self }
    }
}

/// Maps a field to one setting: `field!("Name", spec.name)`.
///
/// An optional third argument converts the setting to a [`Value`], and a fourth converts the
/// decoded field to the setting.
macro_rules! field {
    ($name:literal, $($path:ident).+) => {
        field!($name, $($path).+, $crate::Value::from)
    };
    ($name:literal, $($path:ident).+, $show:expr) => {
        field!($name, $($path).+, $show, Ok)
    };
    ($name:literal, $($path:ident).+, $show:expr, $read:expr) => {
        $crate::mapping::field::Field::new(
            $name,
            |from| $crate::mapping::field::load(&from.$($path).+, $show),
            |to, json| $crate::mapping::field::store(&mut to.$($path).+, json, $read),
        )
    };
}
pub(super) use field;

pub(super) fn load<T: Clone>(setting: &T, convert: fn(T) -> Value) -> Value {
    convert(setting.clone())
}

pub(super) fn store<D: DeserializeOwned + Default, T>(
    setting: &mut T,
    json: &Json,
    convert: fn(D) -> Result<T>,
) -> Result<()> {
    *setting = convert(value(json)?)?;
    Ok(())
}

/// Decodes a field. Null is the zero value.
pub(super) fn value<T: DeserializeOwned + Default>(json: &Json) -> Result<T> {
    if json.is_null() { Ok(T::default()) } else { request::decode(json) }
}

impl Settings {
    /// Reads the fields of `object`. `name` is its name in error messages.
    pub(super) fn read(&mut self, tables: &[&[Field]], name: &str, object: &Json) -> Result<()> {
        if !object.is_object() && !object.is_null() {
            return Err(serde_json::Error::custom(format!("expected an object for {name}")).into());
        }
        rows(tables).try_for_each(|row| (row.read)(self, request::field(object, row.name)))
    }

    /// Shows the fields. Those in `sent`, which comes from [`to_repeat`], take precedence.
    pub(super) fn show(&self, tables: &[&[Field]], sent: &Json) -> Value {
        let fields = rows(tables).filter_map(|row| {
            let value = match (
                sent.get(row.name).filter(|_| row.is_repeated),
                row.show.map(|show| show(self)),
            ) {
                // Templates can iterate over a null list, but not over nil.
                (Some(Json::Null), Some(own)) if own.is_list() => Value::Nothing(Nothing::List),
                (Some(sent), _) => sent.into(),
                (None, own) => own?,
            };
            Some((row.name, value))
        });
        Value::Struct(fields.collect())
    }
}

/// Copies the [repeated](Field::repeated) fields of a request's `object`. Absent fields are null.
pub(super) fn to_repeat(tables: &[&[Field]], object: &Json) -> Map<String, Json> {
    let repeated = rows(tables).filter(|row| row.is_repeated);
    repeated.map(|row| (row.name.to_owned(), request::field(object, row.name).clone())).collect()
}

fn rows<'a>(tables: &'a [&'a [Field]]) -> impl Iterator<Item = &'a Field> {
    tables.iter().copied().flatten()
}
