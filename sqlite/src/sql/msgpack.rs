//! MessagePack, read in place. Decoding allocates nothing, so a command cannot expand in memory.

use rmp::{Marker, encode};

use super::error::{Error, Result};

/// One of the types that SQLite supports. Text from a database need not be valid UTF-8.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'a> {
    Null,
    Integer(i64),
    Real(f64),
    Text(&'a [u8]),
    Blob(&'a [u8]),
}

/// A value, or the header of a container with its length.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Item<'a> {
    Value(Value<'a>),
    Boolean(bool),
    /// An integer above `i64::MAX`.
    Large(u64),
    Array(usize),
    Map(usize),
}

#[derive(Clone, Copy)]
pub struct Decoder<'a>(pub &'a [u8]);

fn expected(what: &str) -> Error {
    Error::Internal(format!("expected {what}"))
}

impl<'a> Decoder<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        self.0.split_off(..count).ok_or_else(|| expected("more data"))
    }

    fn number(&mut self, bytes: usize) -> Result<u64> {
        Ok(self.take(bytes)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn sized(&mut self, bytes: usize) -> Result<&'a [u8]> {
        let count = self.number(bytes)?;
        self.take(count as usize)
    }

    pub fn item(&mut self) -> Result<Item<'a>> {
        Ok(Item::Value(match Marker::from_u8(self.number(1)? as u8) {
            Marker::Null => Value::Null,
            Marker::FixPos(number) => Value::Integer(number.into()),
            Marker::FixNeg(number) => Value::Integer(number.into()),
            Marker::U8 => Value::Integer(self.number(1)? as i64),
            Marker::U16 => Value::Integer(self.number(2)? as i64),
            Marker::U32 => Value::Integer(self.number(4)? as i64),
            Marker::U64 => match self.number(8)? {
                number if number > i64::MAX as u64 => return Ok(Item::Large(number)),
                number => Value::Integer(number as i64),
            },
            Marker::I8 => Value::Integer((self.number(1)? as i8).into()),
            Marker::I16 => Value::Integer((self.number(2)? as i16).into()),
            Marker::I32 => Value::Integer((self.number(4)? as i32).into()),
            Marker::I64 => Value::Integer(self.number(8)? as i64),
            Marker::F32 => Value::Real(f32::from_bits(self.number(4)? as u32).into()),
            Marker::F64 => Value::Real(f64::from_bits(self.number(8)?)),
            Marker::FixStr(count) => Value::Text(self.take(count.into())?),
            Marker::Str8 => Value::Text(self.sized(1)?),
            Marker::Str16 => Value::Text(self.sized(2)?),
            Marker::Str32 => Value::Text(self.sized(4)?),
            Marker::Bin8 => Value::Blob(self.sized(1)?),
            Marker::Bin16 => Value::Blob(self.sized(2)?),
            Marker::Bin32 => Value::Blob(self.sized(4)?),
            Marker::True => return Ok(Item::Boolean(true)),
            Marker::False => return Ok(Item::Boolean(false)),
            Marker::FixArray(count) => return Ok(Item::Array(count.into())),
            Marker::Array16 => return Ok(Item::Array(self.number(2)? as usize)),
            Marker::Array32 => return Ok(Item::Array(self.number(4)? as usize)),
            Marker::FixMap(count) => return Ok(Item::Map(count.into())),
            Marker::Map16 => return Ok(Item::Map(self.number(2)? as usize)),
            Marker::Map32 => return Ok(Item::Map(self.number(4)? as usize)),
            _ => return Err(expected("a standard MessagePack type")),
        }))
    }

    pub fn value(&mut self) -> Result<Value<'a>> {
        match self.item()? {
            Item::Value(value) => Ok(value),
            Item::Large(_) => Err(Error::programming("Python int too large to convert to SQLite INTEGER")),
            _ => Err(expected("a value")),
        }
    }

    pub fn array(&mut self) -> Result<usize> {
        let Item::Array(count) = self.item()? else { return Err(expected("an array")) };
        Ok(count)
    }

    pub fn boolean(&mut self) -> Result<bool> {
        let Item::Boolean(value) = self.item()? else { return Err(expected("a boolean")) };
        Ok(value)
    }

    pub fn integer(&mut self) -> Result<i64> {
        let Item::Value(Value::Integer(value)) = self.item()? else { return Err(expected("an integer")) };
        Ok(value)
    }

    pub fn unsigned(&mut self) -> Result<u64> {
        match self.item()? {
            Item::Value(Value::Integer(value @ 0..)) => Ok(value as u64),
            Item::Large(value) => Ok(value),
            _ => Err(expected("an unsigned integer")),
        }
    }

    pub fn real(&mut self) -> Result<f64> {
        match self.item()? {
            Item::Value(Value::Real(value)) => Ok(value),
            Item::Value(Value::Integer(value)) => Ok(value as f64),
            _ => Err(expected("a number")),
        }
    }

    pub fn text(&mut self) -> Result<&'a str> {
        let Item::Value(Value::Text(text)) = self.item()? else { return Err(expected("a string")) };
        std::str::from_utf8(text).map_err(|_| expected("UTF-8"))
    }

    pub fn blob(&mut self) -> Result<&'a [u8]> {
        let Item::Value(Value::Blob(blob)) = self.item()? else { return Err(expected("bytes")) };
        Ok(blob)
    }

    /// Reads either nil, or what `read` reads.
    pub fn optional<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<Option<T>> {
        if self.0.first() == Some(&Marker::Null.to_u8()) {
            return self.item().map(|_| None);
        }
        read(self).map(Some)
    }
}

