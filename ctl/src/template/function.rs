//! Template functions: Go's built-ins (text/template, "Functions") and Docker's additions.

use std::cmp::Ordering;

use super::printf::sprintf;
use super::{Nothing, Value};

pub(super) const NAMES: [&str; 24] = [
    "and", "eq", "ge", "gt", "index", "join", "json", "le", "len", "lower", "lt", "ne", "not",
    "or", "pad", "print", "printf", "println", "slice", "split", "title", "truncate", "upper",
    "urlquery",
];

/// Functions that transform strings and are skipped in header rows.
pub(super) const STRING_TRANSFORMS: [&str; 7] =
    ["json", "split", "join", "title", "lower", "upper", "truncate"];

pub(super) fn is_known(name: &str) -> bool {
    NAMES.contains(&name)
}

/// Calls the function `name`.
///
/// # Errors
///
/// Returns an error if the number, types or values of the arguments are invalid.
pub(super) fn call(name: &str, args: &[Value]) -> Result<Value, String> {
    let text = |value: &Value| match value {
        Value::Text(text) => Ok(text.clone()),
        Value::Bytes(_) => Ok(value.to_string()),
        other => Err(format!("wrong type for value; expected string; got {}", other.kind())),
    };
    let number = |value: &Value| match value {
        Value::Int(number) => usize::try_from(*number).map_err(|_| format!("{number} is negative")),
        other => Err(format!("wrong type for value; expected int; got {}", other.kind())),
    };

    Ok(match (name, args) {
        // The caller has already short-circuited on the earlier arguments.
        ("and" | "or", [.., last]) => last.clone(),
        ("not", [value]) => (!value.is_true()).into(),
        ("eq", [first, rest @ ..]) if !rest.is_empty() => any_equal(first, rest)?.into(),
        ("ne", [left, right]) => (!equal(left, right)?).into(),
        ("lt", [left, right]) => (order(left, right)? == Ordering::Less).into(),
        ("le", [left, right]) => (order(left, right)? != Ordering::Greater).into(),
        ("gt", [left, right]) => (order(left, right)? == Ordering::Greater).into(),
        ("ge", [left, right]) => (order(left, right)? != Ordering::Less).into(),
        ("index", [value, keys @ ..]) => {
            keys.iter().try_fold(value.clone(), |value, key| index(&value, key))?
        }
        ("slice", [value, bounds @ ..]) if bounds.len() <= 2 => {
            slice(value, &bounds.iter().map(number).collect::<Result<Vec<_>, _>>()?)?
        }
        ("len", [value]) => length(value)?.into(),
        ("print", args) => print(args).into(),
        ("println", args) => {
            let words: Vec<String> = args.iter().map(ToString::to_string).collect();
            (words.join(" ") + "\n").into()
        }
        ("printf", [Value::Text(format), args @ ..]) => sprintf(format, args).into(),
        ("json", [value]) => value.to_json_text().into(),
        ("lower", [value]) => text(value)?.to_lowercase().into(),
        ("upper", [value]) => text(value)?.to_uppercase().into(),
        ("title", [value]) => title(&text(value)?).into(),
        ("urlquery", args) => urlquery(&print(args)).into(),
        ("join", [Value::Nothing(Nothing::List), _]) => "".into(),
        ("join", [Value::List(list), separator]) => {
            list.iter().map(text).collect::<Result<Vec<_>, _>>()?.join(&text(separator)?).into()
        }
        ("join", [other, _]) => {
            return Err(format!("wrong type for value; expected []string; got {}", other.kind()));
        }
        ("split", [value, separator]) => split(&text(value)?, &text(separator)?).into(),
        // Docker does not pad an empty string.
        ("pad", [value, before, after]) => match text(value)?.as_str() {
            "" => "".into(),
            text => format!("{}{text}{}", " ".repeat(number(before)?), " ".repeat(number(after)?))
                .into(),
        },
        ("truncate", [value, length]) => {
            text(value)?.chars().take(number(length)?).collect::<String>().into()
        }
        (_, args) => return Err(format!("wrong number of args: got {}", args.len())),
    })
}

fn split(text: &str, separator: &str) -> Vec<String> {
    match separator {
        "" => text.chars().map(String::from).collect(),
        separator => text.split(separator).map(str::to_owned).collect(),
    }
}

/// Concatenates values like Go's `fmt.Sprint`, with a space between adjacent non-strings.
fn print(args: &[Value]) -> String {
    let mut printed = String::new();
    for (index, value) in args.iter().enumerate() {
        let is_text = |value: &Value| matches!(value, Value::Text(_));
        if index > 0 && !is_text(value) && !is_text(&args[index - 1]) {
            printed.push(' ');
        }
        printed.push_str(&value.to_string());
    }
    printed
}

fn title(text: &str) -> String {
    let mut after_letter = false;
    let mut shown = String::new();
    for letter in text.chars() {
        match after_letter {
            true => shown.push(letter),
            false => shown.extend(letter.to_uppercase()),
        }
        after_letter = letter.is_alphanumeric() || letter == '_';
    }
    shown
}

