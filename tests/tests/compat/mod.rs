//! Applications and data of earlier releases. These tests need no earlier binary, unlike `release_upgrades`.

mod frozen_applications;
mod released_data;
