//! Prints the results of the injected bugs as a table or as JSON.

use serde_json::{Value, json};

use super::InjectedBug;
use super::table::BUGS;
use crate::checkers::Violation;

/// A violation, and the seed in which it occurred.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeedViolation {
    /// The seed.
    pub seed: u64,
    /// The name of the checker.
    pub checker: String,
    /// What the checker found.
    pub message: String,
}

impl SeedViolation {
    /// Records a violation in `seed`.
    pub fn new(seed: u64, violation: &Violation) -> Self {
        Self { seed, checker: violation.checker.into(), message: violation.message.clone() }
    }

    fn json(&self) -> Value {
        json!({ "seed": self.seed, "judge": self.checker, "what": self.message })
    }

    fn parse(value: &Value) -> Option<Self> {
        let text = |name: &str| Some(value[name].as_str()?.to_owned());
        Some(Self { seed: value["seed"].as_u64()?, checker: text("judge")?, message: text("what")? })
    }
}

/// The results for one bug.
pub struct BugResult<'a> {
    /// The injected bug.
    pub bug: &'a InjectedBug,
    /// The first seed.
    pub from: u64,
    /// The number of consecutive seeds that were run with the bug.
    pub seeds: u64,
    /// The number of seeds that executed the bug's code.
    pub reached: u64,
    /// The number of seeds in which the designated checker reported.
    pub caught: u64,
    /// The number of seeds up to and including the first detection.
    pub seeds_needed: Option<u64>,
    /// Reports of other checkers in seeds where the designated one was silent, one per checker and seed.
    pub others: Vec<SeedViolation>,
    /// Violations in the control runs.
    pub control_violations: Vec<SeedViolation>,
}

impl<'a> BugResult<'a> {
    /// An empty result.
    pub fn new(bug: &'a InjectedBug, from: u64) -> Self {
        Self {
            bug,
            from,
            seeds: 0,
            reached: 0,
            caught: 0,
            seeds_needed: None,
            others: Vec::new(),
            control_violations: Vec::new(),
        }
    }

    /// Encodes the result as the line that `stoa-sim-bugs` sends to `stoa-sim`.
    pub fn to_line(&self) -> String {
        let others: Vec<Value> = self.others.iter().map(SeedViolation::json).collect();
        let Self { bug, from, seeds, reached, caught, seeds_needed, .. } = self;
        json!({
            "name": bug.name, "from": from, "seeds": seeds, "reached": reached, "caught": caught,
            "needed": seeds_needed, "others": others,
        })
        .to_string()
    }

    /// Decodes the output of [`to_line`](Self::to_line).
    ///
    /// # Errors
    /// If the line is malformed or names an unknown bug.
    pub fn from_line(line: &str) -> Result<BugResult<'static>, String> {
        let parse = |value: Value| {
            let number = |name: &str| value[name].as_u64();
            let bug = BUGS.iter().find(|bug| value["name"] == bug.name)?;
            Some(BugResult {
                seeds: number("seeds")?,
                reached: number("reached")?,
                caught: number("caught")?,
                seeds_needed: number("needed"),
                others: value["others"].as_array()?.iter().filter_map(SeedViolation::parse).collect(),
                ..BugResult::new(bug, number("from")?)
            })
        };
        let value = serde_json::from_str(line).map_err(|error| format!("{error}: {line}"))?;
        parse(value).ok_or_else(|| format!("it tells of no bug: {line}"))
    }

    fn has_passed(&self) -> bool {
        self.seeds_needed.is_some() && self.control_violations.is_empty()
    }

    /// The command that reproduces the problem, if there is one: the first seed whose control run failed, or else all
    /// seeds if none of them caught the bug.
    pub fn replay(&self) -> Option<String> {
        let (from, seeds) = match self.control_violations.first() {
            Some(failure) => (failure.seed, 1),
            None if self.seeds_needed.is_none() => (self.from, self.seeds),
            None => return None,
        };
        let name = self.bug.name;
        Some(format!("cargo run --release -p stoa-sim -- bugs --only {name} --from {from} --seeds {seeds}"))
    }

    fn line(&self) -> String {
        let seeds_needed = self.seeds_needed.map_or("never".into(), |seeds_needed| seeds_needed.to_string());
        let Self { bug, seeds, reached, caught, .. } = self;
        let counts = format!("{seeds_needed:>5}  {caught:>3} of {seeds:>3}  {reached:>3}");
        let control = if self.control_violations.is_empty() { "passes" } else { "FAILS" };
        format!("{:<22} {counts}  {control}  {} [{}; {}]", bug.name, bug.checker, bug.place, bug.trigger.describe())
    }
}

/// The results of all bugs. The table is printed row by row, and JSON at the end.
pub struct Report<'a> {
    json: bool,
    all: Vec<BugResult<'a>>,
}

impl<'a> Report<'a> {
    /// Prints the table header, unless the output is JSON.
    pub fn new(json: bool) -> Self {
        if !json {
            println!("{:<22} seeds   caught in  reached  control checker [file; trigger]", "bug");
        }
        Self { json, all: Vec::new() }
    }

    /// Adds the result of one bug.
    pub fn add(&mut self, result: BugResult<'a>) {
        const SHOWN: usize = 3;
        if !self.json {
            println!("{}", result.line());
            if result.seeds_needed.is_none() {
                for SeedViolation { seed, checker, message } in result.others.iter().take(SHOWN) {
                    println!("  seed {seed}, another checker, {checker}: {message}");
                }
            }
            for SeedViolation { seed, checker, message } in result.control_violations.iter().take(SHOWN) {
                println!("  seed {seed} WITHOUT THE BUG, {checker}: {message}");
            }
            result.replay().iter().for_each(|command| println!("  replay: {command}"));
        }
        self.all.push(result);
    }

    /// Prints the totals. Returns whether every bug was caught and every control run passed.
    pub fn end(self) -> bool {
        let caught = self.all.iter().filter(|result| result.seeds_needed.is_some()).count();
        let control_failures = self.all.iter().filter(|result| !result.control_violations.is_empty()).count();
        if self.json {
            let bugs: Vec<_> = self.all.iter().map(BugResult::json).collect();
            let sum =
                json!({ "planted": self.all.len(), "caught": caught, "clean_failed": control_failures, "bugs": bugs });
            println!("{sum:#}");
        } else {
            println!("{} injected, {caught} caught; control runs fail for {control_failures}", self.all.len());
        }
        self.all.iter().all(BugResult::has_passed)
    }
}

impl BugResult<'_> {
    fn json(&self) -> serde_json::Value {
        let InjectedBug { name, description, place, checker, trigger, .. } = self.bug;
        let to_json =
            |violations: &[SeedViolation]| -> Vec<Value> { violations.iter().map(SeedViolation::json).collect() };
        json!({
            "name": name,
            "what": description,
            "place": place,
            "judge": checker,
            "way": trigger.describe(),
            "caught": self.seeds_needed.is_some(),
            "seeds_needed": self.seeds_needed,
            "seeds_run": self.seeds,
            "seeds_caught": self.caught,
            "seeds_reached": self.reached,
            "others": if self.seeds_needed.is_some() { Vec::new() } else { to_json(&self.others) },
            "clean": to_json(&self.control_violations),
            "replay": self.replay(),
        })
    }
}
