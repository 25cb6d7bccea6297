//! Fetches and caches the schemas of a Confluent-compatible registry.
//!
//! Only a definite answer of the registry makes a record unusable. Every other failure is an outage, and is not cached.

mod client;
mod settings;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde_json::Value as Json;

use self::client::{Client, escape};
use crate::Failure;
use crate::avro::AvroSchema;
use crate::frame::SchemaId;
use crate::protobuf::ProtoSchema;
use crate::schema::Schema;

/// Cached schemas, and bytes of their texts. A topic has a few dozen versions at most.
const SCHEMAS_MAX: usize = 1_000;
const SCHEMA_BYTES_MAX: usize = 8 << 20;
/// Cached negative answers. They have their own bound, so that garbage does not evict schemas.
const MISSES_MAX: usize = 1_000;
/// How long a negative answer is trusted.
const MISS_LIFETIME: Duration = Duration::from_secs(5);
/// References of a schema, including indirect ones.
const REFERENCES_MAX: usize = 200;

/// A client of a Confluent-compatible schema registry. A request to one of its URLs blocks for 3 seconds at most.
pub struct Registry {
    client: Client,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    /// By the path of the request.
    schemas: HashMap<String, Arc<Schema>>,
    schema_bytes: usize,
    /// One for each source at most.
    subjects: HashSet<String>,
    /// By the path of the request: when it failed, and why.
    misses: HashMap<String, (Instant, String)>,
}

impl Registry {
    /// Prepares a client, without connecting. `urls` are separated by commas. `properties` are the worker's Kafka
    /// properties for which [`Registry::is_property`] holds.
    ///
    /// # Errors
    /// If the URLs or properties are invalid.
    pub fn new(urls: &str, properties: &[(String, String)]) -> Result<Self, String> {
        Ok(Self { client: Client::new(urls, properties)?, cache: Mutex::default() })
    }

    /// Whether a Kafka property configures the registry client, and not librdkafka.
    pub fn is_property(name: &str) -> bool {
        ["schema.registry.", "basic.auth.", "bearer.auth."].iter().any(|prefix| name.starts_with(prefix))
    }

    /// A numeric ID is unique only within a context. The registry finds the context by the subject, and falls back to
    /// the default context if no such subject has the ID.
    pub(crate) fn schema(&self, id: SchemaId, subject: &str) -> Result<Arc<Schema>, Failure> {
        let path = match id {
            SchemaId::Number(_) => format!("/schemas/ids/{id}?subject={}", escape(subject)),
            SchemaId::Guid(_) => format!("/schemas/guids/{id}"),
        };
        if let Some(schema) = self.cache().schemas.get(&path) {
            return Ok(schema.clone());
        }
        let (schema, bytes) = self.unless_missing(&path, || self.load(id, &path))?;
        let (schema, mut cache) = (Arc::new(schema), self.cache());
        if cache.schemas.len() >= SCHEMAS_MAX || cache.schema_bytes + bytes > SCHEMA_BYTES_MAX {
            (cache.schemas, cache.schema_bytes) = Default::default();
        }
        cache.schema_bytes += bytes;
        cache.schemas.insert(path, schema.clone());
        Ok(schema)
    }

    /// Whether any schema is registered under this subject.
    pub(crate) fn has_subject(&self, subject: &str) -> Result<bool, Failure> {
        if self.cache().subjects.contains(subject) {
            return Ok(true);
        }
        let path = format!("/subjects/{}/versions", escape(subject));
        let fetch = || self.client.get(&path, |json| json.is_array().then_some(()))?.ok_or("no such subject".into());
        match self.unless_missing(&path, fetch) {
            Ok(()) => {
                self.cache().subjects.insert(subject.to_owned());
                Ok(true)
            }
            Err(Failure::Unusable(_)) => Ok(false),
            Err(outage) => Err(outage),
        }
    }

