//! The end-to-end scenarios, in one folder per subject. The harness is in `tests/src`.
//!
//! They are linked into one binary so that they run in parallel: most of them wait for elections and timeouts, and
//! Cargo runs test binaries one at a time. A scenario must therefore not change process-wide state.

mod backup;
mod backup_faults;
mod backup_sources;
mod bad_configuration;
mod bad_peers;
mod bad_requests;
mod blocked_stderr;
mod change_stream;
mod checks;
mod closed_output;
mod command_line;
mod containers;
mod crash_loop;
mod cut_zones;
mod damaged_files;
mod definitions_in_files;
mod dump;
mod emptied_node;
mod extensions;
mod faults;
mod federation;
mod few_files;
mod frozen_programs;
mod full_disk;
mod full_memory;
mod grow_and_shrink;
mod hanging_disk;
mod heap_pages;
mod http_port;
mod keys_and_values;
mod leader_killed;
mod live_facts;
mod load_s3;
mod locked_code;
mod mirrors;
mod new_addresses;
mod next_command;
mod older_member;
mod own_files;
mod paused_leader;
mod pools;
mod power_off;
mod readme;
mod real_writers;
mod rebuilt_replica;
mod recovery;
mod redefinitions;
mod released_data;
mod renewed_certificates;
mod repartitions;
mod rolling_restart;
mod rolling_upgrade;
mod scan;
mod source_commands;
mod source_monitoring;
mod tokens;
mod two_of_three_killed;
mod two_programs;
mod two_teams;
mod without_certificate;
mod wrong_clocks;

/// The binary under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_stoa-under-test");

#[test]
fn every_test_file_is_declared_as_a_module() -> anyhow::Result<()> {
    for root in ["tests/tests/main.rs", "sim/tests/integration.rs", "store/tests/integration.rs"] {
        let path = stoa_tests::repository(root);
        let modules = std::fs::read_to_string(&path)?;
        for entry in std::fs::read_dir(path.with_file_name(""))? {
            let file = entry?.path();
            let Some(name) = file.file_name().and_then(|file| file.to_str()?.strip_suffix(".rs")) else { continue };
            let (line, is_binary) = (format!("mod {name};"), file == path || file.ends_with("store/tests/memory.rs"));
            assert!(is_binary || modules.lines().any(|has| has == line), "{root} lacks `{line}`");
        }
    }
    Ok(())
}
