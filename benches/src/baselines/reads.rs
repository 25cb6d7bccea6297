//! Reads feature rows from Redis, stored either as one packed value per row (`MGET`) or as a hash with one field per
//! feature (`HMGET`).

use anyhow::{Context, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::redis::{PipelinePool, Redis};
use super::resp::{end_of, expect_ok, number, put_command, values};
use crate::data::rows::{RandomIds, key_value, value};
use crate::loadgen::{Outcome, Service};

/// Rows per request while loading.
pub(super) const LOAD_ROWS: u64 = 1_000;
/// Concurrent requests while loading.
pub(super) const LOAD_CALLS: usize = 4;
/// The version of all rows.
const VERSION: i64 = 1;
/// One response in this many is verified value by value. The others are checked only for the number and length of their
/// values.
pub(super) const CHECK_EVERY: u64 = 16;

/// How a row is stored in Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisLayout {
    /// All features in one value, 4 bytes each.
    Packed,
    /// A hash with one field per feature.
    Hash,
}

/// Reads of `rows_per_request` uniformly random rows.
pub struct RedisReads {
    pub pipes: PipelinePool,
    form: RedisLayout,
    floats: u16,
    fields: Vec<String>,
    rows: u64,
    rows_per_request: usize,
}

pub(super) fn key(id: u64) -> [u8; 8] {
    let stoa_protocol::KeyValue::Int(key) = key_value(id) else { unreachable!("keys of the benchmark are integers") };
    key.to_le_bytes()
}

pub(super) fn packed(id: u64, floats: u16) -> Vec<u8> {
    (0..floats).flat_map(|at| value(id, at, VERSION).to_le_bytes()).collect()
}

/// The field names of a hash.
pub(super) fn fields(floats: u16) -> Vec<String> {
    (0..floats).map(|at| format!("f{at}")).collect()
}

impl RedisReads {
    /// Loads `rows` rows of `floats` Float32 and opens `connections`.
    pub async fn load(
        redis: &Redis,
        form: RedisLayout,
        (rows, floats): (u64, u16),
        rows_per_request: usize,
        connections: usize,
    ) -> anyhow::Result<Self> {
        let pipes = PipelinePool::open(redis, connections).await?;
        let fields = fields(floats);
        // Overlap the requests, so that one is encoded while the server processes another.
        let calls = (0..rows).step_by(LOAD_ROWS as usize).map(|from| {
            let (ids, fields, pipes) = (from..rows.min(from + LOAD_ROWS), &fields, &pipes);
            async move {
                let count = (ids.end - ids.start) as usize;
                let put = |out: &mut Vec<u8>| ids.for_each(|id| put_row(out, form, id, floats, fields));
                pipes.pick().send(count, put, move |answers| check_load_replies(answers, form, floats)).await
            }
        });
        stream::iter(calls).buffer_unordered(LOAD_CALLS).try_collect::<()>().await?;
        Ok(Self { pipes, form, floats, fields, rows, rows_per_request })
    }

    async fn read(&self, n: u64) -> anyhow::Result<Outcome> {
        let count = self.rows_per_request;
        let ids: Vec<u64> = RandomIds::new(n.wrapping_mul(count as u64), self.rows).take(count).collect();
        let pipe = self.pipes.pick();
        let (form, floats, checked) = (self.form, self.floats, n.is_multiple_of(CHECK_EVERY));
        let answers = if form == RedisLayout::Packed { 1 } else { ids.len() };
        let put = |out: &mut Vec<u8>| put_read(out, form, &ids, &self.fields);
        let ids = ids.clone();
        let mismatch = pipe.send(answers, put, move |answer| check(answer, form, &ids, floats, checked)).await?;
        Ok(match mismatch {
            None => Outcome::Answered { checked },
            Some(what) => Outcome::Wrong(format!("request {n}: {what}")),
        })
    }
}

impl Service for RedisReads {
    async fn call(&self, n: u64) -> Outcome {
        self.read(n).await.unwrap_or_else(|error| Outcome::Failed(format!("{error:#}")))
    }
}

/// Appends the command that writes a row.
pub(super) fn put_row(out: &mut Vec<u8>, form: RedisLayout, id: u64, floats: u16, fields: &[String]) {
    let key = key(id);
    match form {
        RedisLayout::Packed => put_command(out, [&b"SET"[..], &key, &packed(id, floats)].into_iter()),
        RedisLayout::Hash => {
            let values: Vec<[u8; 4]> = (0..floats).map(|at| value(id, at, VERSION).to_le_bytes()).collect();
            let mut arguments: Vec<&[u8]> = vec![b"HSET", &key];
            for (field, value) in fields.iter().zip(&values) {
                arguments.extend([field.as_bytes(), &value[..]]);
            }
            put_command(out, arguments.into_iter());
        }
    }
}

