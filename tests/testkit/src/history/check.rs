//! The complete check: search for an order by revisions, fall back to values only, and then check
//! the watches.

use super::by_values::{self, ValuesResult};
use super::compile::{Compiled, compile};
use super::evidence::Evidence;
use super::explain::Explainer;
use super::log::RevisionLog;
use super::op::{NormalizedOp, OpIndex};
use super::record::History;
use super::result::{CheckResult, RawViolation, Stats, ViolationKind};
use super::search::{DeadEnd, OrderSearch, Placed, SearchResult};
use super::shrink::shrink;
use super::watches;

/// The default limit of visited states.
pub const BUDGET_DEFAULT: usize = 1_000_000;

/// The limit of states for a search by revisions if conditions compare revisions, but no answer
/// reports one that could guide the search.
const UNGUIDED_BUDGET: usize = 20_000;

/// Checks histories.
#[derive(Debug, Clone, Copy)]
pub struct Checker {
    budget: usize,
}

impl Default for Checker {
    fn default() -> Self {
        Self { budget: BUDGET_DEFAULT }
    }
}

impl Checker {
    /// Creates a checker that visits at most [`BUDGET_DEFAULT`] states in each search.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Limits each search to `states` states. If they are not enough, the result is
    /// [`CheckResult::Undecided`].
    pub fn budget(mut self, states: usize) -> Self {
        self.budget = states;
        self
    }

    /// Checks that an order of the operations explains every answer, that requests sent several
    /// times under one id happened once, and that the watches delivered what they guarantee.
    ///
    /// The history must contain all writes to the store, except those before it
    /// ([`History::initial`]).
    #[must_use]
    pub fn check(&self, history: &History) -> CheckResult {
        match CheckRun::new(history, self.budget).and_then(CheckRun::decide) {
            Ok(result) => result,
            Err(finding) => CheckResult::Violation(Box::new(finding.into_violation(history))),
        }
    }
}

/// The check of one history. Its steps return a violation as their error.
struct CheckRun<'a> {
    history: &'a History,
    compiled: Compiled,
    /// The evidence of the operations alone, without that of the watches.
    evidence: Evidence,
    budget: usize,
    stats: Stats,
}

impl<'a> CheckRun<'a> {
    fn new(history: &'a History, budget: usize) -> Result<Self, RawViolation> {
        let compiled = compile(history)?;
        let evidence = Evidence::gather(&compiled);
        let stats = Stats {
            operations: history.operations.len(),
            unknown: compiled.ops.iter().filter(|op| !op.is_answered()).count(),
            events: history.watches.iter().map(|watch| watch.events.len()).sum(),
            ..Stats::default()
        };
        Ok(Self { history, compiled, evidence, budget, stats })
    }

    fn decide(mut self) -> Result<CheckResult, RawViolation> {
        let reports_revisions = self.compiled.ops.iter().any(NormalizedOp::reports_revisions);
        let compares_revisions = self.compiled.ops.iter().any(NormalizedOp::compares_revisions);
        if !reports_revisions && !compares_revisions {
            return self.decide_by_values();
        }

        // No order gives two writes the same revision, so there is nothing to search for.
        if self.evidence.duplicate.is_some() {
            return Err(self.explain_revisions(DeadEnd::default()));
        }

        let budget = if reports_revisions { self.budget } else { self.budget.min(UNGUIDED_BUDGET) };
        match self.search_by_revisions(budget) {
            SearchResult::Order(order) => self.decide_with_order(&order),
            SearchResult::NoOrder(dead_end) => Err(self.explain_revisions(dead_end)),

            // The values may still show a violation. If not, the reported revisions are unverified.
            SearchResult::OutOfBudget => match self.decide_by_values()? {
                CheckResult::Valid(stats) if reports_revisions => Ok(CheckResult::Undecided(stats)),
                result => Ok(result),
            },
        }
    }

    /// Searches for an order that explains revisions and versions as well as values.
    fn search_by_revisions(&mut self, budget: usize) -> SearchResult {
        let mut search_with = |evidence: &Evidence| {
            let all_ops = 0..self.compiled.ops.len() as OpIndex;
            let mut search = OrderSearch::new(&self.compiled, all_ops, Some(evidence));
            let result = search.run(budget);
            self.stats.states += search.states;
            result
        };

        // Watches tell which operation made a revision, so first search with their help.
        if !self.history.watches.is_empty() {
            let mut with_watches = Evidence::gather(&self.compiled);
            with_watches.add_watches(self.history, &self.compiled);

            let result = search_with(&with_watches);
            if matches!(result, SearchResult::Order(_)) {
                return result;
            }
        }

        // Search without the watches, because a faulty one can rule out the correct order. If there
        // is an order now, `watches::check` compares them with it and names the fault.
        search_with(&self.evidence)
    }

    /// Finishes the check of a history whose operations `order` explains.
    fn decide_with_order(&self, order: &[Placed]) -> Result<CheckResult, RawViolation> {
        let log = RevisionLog::replay(&self.compiled, order);
        watches::check(self.history, &self.compiled, Some(&log))?;

        let unanswered = order.iter().filter(|placed| !self.compiled.op(placed.op).is_answered());
        Ok(CheckResult::Valid(Stats { happened: unanswered.count(), ..self.stats }))
    }

    fn decide_by_values(mut self) -> Result<CheckResult, RawViolation> {
        match by_values::check(&self.compiled, self.budget) {
            ValuesResult::Explained { states } => {
                self.stats.states += states;
                watches::check(self.history, &self.compiled, None)?;
                Ok(CheckResult::Valid(self.stats))
            }
            ValuesResult::OutOfBudget { states } => {
                self.stats.states += states;
                Ok(CheckResult::Undecided(self.stats))
            }
            ValuesResult::Unexplained(ops) => Err(self.explain_values(&ops)),
        }
    }

    /// Returns the smallest contradiction that a rule of `explain.rs` finds.
    fn contradiction(&self) -> Option<RawViolation> {
        Explainer { history: self.history, compiled: &self.compiled, evidence: &self.evidence }
            .contradiction()
    }

    /// Explains why there is no order by revisions, as specifically as possible.
    fn explain_revisions(self, dead_end: DeadEnd) -> RawViolation {
        if let Some(finding) = self.contradiction() {
            return finding;
        }
        if let ValuesResult::Unexplained(ops) = by_values::check(&self.compiled, self.budget) {
            return self.explain_values(&ops);
        }

        // All that is left to show is where the search got stuck.
        let revision = dead_end.revision;
        let mut ops = dead_end.unplaced;
        ops.extend(self.evidence.writer_of.get(&(revision + 1)));

        let reason = format!(
            "an order explains the values, but none the revisions and versions: the longest ends \
             after revision {revision}, where none of these fits"
        );
        RawViolation::new(ViolationKind::Revision, self.compiled.sources(&ops), reason)
    }

    /// Explains why no order explains the values of `ops`, with as few operations as possible.
    fn explain_values(mut self, ops: &[OpIndex]) -> RawViolation {
        // The rules run first, because shrinking overwrites the end times of operations.
        let contradiction = self.contradiction();

        let fewest = shrink(&mut self.compiled, ops);
        let sources = self.compiled.sources(&fewest);

        match contradiction {
            Some(finding) if finding.operations.len() <= sources.len() => finding,
            _ => {
                let reason = "no order of these operations explains their answers".into();
                RawViolation::new(ViolationKind::Order, sources, reason)
            }
        }
    }
}
