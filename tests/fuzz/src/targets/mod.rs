//! One module for each target.

pub mod aggregates;
pub mod answers;
pub mod avro_records;
pub mod commands;
pub mod csv_files;
pub mod expressions;
pub mod frames;
pub mod group_logs;
pub mod json_records;
pub mod keys;
pub mod positions;
pub mod protobuf_records;
pub mod raft_messages;
pub mod read_answers;
pub mod reads;
pub mod requests;
pub mod root_states;
pub mod row_batches;
pub mod schemas;
pub mod snapshots;
pub mod stored_rows;
pub mod tcp_messages;
pub mod texts;
pub mod values;
pub mod wal;

/// A seed input: its file name and its bytes.
pub type Seed = (&'static str, Vec<u8>);

/// A fuzz target.
pub struct Target {
    /// The name of its binary, and of its corpus directory.
    pub name: &'static str,
    /// Runs one input, and panics if an invariant is violated.
    pub run: fn(&[u8]),
    /// Generates its seed inputs.
    pub seeds: fn() -> Vec<Seed>,
}

macro_rules! targets {
    ($($name:ident),* $(,)?) => {
        /// All targets.
        pub const TARGETS: &[Target] =
            &[$(Target { name: stringify!($name), run: $name::run, seeds: $name::seeds }),*];
    };
}
targets!(
    aggregates,
    answers,
    avro_records,
    commands,
    csv_files,
    expressions,
    frames,
    group_logs,
    json_records,
    keys,
    positions,
    protobuf_records,
    raft_messages,
    read_answers,
    reads,
    requests,
    root_states,
    row_batches,
    schemas,
    snapshots,
    stored_rows,
    tcp_messages,
    texts,
    values,
    wal,
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_seed_passes_its_target() {
        for target in TARGETS {
            (target.run)(&[]);
            for (_, seed) in (target.seeds)() {
                (target.run)(&seed);
            }
        }
    }

    #[test]
    fn the_seeds_on_disk_are_those_that_are_made() {
        for target in TARGETS {
            for (name, seed) in (target.seeds)() {
                let path = format!("{}/corpus/{}/{name}", env!("CARGO_MANIFEST_DIR"), target.name);
                assert!(std::fs::read(&path).is_ok_and(|found| found == seed), "{path}: make the seeds again");
            }
        }
    }
}
