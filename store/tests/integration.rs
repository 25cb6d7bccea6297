//! The integration tests are one binary, so that the generic code they share is compiled once.

mod aggregates;
mod arrival;
mod cold;
mod deltas;
mod fixtures;
mod lane_orders;
mod layers;
mod model;
mod scan;
mod sections;
mod storage;
mod threads;
mod tidy;
mod transfer;