/// Checks the replies to the commands that load rows.
fn check_load_replies(answers: &[u8], form: RedisLayout, floats: u16) -> anyhow::Result<()> {
    let mut at = 0;
    while at < answers.len() {
        let end = end_of(answers, at)?.context("answers are whole")?;
        match form {
            RedisLayout::Packed => expect_ok(&answers[at..end])?,
            RedisLayout::Hash => {
                let set = number(&answers[at..end])?;
                ensure!(set == i64::from(floats), "{set} of {floats} fields are new: the rows were there already");
            }
        }
        at = end;
    }
    Ok(())
}

fn put_read(out: &mut Vec<u8>, form: RedisLayout, ids: &[u64], fields: &[String]) {
    let keys: Vec<[u8; 8]> = ids.iter().map(|id| key(*id)).collect();
    match form {
        RedisLayout::Packed => {
            let mut arguments: Vec<&[u8]> = vec![b"MGET"];
            arguments.extend(keys.iter().map(|key| &key[..]));
            put_command(out, arguments.into_iter());
        }
        RedisLayout::Hash => {
            for key in &keys {
                let mut arguments: Vec<&[u8]> = vec![b"HMGET", key];
                arguments.extend(fields.iter().map(|field| field.as_bytes()));
                put_command(out, arguments.into_iter());
            }
        }
    }
}

/// Checks the replies to a read in place, and describes the first mismatch. The number and length of the values are
/// always checked, and their contents if `checked` is set.
///
/// Fails if the bytes are not replies to a read.
fn check(answers: &[u8], form: RedisLayout, ids: &[u64], floats: u16, checked: bool) -> anyhow::Result<Option<String>> {
    let (each, width) =
        if form == RedisLayout::Packed { (ids.len(), usize::from(floats) * 4) } else { (usize::from(floats), 4) };
    let (mut at, mut seen) = (0, 0);
    while at < answers.len() {
        let end = end_of(answers, at)?.context("answers are whole")?;
        let mut count = 0;
        for found in values(&answers[at..end])? {
            let (row, feature) = if form == RedisLayout::Packed { (count, 0) } else { (seen, count as u16) };
            let Some(found) = found.filter(|found| found.len() == width) else {
                return Ok(Some(format!(
                    "row {} is missing or has another length",
                    ids.get(row).copied().unwrap_or_default()
                )));
            };
            let id = *ids.get(row).context("there are more answers than rows")?;
            let wanted = || match form {
                RedisLayout::Packed => packed(id, floats),
                RedisLayout::Hash => value(id, feature, VERSION).to_le_bytes().to_vec(),
            };
            if checked && *found != wanted()[..] {
                return Ok(Some(format!("row {id} is not what was written")));
            }
            count += 1;
        }
        if count != each {
            return Ok(Some(format!("{count} values instead of {each}")));
        }
        seen += 1;
        at = end;
    }
    let answered = if form == RedisLayout::Packed { 1 } else { ids.len() };
    Ok((seen != answered).then(|| format!("{seen} answers instead of {answered}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(out: &mut Vec<u8>, value: &[u8]) {
        out.extend_from_slice(format!("${}\r\n", value.len()).as_bytes());
        out.extend_from_slice(value);
        out.extend_from_slice(b"\r\n");
    }

    fn answers(form: RedisLayout, ids: &[u64], floats: u16) -> Vec<u8> {
        let mut out = Vec::new();
        if form == RedisLayout::Packed {
            out.extend_from_slice(format!("*{}\r\n", ids.len()).as_bytes());
            ids.iter().for_each(|id| bulk(&mut out, &packed(*id, floats)));
            return out;
        }
        for id in ids {
            out.extend_from_slice(format!("*{floats}\r\n").as_bytes());
            (0..floats).for_each(|at| bulk(&mut out, &value(*id, at, VERSION).to_le_bytes()));
        }
        out
    }

    #[test]
    fn a_wrong_value_a_missing_row_and_one_answer_too_few_are_found() {
        for form in [RedisLayout::Packed, RedisLayout::Hash] {
            let ids = [3, 9, 4];
            let right = answers(form, &ids, 5);
            assert_eq!(check(&right, form, &ids, 5, true).unwrap(), None);
            let mut wrong = right.clone();
            let last = wrong.len() - 3;
            wrong[last] ^= 1;
            let mismatch = check(&wrong, form, &ids, 5, true).unwrap();
            assert!(mismatch.is_some_and(|what| what.starts_with("row 4 is not")), "{form:?}");
            assert_eq!(check(&wrong, form, &ids, 5, false).unwrap(), None, "unchecked");
            assert!(check(&answers(form, &ids[..2], 5), form, &ids, 5, true).unwrap().is_some());
            assert!(check(b"-WRONGTYPE\r\n", form, &ids, 5, false).is_err());
        }
        let missing = b"*2\r\n$-1\r\n$20\r\n01234567890123456789\r\n";
        assert!(
            check(missing, RedisLayout::Packed, &[1, 2], 5, false)
                .unwrap()
                .is_some_and(|what| what.contains("row 1 is missing"))
        );
    }
}
