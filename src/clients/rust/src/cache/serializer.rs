//! The format of cached values.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::finite::Finite;

/// Why a value could not be serialised or deserialised.
pub type SerializerError = Box<dyn std::error::Error + Send + Sync>;

/// Converts values of type `T` to the bytes that are cached, and back.
pub trait Serializer<T> {
    /// Returns the bytes of a value.
    ///
    /// # Errors
    /// If the format cannot represent the value.
    fn serialize(&self, value: &T) -> Result<Vec<u8>, SerializerError>;

    /// Returns the value of these bytes.
    ///
    /// # Errors
    /// If the bytes are not a `T` in this format.
    fn deserialize(&self, bytes: &[u8]) -> Result<T, SerializerError>;

    /// Returns whether the format is JSON. Values are then stored as JSON instead of bytes, so that all HTTP
    /// clients read them as such.
    fn is_json(&self) -> bool {
        false
    }
}

/// JSON, which is also the default of the packages for Python and Node.js. It refuses infinities and NaN.
#[derive(Debug, Clone, Copy, Default)]
pub struct Json;

impl<T: Serialize + DeserializeOwned> Serializer<T> for Json {
    fn serialize(&self, value: &T) -> Result<Vec<u8>, SerializerError> {
        Ok(serde_json::to_vec(&Finite(value))?)
    }

    fn deserialize(&self, bytes: &[u8]) -> Result<T, SerializerError> {
        Ok(serde_json::from_slice(bytes)?)
    }

    fn is_json(&self) -> bool {
        true
    }
}
