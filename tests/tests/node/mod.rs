//! A node as a process: its configuration, resource limits, logs and HTTP port.

mod bad_configuration;
mod blocked_stderr;
mod containers;
mod development_build;
mod few_files;
mod heap_pages;
mod http_port;
mod locked_code;
mod source_monitoring;
