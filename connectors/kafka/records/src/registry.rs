//! The schema registry client.

/// A client of a Confluent-compatible schema registry. Calls block for a few seconds at most.
#[derive(Debug)]
pub struct Registry {}

impl Registry {
    /// Prepares a client, without connecting. `properties` are the worker's Kafka properties for which
    /// [`Registry::is_property`] holds.
    ///
    /// # Errors
    /// If the URLs or properties are invalid.
    pub fn new(_urls: &str, _properties: &[(String, String)]) -> Result<Self, String> {
        Ok(Self {})
    }

    pub(crate) fn has_subject(&self, _subject: &str) -> Result<bool, crate::Failure> {
        Ok(false)
    }

    /// Whether a Kafka property configures the registry client, and not librdkafka.
    pub fn is_property(name: &str) -> bool {
        ["schema.registry.", "basic.auth.", "bearer.auth."].iter().any(|prefix| name.starts_with(prefix))
    }
}
