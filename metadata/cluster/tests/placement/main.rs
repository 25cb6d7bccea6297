//! Health, lifecycle, planning and capacity, on the real state machine with modeled nodes.

#![cfg(test)]

mod capacity;
mod health;
mod lifecycle;
mod model;
mod planner;
mod sizing;
