//! Limits how many extra requests a client may send. Unlimited hedging would double the load on a cluster that is
//! already slow, so a budget keeps hedges to a small share of all requests (Dean and Barroso, "The Tail at Scale",
//! 2013, suggest 5 %).

use stoa_env::planted;

/// The share of requests that may be hedges, in thousandths: 5 %. That is negligible for a node that is sized for the
/// loss of a zone (50 % more load).
pub const HEDGE_PER_MILLE: u64 = 50;

/// The most hedges that may be sent back to back. A client with a few hundred reads per second sends about this many
/// before a silent peer is ejected, so all of the first reads after the loss of a zone can be hedged.
pub const HEDGE_BURST: u64 = 20;

/// The cost of one hedge, in tokens.
const TOKEN: u64 = 1_000;

/// A token bucket that requests fill and hedges drain. It needs no clock, because its rate is a share of the traffic.
#[derive(Debug, Clone)]
pub struct HedgeBudget {
    tokens: u64,
    /// The cost of the hedges that were sent ahead of their share of the traffic. It limits nothing, but is kept
    /// independently of `tokens` so that tests can detect a bucket that lets too many hedges through.
    unearned: u64,
}

impl Default for HedgeBudget {
    fn default() -> Self {
        Self { tokens: HEDGE_BURST * TOKEN, unearned: 0 }
    }
}

impl HedgeBudget {
    /// Counts a request that is not a hedge.
    pub fn earn(&mut self) {
        self.tokens = (self.tokens + HEDGE_PER_MILLE).min(HEDGE_BURST * TOKEN);
        self.unearned = self.unearned.saturating_sub(HEDGE_PER_MILLE);
    }

    /// Pays for one extra request. Returns false if the budget is exhausted.
    #[must_use]
    pub fn spend(&mut self) -> bool {
        if self.tokens < TOKEN && !planted!(HedgeWithoutBudget) {
            return false;
        }
        self.tokens = self.tokens.saturating_sub(TOKEN);
        self.unearned += TOKEN;
        true
    }

    /// The number of hedges that were sent ahead of their share of the traffic, rounded up.
    pub fn spent(&self) -> u64 {
        self.unearned.div_ceil(TOKEN)
    }

    /// Asserts that the budget holds no more than the burst.
    pub fn check(&self) {
        assert!(self.tokens <= HEDGE_BURST * TOKEN, "the budget holds {} thousandths of a hedge", self.tokens);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_allowed_and_then_one_in_twenty() {
        let mut budget = HedgeBudget::default();
        let burst = (0..100).filter(|_| budget.spend()).count() as u64;
        assert_eq!(burst, HEDGE_BURST);
        assert_eq!(budget.spent(), HEDGE_BURST, "as many as may be, and no more");
        let mut hedges = 0;
        for _ in 0..10_000 {
            budget.earn();
            hedges += u64::from(budget.spend());
            budget.check();
            assert!(budget.spent() <= HEDGE_BURST);
        }
        assert_eq!(hedges, 10_000 * HEDGE_PER_MILLE / 1_000);
    }

    #[test]
    fn a_long_time_without_hedges_saves_no_more_than_the_burst() {
        let mut budget = HedgeBudget::default();
        (0..1_000_000).for_each(|_| budget.earn());
        budget.check();
        assert_eq!((0..100).filter(|_| budget.spend()).count() as u64, HEDGE_BURST);
    }
}
