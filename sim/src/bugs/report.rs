//! Prints the results of the injected bugs as a table or as JSON.

use serde_json::{Value, json};

use super::PlantedBug;
use super::table::BUGS;
use crate::checkers::Broken;

/// A violation, and the seed in which it occurred.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Told {
    /// The seed.
    pub seed: u64,
    /// The name of the checker.
    pub judge: String,
    /// What the checker found.
    pub what: String,
}

impl Told {
    /// Records a violation in `seed`.
    pub fn new(seed: u64, broken: &Broken) -> Self {
        Self { seed, judge: broken.judge.into(), what: broken.what.clone() }
    }

    fn json(&self) -> Value {
        json!({ "seed": self.seed, "judge": self.judge, "what": self.what })
    }

    fn parse(value: &Value) -> Option<Self> {
        let text = |name: &str| Some(value[name].as_str()?.to_owned());
        Some(Self { seed: value["seed"].as_u64()?, judge: text("judge")?, what: text("what")? })
    }
}

/// The results for one bug.
pub struct Hunted<'a> {
    /// The injected bug.
    pub bug: &'a PlantedBug,
    /// The first seed.
    pub from: u64,
    /// The number of consecutive seeds that were run with the bug.
    pub seeds: u64,
    /// The number of seeds that executed the bug's code.
    pub reached: u64,
    /// The number of seeds in which the designated checker reported.
    pub caught: u64,
    /// The number of seeds up to and including the first detection.
    pub needed: Option<u64>,
    /// Reports of other checkers in seeds where the designated one was silent, one per checker and seed.
    pub others: Vec<Told>,
    /// Violations in the control runs.
    pub clean: Vec<Told>,
}

impl<'a> Hunted<'a> {
    /// An empty result.
    pub fn new(bug: &'a PlantedBug, from: u64) -> Self {
        Self { bug, from, seeds: 0, reached: 0, caught: 0, needed: None, others: Vec::new(), clean: Vec::new() }
    }

    /// Encodes the result as the line that `stoa-sim-bugs` sends to `stoa-sim`.
    pub fn to_line(&self) -> String {
        let others: Vec<Value> = self.others.iter().map(Told::json).collect();
        let Self { bug, from, seeds, reached, caught, needed, .. } = self;
        json!({
            "name": bug.name, "from": from, "seeds": seeds, "reached": reached, "caught": caught, "needed": needed,
            "others": others,
        })
        .to_string()
    }

    /// Decodes the output of [`to_line`](Self::to_line).
    ///
    /// # Errors
    /// If the line is malformed or names an unknown bug.
    pub fn from_line(line: &str) -> Result<Hunted<'static>, String> {
        let parse = |value: Value| {
            let number = |name: &str| value[name].as_u64();
            let bug = BUGS.iter().find(|bug| value["name"] == bug.name)?;
            Some(Hunted {
                seeds: number("seeds")?,
                reached: number("reached")?,
                caught: number("caught")?,
                needed: number("needed"),
                others: value["others"].as_array()?.iter().filter_map(Told::parse).collect(),
                ..Hunted::new(bug, number("from")?)
            })
        };
        let value = serde_json::from_str(line).map_err(|error| format!("{error}: {line}"))?;
        parse(value).ok_or_else(|| format!("it tells of no bug: {line}"))
    }

    fn is_proof(&self) -> bool {
        self.needed.is_some() && self.clean.is_empty()
    }

    /// The command that reproduces the problem, if there is one: the first seed whose control run failed, or else all
    /// seeds if none of them caught the bug.
    pub fn replay(&self) -> Option<String> {
        let (from, seeds) = match self.clean.first() {
            Some(told) => (told.seed, 1),
            None if self.needed.is_none() => (self.from, self.seeds),
            None => return None,
        };
        let name = self.bug.name;
        Some(format!("cargo run --release -p stoa-sim -- bugs --only {name} --from {from} --seeds {seeds}"))
    }

    fn line(&self) -> String {
        let needed = self.needed.map_or("never".into(), |needed| needed.to_string());
        let Self { bug, seeds, reached, caught, .. } = self;
        let counts = format!("{needed:>5}  {caught:>3} of {seeds:>3}  {reached:>3}");
        let clean = if self.clean.is_empty() { "passes" } else { "FAILS" };
        format!("{:<22} {counts}  {clean}  {} [{}; {}]", bug.name, bug.judge, bug.place, bug.way.told())
    }
}

/// The results of all bugs. The table is printed row by row, and JSON at the end.
pub struct Report<'a> {
    json: bool,
    all: Vec<Hunted<'a>>,
}

impl<'a> Report<'a> {
    /// Prints the table header, unless the output is JSON.
    pub fn new(json: bool) -> Self {
        if !json {
            println!("{:<22} seeds   caught in  reached  clean   judge [place; way]", "bug");
        }
        Self { json, all: Vec::new() }
    }

    /// Adds the result of one bug.
    pub fn add(&mut self, hunted: Hunted<'a>) {
        const SHOWN: usize = 3;
        if !self.json {
            println!("{}", hunted.line());
            if hunted.needed.is_none() {
                for Told { seed, judge, what } in hunted.others.iter().take(SHOWN) {
                    println!("  seed {seed}, another judge, {judge}: {what}");
                }
            }
            for Told { seed, judge, what } in hunted.clean.iter().take(SHOWN) {
                println!("  seed {seed} WITHOUT THE BUG, {judge}: {what}");
            }
            hunted.replay().iter().for_each(|command| println!("  replay: {command}"));
        }
        self.all.push(hunted);
    }

    /// Prints the totals. Returns whether every bug was caught and every control run passed.
    pub fn end(self) -> bool {
        let caught = self.all.iter().filter(|hunted| hunted.needed.is_some()).count();
        let clean = self.all.iter().filter(|hunted| !hunted.clean.is_empty()).count();
        if self.json {
            let bugs: Vec<_> = self.all.iter().map(Hunted::json).collect();
            let sum = json!({ "planted": self.all.len(), "caught": caught, "clean_failed": clean, "bugs": bugs });
            println!("{sum:#}");
        } else {
            println!("{} planted, {caught} caught; the same seeds without the bug fail for {clean}", self.all.len());
        }
        self.all.iter().all(Hunted::is_proof)
    }
}

impl Hunted<'_> {
    fn json(&self) -> serde_json::Value {
        let PlantedBug { name, what, place, judge, way, .. } = self.bug;
        let told = |of: &[Told]| -> Vec<Value> { of.iter().map(Told::json).collect() };
        json!({
            "name": name,
            "what": what,
            "place": place,
            "judge": judge,
            "way": way.told(),
            "caught": self.needed.is_some(),
            "seeds_needed": self.needed,
            "seeds_run": self.seeds,
            "seeds_caught": self.caught,
            "seeds_reached": self.reached,
            "others": if self.needed.is_some() { Vec::new() } else { told(&self.others) },
            "clean": told(&self.clean),
            "replay": self.replay(),
        })
    }
}
