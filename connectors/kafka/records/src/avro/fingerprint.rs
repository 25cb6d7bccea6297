//! The fingerprint by which Avro's single-object encoding names a schema.

use serde_json::Value as Json;

use super::schema::{AvroSchema, Kind, TypeId};

/// The polynomial of CRC-64-AVRO, and the fingerprint of no bytes.
const EMPTY: u64 = 0xc15d_213a_a4d7_a795;

impl AvroSchema {
    /// The marker `C3 01` and the fingerprint of the schema's Parsing Canonical Form. The schema has no references.
    pub fn single_object_header(&self) -> Vec<u8> {
        let form = self.canonical(self.root, &mut vec![false; self.types.len()]);
        let fingerprint = form.bytes().fold(EMPTY, |crc, byte| {
            (0..8).fold(crc ^ u64::from(byte), |crc, _| (crc >> 1) ^ (EMPTY & (crc & 1).wrapping_neg()))
        });
        [&[0xc3, 0x01][..], &fingerprint.to_le_bytes()].concat()
    }

    fn canonical(&self, id: TypeId, defined: &mut [bool]) -> String {
        let name = Json::from(self.types[id].name.as_str());
        if std::mem::replace(&mut defined[id], true) {
            return name.to_string();
        }
        let mut inner = |id: &TypeId| self.canonical(*id, defined);
        match &self.types[id].kind {
            Kind::Fixed(size) => format!(r#"{{"name":{name},"type":"fixed","size":{size}}}"#),
            Kind::Enum(symbols) => format!(r#"{{"name":{name},"type":"enum","symbols":{}}}"#, Json::from(&symbols[..])),
            Kind::Array(item) => format!(r#"{{"type":"array","items":{}}}"#, inner(item)),
            Kind::Map(item) => format!(r#"{{"type":"map","values":{}}}"#, inner(item)),
            Kind::Union(branches) => format!("[{}]", branches.iter().map(inner).collect::<Vec<_>>().join(",")),
            Kind::Record(fields) => {
                let fields =
                    fields.iter().map(|field| format!(r#"{{"name":"{}","type":{}}}"#, field.name, inner(&field.ty)));
                format!(r#"{{"name":{name},"type":"record","fields":[{}]}}"#, fields.collect::<Vec<_>>().join(","))
            }
            _ => name.to_string(),
        }
    }
}
