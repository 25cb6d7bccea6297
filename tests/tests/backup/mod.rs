//! Backups and restores.

mod commands;
mod interruptions;
mod sources;