pub fn encoded(write: impl FnOnce(&mut Vec<u8>) -> &mut Vec<u8>) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut out);
    out
}

pub fn nothing() -> Vec<u8> {
    encoded(Encode::null)
}

/// Appends to a vector, which cannot fail. Limits keep every length far below 4 GiB.
pub trait Encode {
    fn array(&mut self, count: usize) -> &mut Self;
    fn map(&mut self, count: usize) -> &mut Self;
    fn boolean(&mut self, value: bool) -> &mut Self;
    fn unsigned(&mut self, value: u64) -> &mut Self;
    fn value(&mut self, value: Value<'_>) -> &mut Self;

    fn null(&mut self) -> &mut Self {
        self.value(Value::Null)
    }

    fn integer(&mut self, value: i64) -> &mut Self {
        self.value(Value::Integer(value))
    }

    fn text(&mut self, value: &str) -> &mut Self {
        self.value(Value::Text(value.as_bytes()))
    }

    fn blob(&mut self, value: &[u8]) -> &mut Self {
        self.value(Value::Blob(value))
    }

    /// Appends an array of strings, or nil.
    fn names(&mut self, names: Option<impl ExactSizeIterator<Item = impl AsRef<str>>>) -> &mut Self {
        let Some(names) = names else { return self.null() };
        self.array(names.len());
        names.fold(self, |out, name| out.text(name.as_ref()))
    }
}

impl Encode for Vec<u8> {
    fn array(&mut self, count: usize) -> &mut Self {
        let _ = encode::write_array_len(self, count as u32);
        self
    }

    fn map(&mut self, count: usize) -> &mut Self {
        let _ = encode::write_map_len(self, count as u32);
        self
    }

    fn boolean(&mut self, value: bool) -> &mut Self {
        let _ = encode::write_bool(self, value);
        self
    }

    fn unsigned(&mut self, value: u64) -> &mut Self {
        let _ = encode::write_uint(self, value);
        self
    }

    fn value(&mut self, value: Value<'_>) -> &mut Self {
        match value {
            Value::Null => self.push(Marker::Null.to_u8()),
            Value::Integer(number) => drop(encode::write_sint(self, number)),
            Value::Real(number) => drop(encode::write_f64(self, number)),
            Value::Blob(blob) => drop(encode::write_bin(self, blob)),
            Value::Text(text) => {
                let _ = encode::write_str_len(self, text.len() as u32);
                self.extend_from_slice(text);
            }
        }
        self
    }
}
