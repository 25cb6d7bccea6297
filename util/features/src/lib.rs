//! Makes different builds select the same features of third-party crates. This crate has no code: read its manifest.
//!
//! Cargo selects the features of a dependency from the packages that a command builds. If two commands differ in one
//! feature of, say, tokio, the second compiles tokio again, and then every crate that depends on it. A package avoids
//! that by depending on this crate, which selects the union.
//!
//! The client, the protocol and `stoa-env` must not depend on it, so that applications get no extra features.
//!
//! After changing a dependency, run `util/features/check`. It lists the features that the manifest lacks.
