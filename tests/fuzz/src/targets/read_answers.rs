//! `protocol::row_block`: parses a read response, and accesses all of its values.

use stoa_protocol::limits::{GROUP_FEATURES_MAX, READ_SUB_REQUESTS_MAX};
use stoa_protocol::read::{ReplicaProgress, RowStatus, SubResponseHeader, SubResponse};
use stoa_protocol::row_block::{AnswerWriter, BlockLayout, SubResponseRows, parse_answer};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureType, LogIndex, Width, Wire};

use super::Seed;
use crate::round_trip;

/// The input is the body of a response.
pub fn run(data: &[u8]) {
    let Some(sections) = round_trip::taken(parse_answer(data.to_vec().into())) else { return };
    for section in &sections {
        match section {
            Ok(rows) => walk(rows, data.len()),
            Err(error) => assert_eq!(ErrorBody::from_bytes(&error.to_bytes()).as_ref(), Ok(error)),
        }
    }
}

/// Accesses every value of a sub-response. Sub-responses can share rows, so each is bounded by the size of the whole
/// body.
fn walk(rows: &SubResponseRows, bytes: usize) {
    assert!(rows.types().len() <= GROUP_FEATURES_MAX && usize::from(rows.head.block) < READ_SUB_REQUESTS_MAX);
    for reach in rows.reaches() {
        assert_eq!(ReplicaProgress::new(reach.partition(), reach.applied(), reach.age()), Some(reach));
    }
    // A row has at least 9 bytes.
    assert!(rows.rows() <= bytes / 9);
    for row in 0..rows.rows() {
        let status = rows.status(row);
        assert_eq!(RowStatus::from_number(status as u8), Ok(status));
        let _ = rows.event_time(row);
        for (column, ty) in rows.types().enumerate() {
            let Some(value) = rows.value(column, row) else { continue };
            match ty.width() {
                Width::Fixed(width) => assert_eq!(value.len(), width),
                Width::Variable => assert!(value.len() <= bytes),
            }
            // Read the first and last bytes, so that an out-of-bounds slice is detected.
            std::hint::black_box((value.first(), value.last()));
        }
    }
}

/// A response with two blocks, an empty one, and one with an error.
pub fn seeds() -> Vec<Seed> {
    let types = [FeatureType::Int32, FeatureType::String, FeatureType::Bool, FeatureType::FixedArray { items: 2 }];
    let layout = BlockLayout::packed(types.into_iter());
    let mut answer = AnswerWriter::default();
    let (first, mut block) = answer.block(&layout, 3);
    block.set_status(0, RowStatus::Found, 7);
    block.set_value(0, 0, &5i32.to_le_bytes());
    block.set_value(0, 1, b"ab");
    block.set_status(1, RowStatus::Expired, -1);
    block.set_value(1, 3, &[1; 8]);
    block.finish();
    let (second, block) = answer.block(&layout, 0);
    block.finish();
    let failed = SubResponse::Failed(ErrorBody::new(ErrorCode::NotReady, "replaying"));
    let head = |block, first_row, rows| {
        let (applied, age) = (LogIndex(9), Some(std::time::Duration::from_micros(5)));
        SubResponse::Rows(SubResponseHeader {
            schema_version: 3,
            applied,
            incarnation: 1,
            age,
            stale: true,
            block,
            first_row,
            rows,
        })
    };
    let rows = answer.finish(&[head(first, 1, 2), failed.clone(), head(first, 0, 1), head(second, 0, 0)]).into_body();
    vec![
        ("rows", rows),
        ("empty", AnswerWriter::default().finish(&[]).into_body()),
        ("refused", AnswerWriter::default().finish(&[failed]).into_body()),
    ]
}
