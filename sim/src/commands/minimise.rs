//! `stoa-sim minimise`: shrinks the plan of a failing seed while the same checker still reports a violation.

use stoa_sim::plan::Plan;
use stoa_sim::run::{RunHooks, run};

use super::options::Overrides;
use super::report::replay;

/// The maximum number of runs in one search, which bounds its time.
const RUNS_MAX: u32 = 200;

struct Search {
    seed: u64,
    checker: &'static str,
    runs: u32,
    best: Overrides,
}

/// Prints the smallest failing plan that it finds. Returns false if the seed does not fail.
pub fn minimise(seed: u64, given: Overrides) -> std::io::Result<bool> {
    let Some(checker) = first_failed_checker(given.plan(seed)?)? else {
        println!("seed {seed} violates no invariant");
        return Ok(false);
    };
    println!("seed {seed} violates an invariant: {checker}");
    let mut search = Search { seed, checker, runs: 1, best: given };
    search.fewer_faults()?;
    search.shorter()?;
    for change in [
        (|best| Overrides { no_moves: true, ..best }) as fn(Overrides) -> Overrides,
        |best| Overrides { no_placement: true, ..best },
        |best| Overrides { work: Some("none".into()), ..best },
        |best| Overrides { overlap: Some(1), ..best },
        |best| Overrides { partitions: Some(1), ..best },
        |best| Overrides { clients: Some(1), ..best },
    ] {
        let smaller = change(search.best.clone());
        search.try_plan(smaller)?;
    }
    // With fewer clients or partitions, more faults may have become unnecessary.
    search.fewer_faults()?;
    println!("{}\n{} runs; {}", search.best.plan(seed)?, search.runs, replay(seed, &search.best));
    Ok(true)
}

impl Search {
    fn fewer_faults(&mut self) -> std::io::Result<()> {
        let all = self.best.plan(self.seed)?.faults;
        for kind in &all {
            let left: Vec<_> = self.best.plan(self.seed)?.faults.into_iter().filter(|other| other != kind).collect();
            self.try_plan(self.best.with_faults(&left))?;
        }
        Ok(())
    }

    fn shorter(&mut self) -> std::io::Result<()> {
        loop {
            let seconds = self.best.plan(self.seed)?.chaos.as_secs();
            let shorter = Overrides { chaos_s: Some(seconds * 3 / 4), ..self.best.clone() };
            if seconds < 4 || !self.try_plan(shorter)? {
                return Ok(());
            }
        }
    }

    /// Runs a smaller plan. If the same checker still fails, keeps the plan and returns true.
    fn try_plan(&mut self, smaller: Overrides) -> std::io::Result<bool> {
        if self.runs >= RUNS_MAX || smaller == self.best {
            return Ok(false);
        }
        self.runs += 1;
        let outcome = run(smaller.plan(self.seed)?, None, &RunHooks::default())?;
        let fails = outcome.violations.iter().any(|violation| violation.checker == self.checker);
        println!("  {}:{}", if fails { "still" } else { "not  " }, smaller.args());
        if fails {
            self.best = smaller;
        }
        Ok(fails)
    }
}

fn first_failed_checker(plan: Plan) -> std::io::Result<Option<&'static str>> {
    let outcome = run(plan, None, &RunHooks::default())?;
    Ok(outcome.violations.first().map(|violation| violation.checker))
}