fn urlquery(text: &str) -> String {
    let mut shown = String::new();
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => {
                shown.push(byte.into());
            }
            b' ' => shown.push('+'),
            other => shown.push_str(&format!("%{other:02X}")),
        }
    }
    shown
}

fn length(value: &Value) -> Result<usize, String> {
    match value {
        Value::Text(text) => Ok(text.len()),
        Value::Bytes(bytes) => Ok(bytes.len()),
        Value::List(list) => Ok(list.len()),
        Value::Map(entries) => Ok(entries.len()),
        Value::Nothing(Nothing::List | Nothing::Map) => Ok(0),
        Value::Nothing(_) => Err("len of nil pointer".to_owned()),
        other => Err(format!("len of type {}", other.kind())),
    }
}

fn index(value: &Value, key: &Value) -> Result<Value, String> {
    match (value, key) {
        (Value::List(list), Value::Int(number)) => {
            let found = usize::try_from(*number).ok().and_then(|number| list.get(number));
            found.cloned().ok_or_else(|| format!("index out of range: {number}"))
        }
        (Value::Nothing(Nothing::List), Value::Int(number)) => {
            Err(format!("index out of range: {number}"))
        }
        (Value::Text(text), Value::Int(number)) => {
            let found = usize::try_from(*number).ok().and_then(|at| text.as_bytes().get(at));
            let found = found.ok_or_else(|| format!("index out of range: {number}"))?;
            Ok(Value::Int((*found).into()))
        }
        (Value::Map(entries), Value::Text(key)) => {
            Ok(entries.get(key).cloned().unwrap_or_else(|| zero(entries.values().next())))
        }
        (Value::Nothing(Nothing::Map), Value::Text(_)) => Ok("".into()),
        (Value::Nothing(_), _) => Err("index of untyped nil".to_owned()),
        (Value::List(_) | Value::Text(_), key) => {
            Err(format!("cannot index slice/array with type {}", key.kind()))
        }
        (Value::Map(_), key) => Err(format!("value has type {}; should be string", key.kind())),
        (other, _) => Err(format!("can't index item of type {}", other.kind())),
    }
}

/// Returns the zero value for a missing map key, inferred from another entry. An empty map is
/// assumed to hold strings.
fn zero(like: Option<&Value>) -> Value {
    match like {
        None | Some(Value::Text(_)) => "".into(),
        Some(Value::Bool(_)) => false.into(),
        Some(Value::Int(_)) => 0.into(),
        Some(Value::Float(_)) => 0.0.into(),
        Some(Value::List(_) | Value::Nothing(Nothing::List)) => Value::Nothing(Nothing::List),
        Some(Value::Map(_)) => Value::Nothing(Nothing::Map),
        Some(_) => Value::MISSING,
    }
}

fn slice(value: &Value, bounds: &[usize]) -> Result<Value, String> {
    let length = length(value)?;
    let from = bounds.first().copied().unwrap_or(0);
    let to = bounds.get(1).copied().unwrap_or(length);
    if to > length {
        return Err(format!("index out of range: {to}"));
    }
    if from > to {
        return Err(format!("invalid slice index: {from} > {to}"));
    }
    match value {
        Value::List(list) => Ok(list[from..to].to_vec().into()),
        Value::Text(text) => {
            Ok(String::from_utf8_lossy(&text.as_bytes()[from..to]).into_owned().into())
        }
        other => Err(format!("can't slice item of type {}", other.kind())),
    }
}

fn any_equal(first: &Value, rest: &[Value]) -> Result<bool, String> {
    for other in rest {
        if equal(first, other)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn equal(left: &Value, right: &Value) -> Result<bool, String> {
    match (left, right) {
        (Value::Nothing(_), Value::Nothing(_)) => Ok(true),
        (Value::Nothing(_), _) | (_, Value::Nothing(_)) => Ok(false),
        (Value::Bool(left), Value::Bool(right)) => Ok(left == right),
        (Value::List(_) | Value::Map(_) | Value::Struct(_) | Value::Method(_), _) => {
            Err(format!("non-comparable type {}", left.kind()))
        }
        _ => order(left, right).map(|order| order == Ordering::Equal),
    }
}

fn order(left: &Value, right: &Value) -> Result<Ordering, String> {
    match (left, right) {
        (Value::Int(left), Value::Int(right)) => Ok(left.cmp(right)),
        (Value::Text(left), Value::Text(right)) => Ok(left.cmp(right)),
        (Value::Float(left), Value::Float(right)) => {
            left.partial_cmp(right).ok_or_else(|| "not a number".to_owned())
        }
        (Value::Int(_) | Value::Text(_) | Value::Float(_) | Value::Bool(_), _)
            if left.kind() != right.kind() =>
        {
            Err("incompatible types for comparison".to_owned())
        }
        _ => Err("invalid type for comparison".to_owned()),
    }
}
