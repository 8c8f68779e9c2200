//! The JSON form of protobuf messages, as etcd's JSON gateway has it.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_json::{Map, Number, Value};

/// The names of an enumeration's values, by number.
pub(crate) type Names = &'static [&'static str];

/// For a field that is no enumeration.
pub(crate) const NO_NAMES: Names = &[];

/// A JSON value has the wrong form. The message says what was expected, and never quotes the input.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JsonError {
    #[error("expected an object")]
    NotObject,
    #[error("expected a list")]
    NotList,
    #[error("expected an integer")]
    NotInteger,
    /// The number is a float with more than 14 digits, which a Lua client may have rounded.
    #[error("expected all digits of the integer")]
    Rounded,
    /// The value is none of the `names` of an enumeration.
    #[error("expected one of {}", .names.join(", "))]
    NotOneOf { names: Names },
    #[error("expected true or false")]
    NotBool,
    #[error("expected a string")]
    NotString,
    #[error("expected base64")]
    NotBase64,
    /// The field `name` of an object has the error `cause`.
    #[error("{name}: {cause}")]
    InField { name: &'static str, cause: Box<Self> },
}

/// A message, or the type of a field.
pub(crate) trait Json: Default + PartialEq {
    fn write(&self, names: Names, out: &mut String);

    fn read(value: Value, names: Names) -> Result<Self, JsonError>;
}

pub(crate) struct ObjectWriter<'a>(&'a mut String);

impl<'a> ObjectWriter<'a> {
    pub(crate) fn new(out: &'a mut String) -> Self {
        out.push('{');
        Self(out)
    }

    /// Omits a field that has its default value.
    pub(crate) fn field<T: Json>(&mut self, name: &str, value: &T, names: Names) {
        if *value != T::default() {
            let comma = if self.0.ends_with('{') { "" } else { "," };
            self.0.extend([comma, "\"", name, "\":"]);
            value.write(names, self.0);
        }
    }

    pub(crate) fn end(self) {
        self.0.push('}');
    }
}

/// The fields of an object. Unknown ones are ignored.
pub(crate) struct ObjectReader(Map<String, Value>);

impl ObjectReader {
    pub(crate) fn new(value: Value) -> Result<Self, JsonError> {
        let Value::Object(fields) = value else { return Err(JsonError::NotObject) };
        Ok(Self(fields))
    }

    /// Removes a field from the object, and decodes it. A missing or null field gives the default,
    /// as in protobuf.
    ///
    /// `name` is in snake case, and its camel-case form is accepted too. If the field is an
    /// enumeration, `names` lists the names of its values.
    pub(crate) fn field<T: Json>(
        &mut self,
        name: &'static str,
        names: Names,
    ) -> Result<T, JsonError> {
        let camel_case = || {
            let mut words = name.split('_');
            let first = words.next().unwrap_or_default().to_owned();
            words.fold(first, |all, word| all + &word[..1].to_uppercase() + &word[1..])
        };
        match self.0.remove(name).or_else(|| self.0.remove(&camel_case())) {
            None | Some(Value::Null) => Ok(T::default()),
            Some(value) => T::read(value, names)
                .map_err(|cause| JsonError::InField { name, cause: Box::new(cause) }),
        }
    }
}

/// Returns a number without an exponent, and without a fraction of zero.
fn digits(number: &Number) -> Result<String, JsonError> {
    match number.as_f64().filter(|_| number.is_f64()) {
        // Lua rounds numbers to 14 digits, so this may not be the revision that the client means.
        Some(float) if float.abs() >= 1e14 => Err(JsonError::Rounded),
        Some(float) => Ok(float.to_string()),
        None => Ok(number.to_string()),
    }
}

/// JSON numbers cannot hold 64 bits, so those are written as strings. Input may have either form.
macro_rules! integers {
    ($($type:ty => $format:literal),*) => {$(
        impl Json for $type {
            fn write(&self, _: Names, out: &mut String) {
                write!(out, $format, self).expect("a string takes any text");
            }

            fn read(value: Value, _: Names) -> Result<Self, JsonError> {
                let number = match value {
                    Value::String(text) => text.parse().ok(),
                    Value::Number(number) => digits(&number)?.parse().ok(),
                    _ => None,
                };
                number.ok_or(JsonError::NotInteger)
            }
        }
    )*};
}

integers!(i64 => "\"{}\"", u64 => "\"{}\"", u32 => "{}");

/// An enumeration.
impl Json for i32 {
    fn write(&self, names: Names, out: &mut String) {
        match usize::try_from(*self).ok().and_then(|number| names.get(number)) {
            Some(name) => out.extend(["\"", name, "\""]),
            None => out.push_str(&self.to_string()),
        }
    }

    fn read(value: Value, names: Names) -> Result<Self, JsonError> {
        let named = (0..).zip(names).find(|(_, name)| value == **name).map(|(number, _)| number);
        let number = named.or_else(|| value.as_i64()?.try_into().ok());
        number.ok_or(JsonError::NotOneOf { names })
    }
}

impl Json for bool {
    fn write(&self, _: Names, out: &mut String) {
        out.push_str(if *self { "true" } else { "false" });
    }

    fn read(value: Value, _: Names) -> Result<Self, JsonError> {
        value.as_bool().ok_or(JsonError::NotBool)
    }
}

impl Json for String {
    fn write(&self, _: Names, out: &mut String) {
        out.push_str(&Value::from(self.as_str()).to_string());
    }

    fn read(value: Value, _: Names) -> Result<Self, JsonError> {
        value.as_str().map(Self::from).ok_or(JsonError::NotString)
    }
}

impl Json for Bytes {
    fn write(&self, _: Names, out: &mut String) {
        out.push('"');
        STANDARD.encode_string(self, out);
        out.push('"');
    }

    fn read(value: Value, _: Names) -> Result<Self, JsonError> {
        let text = value.as_str().map(|text| text.trim_end_matches('='));
        let decode = |text| STANDARD_NO_PAD.decode(text).or_else(|_| URL_SAFE_NO_PAD.decode(text));
        let bytes = text.and_then(|text| decode(text).ok());
        bytes.map(Self::from).ok_or(JsonError::NotBase64)
    }
}

impl<T: Json> Json for Option<T> {
    fn write(&self, names: Names, out: &mut String) {
        self.iter().for_each(|message| message.write(names, out));
    }

    fn read(value: Value, names: Names) -> Result<Self, JsonError> {
        T::read(value, names).map(Some)
    }
}

impl<T: Json> Json for Vec<T> {
    fn write(&self, names: Names, out: &mut String) {
        out.push('[');
        for (index, item) in self.iter().enumerate() {
            out.push_str(if index == 0 { "" } else { "," });
            item.write(names, out);
        }
        out.push(']');
    }

    fn read(value: Value, names: Names) -> Result<Self, JsonError> {
        let Value::Array(items) = value else { return Err(JsonError::NotList) };
        items.into_iter().map(|item| T::read(item, names)).collect()
    }
}