    /// Fetches something unless it was recently missing. The lock is not held during requests.
    fn unless_missing<T>(&self, path: &str, fetch: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
        if let Some((_, why)) = self.cache().misses.get(path).filter(|(at, _)| at.elapsed() < MISS_LIFETIME) {
            return Err(Failure::Unusable(why.clone()));
        }
        let result = fetch();
        if let Err(Failure::Unusable(why)) = &result {
            let misses = &mut self.cache().misses;
            if misses.len() >= MISSES_MAX {
                misses.clear();
            }
            misses.insert(path.to_owned(), (Instant::now(), why.clone()));
        }
        result
    }

    /// The compiled schema and the size of its texts.
    fn load(&self, id: SchemaId, path: &str) -> Result<(Schema, usize), Failure> {
        let entry =
            self.client.get(path, Entry::parse)?.ok_or_else(|| format!("the schema registry has no schema {id}"))?;
        if entry.kind == "JSON" {
            return Ok((Schema::Json, 0));
        }
        let mut references = Vec::new();
        self.load_references(id, &entry, &mut HashSet::new(), &mut references)?;
        let imports: Vec<_> = references.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect();
        let texts: Vec<_> = imports.iter().map(|(_, text)| *text).collect();
        let schema = match entry.kind.as_str() {
            "AVRO" => AvroSchema::parse(&entry.text, &texts).map(Schema::Avro),
            "PROTOBUF" => ProtoSchema::compile(&entry.text, &imports).map(Schema::Protobuf),
            kind => Err(format!("its type is {kind}")),
        };
        let schema = schema.map_err(|why| format!("schema {id} in the registry cannot be used: {why}"))?;
        Ok((schema, entry.text.len() + texts.iter().map(|text| text.len()).sum::<usize>()))
    }

    /// Appends the names and texts of an entry's references, each after its own references.
    fn load_references(
        &self,
        id: SchemaId,
        entry: &Entry,
        seen: &mut HashSet<String>,
        out: &mut Vec<(String, String)>,
    ) -> Result<(), Failure> {
        for Reference { name, subject, version } in &entry.references {
            if !seen.insert(name.clone()) {
                continue;
            }
            if seen.len() > REFERENCES_MAX {
                return Err(format!("schema {id} has more than {REFERENCES_MAX} references").into());
            }
            // A soft-deleted version still describes old records.
            let path = format!("/subjects/{}/versions/{version}?deleted=true", escape(subject));
            let inner = self.client.get(&path, Entry::parse)?.ok_or_else(|| {
                format!("schema {id} refers to version {version} of {subject}, which the schema registry does not have")
            })?;
            self.load_references(id, &inner, seen, out)?;
            out.push((name.clone(), inner.text));
        }
        Ok(())
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Shows no credentials.
impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Registry").field(&self.client.urls().collect::<Vec<_>>()).finish()
    }
}

/// A schema as the registry returns it.
struct Entry {
    text: String,
    kind: String,
    references: Vec<Reference>,
}

struct Reference {
    name: String,
    subject: String,
    version: i64,
}

impl Entry {
    fn parse(json: &Json) -> Option<Self> {
        let text = |json: &Json| json.as_str().map(str::to_owned);
        // A subject outside the default context is `:.CONTEXT:NAME`. References are relative to that context.
        let context = json["subject"].as_str().and_then(|subject| subject.strip_prefix(":.")?.split_once(':'));
        let qualify = |subject: String| match context {
            Some((context, _)) if !subject.starts_with(":.") => format!(":.{context}:{subject}"),
            _ => subject,
        };
        let references = json["references"].as_array().into_iter().flatten().map(|json| {
            Some(Reference {
                name: text(&json["name"])?,
                subject: qualify(text(&json["subject"])?),
                version: json["version"].as_i64()?,
            })
        });
        Some(Self {
            text: text(&json["schema"]).filter(|text| !text.is_empty())?,
            kind: text(&json["schemaType"]).unwrap_or_else(|| "AVRO".to_owned()),
            references: references.collect::<Option<_>>()?,
        })
    }
}
