//! Mutation testing for the checkers. Bugs are injected one at a time, and a designated checker must report each. A
//! report from another checker, a panic or a hang does not count.
//!
//! A bug is either a `stoa_env::planted!` condition in production code, which other builds compile out, or a simulated
//! environment that breaks one of Stoa's assumptions. Start reading at [`table`], which lists them. `detect` (only with
//! the feature `planted`) searches for the first seed in which the checker reports, and [`control`] repeats the same
//! seeds without the bug.
//!
//! `stoa-sim bugs` builds and starts a second binary, `stoa-sim-bugs`, so that a build with bugs never overwrites the
//! normal one. No other part of the simulator may depend on this module.

pub mod control;
#[cfg(feature = "planted")]
pub mod detect;
pub mod environments;
pub mod options;
pub mod report;
pub mod table;

use crate::checkers::Violation;
use crate::cluster::world::World;
use crate::plan::Plan;

/// An injected bug.
pub struct InjectedBug {
    /// Its name. For a bug in production code, it starts with the name of the `Bug` variant.
    pub name: &'static str,
    /// What the bug does, for the report and the manual.
    pub description: &'static str,
    /// The source file that contains it, or `world` for a bug in the simulated environment.
    pub place: &'static str,
    /// The name of the checker that must report it.
    pub checker: &'static str,
    /// How it is enabled.
    pub switch: Switch,
    /// The simulation that triggers it.
    pub trigger: Trigger,
}

/// How a bug is enabled.
pub enum Switch {
    /// By a condition in production code.
    Code(stoa_planted::Bug),
    /// By a condition in production code, in an environment that Stoa must tolerate without the bug.
    CodeAndWorld(stoa_planted::Bug, fn(&mut World)),
    /// By a change to the simulated environment, made before the machines start.
    World(fn(&mut World)),
}

impl Switch {
    /// The condition in production code, if the bug has one.
    pub fn code_bug(&self) -> Option<stoa_planted::Bug> {
        match self {
            Self::Code(code_bug) | Self::CodeAndWorld(code_bug, _) => Some(*code_bug),
            Self::World(_) => None,
        }
    }

    /// The change to the environment for a run with the bug (`on`) or for its control run.
    pub fn world(&self, on: bool) -> fn(&mut World) {
        match self {
            Self::CodeAndWorld(_, world) => *world,
            Self::World(world) if on => *world,
            Self::Code(_) | Self::World(_) => |_| {},
        }
    }
}

/// The kind of simulation that triggers a bug.
pub enum Trigger {
    /// Runs with a randomized plan.
    RandomPlan {
        /// Describes what the plan needs for the bug to have an effect.
        needs: &'static str,
        /// Adjusts the plan of a seed accordingly.
        adjust: fn(&mut Plan),
    },
    /// A scripted scenario, for situations that random runs rarely reach.
    Scenario(fn(u64) -> Vec<Violation>),
}

impl Trigger {
    /// A short description for the report.
    pub fn describe(&self) -> String {
        match self {
            Self::RandomPlan { needs, .. } => format!("random plan, needs {needs}"),
            Self::Scenario(_) => "scenario".into(),
        }
    }
}
