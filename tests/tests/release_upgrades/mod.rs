//! Tests that run the binaries of earlier releases. `.ci/run` skips this module by its name, and
//! `.ci/release upgrades` builds those binaries and runs it.

mod first_release;
mod first_release_cli;
mod older_member;
mod rolling_upgrade;
