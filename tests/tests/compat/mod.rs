//! What a user of an earlier release relies on. These tests need no earlier binary, unlike `release_upgrades`.

mod documented_api;
mod released_data;
