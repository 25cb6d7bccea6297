//! A node's assembly under test: whole nodes in one process, with real files and a network in memory.

mod catalog;
mod cluster;
mod cuts;
mod drops;
mod errands;
mod expiry;
mod extensions;
mod federation;
mod fixture;
mod forming;
mod hosting;
mod lane_orders;
mod mixed;
mod newest;
mod on_demand;
mod pace;
mod placement;
mod reads;
mod records;
mod recovery;
mod repartitions;
mod root;
mod schemas;
mod sources;
mod tagged;
mod versions;
