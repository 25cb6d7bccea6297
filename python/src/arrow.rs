//! The columns of an answer as buffers of Arrow, in one allocation that pyarrow takes as it is.

use stoa_client::{Columnar, ViewAnswer};
use stoa_protocol::value::array_items;
use stoa_protocol::{FeatureType, Width};

/// That of the widest value, a decimal.
const ALIGNMENT: usize = 16;

/// Start and length.
pub type Span = (usize, usize);

/// For each column its validity, empty if all is valid, and then the buffers of its type. Items of lists have no validity.
#[derive(Default)]
pub struct Batch {
    pub body: Vec<u8>,
    pub spans: Vec<Span>,
}

impl Batch {
    pub fn of(answer: &ViewAnswer) -> Self {
        let (mut batch, whole) = (Self::default(), Columnar::new(answer));
        for column in answer.columns() {
            batch.buffer(|out| _ = whole.put_validity(column, out));
            let values = (0..answer.rows()).map(|row| column.value(row).unwrap_or_default());
            match column.ty() {
                FeatureType::Array(item) => {
                    let lists = values.map(|list| array_items(item, list).flatten());
                    batch.offsets(lists.clone().map(Iterator::count));
                    batch.values(item.as_feature_type(), &lists.flatten().collect::<Vec<_>>());
                }
                ty if ty == FeatureType::Bool || ty.width() == Width::Variable => {
                    batch.values(ty, &values.collect::<Vec<_>>());
                }
                _ => batch.buffer(|out| whole.put_values(column, out)),
            }
        }
        batch
    }

    fn values(&mut self, ty: FeatureType, all: &[&[u8]]) {
        if ty.width() == Width::Variable {
            self.offsets(all.iter().map(|value| value.len()));
        }
        let byte = |eight: &[&[u8]]| eight.iter().rfold(0, |bits, value| bits << 1 | u8::from(*value == [1]));
        self.buffer(|out| match ty {
            FeatureType::Bool => out.extend(all.chunks(8).map(byte)),
            _ => all.iter().for_each(|value| out.extend_from_slice(value)),
        });
    }

    /// 4,096 values of 64 KiB are far from the end of 32 bits.
    fn offsets(&mut self, lengths: impl Iterator<Item = usize>) {
        let mut end = 0;
        self.buffer(|out| {
            for length in std::iter::once(0).chain(lengths) {
                end += length as i32;
                out.extend_from_slice(&end.to_le_bytes());
            }
        });
    }

    fn buffer(&mut self, fill: impl FnOnce(&mut Vec<u8>)) {
        let start = self.body.len();
        fill(&mut self.body);
        self.spans.push((start, self.body.len() - start));
        self.body.resize(self.body.len().next_multiple_of(ALIGNMENT), 0);
    }
}
