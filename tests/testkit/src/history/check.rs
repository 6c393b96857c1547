//! The complete check: search for an order by revisions, then by values only, then check the watches.

use super::compile::{Compiled, Op, compile};
use super::evidence::Evidence;
use super::explain::Explainer;
use super::general::{self, ValuesResult};
use super::log::RevisionLog;
use super::record::History;
use super::result::{CheckResult, Finding, Stats, ViolationKind};
use super::search::{Placed, Search, SearchResult};
use super::watches;

/// The default limit of visited states.
pub const BUDGET_DEFAULT: usize = 1_000_000;

/// The limit of states for a search by revisions if none were reported, but some were compared.
const UNREPORTED_BUDGET: usize = 20_000;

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

    /// Checks `history`: an order of its operations explains every answer, requests sent several times under
    /// one id happened once, and its watches delivered what they guarantee.
    ///
    /// The history must contain all writes to the store, except those before it ([`History::initial`]).
    #[must_use]
    pub fn check(&self, history: &History) -> CheckResult {
        match self.run(history) {
            Ok(result) => result,
            Err(violation) => CheckResult::Violation(Box::new(violation.explained(history))),
        }
    }

    fn run(self, history: &History) -> Result<CheckResult, Finding> {
        let compiled = compile(history)?;
        let mut stats = Stats {
            operations: history.operations.len(),
            unknown: compiled.ops.iter().filter(|op| !op.must_happen()).count(),
            events: history.watches.iter().map(|watch| watch.events.len()).sum(),
            ..Stats::default()
        };
        let evidence = Evidence::gather(&compiled);
        let reported = compiled.ops.iter().any(Op::reports_revisions);
        let compared = compiled.ops.iter().any(Op::compares_revisions);
        if !reported && !compared {
            return self.by_values(history, compiled, &evidence, stats);
        }
        if evidence.duplicate.is_some() {
            return Err(explain(history, compiled, &evidence, None, self.budget));
        }
        let budget = if reported { self.budget } else { self.budget.min(UNREPORTED_BUDGET) };
        let result = Self { budget }.by_revisions(history, &compiled, &evidence, &mut stats);
        match result {
            SearchResult::Order(order) => {
                let happened = |placed: &&Placed| !compiled.ops[placed.op as usize].must_happen();
                stats.happened = order.iter().filter(happened).count();
                watches::check(history, &compiled, Some(&RevisionLog::replay(&compiled, &order)))?;
                Ok(CheckResult::Valid(stats))
            }
            SearchResult::NoOrder { revision, left } => {
                Err(explain(history, compiled, &evidence, Some((revision, left)), self.budget))
            }
            SearchResult::OutOfBudget => {
                match self.by_values(history, compiled, &evidence, stats)? {
                    CheckResult::Valid(stats) if reported => Ok(CheckResult::Undecided(stats)),
                    other => Ok(other),
                }
            }
        }
    }

    /// Searches for an order by revisions. Watches help to identify which operation made a revision. If there
    /// is no order with their help, the order without it shows what they delivered wrong.
    fn by_revisions(
        self,
        history: &History,
        compiled: &Compiled,
        evidence: &Evidence,
        stats: &mut Stats,
    ) -> SearchResult {
        let mut search = |evidence: &Evidence| {
            let mut search = Search::new(compiled, 0..compiled.ops.len() as u32, Some(evidence));
            let result = search.run(self.budget);
            stats.states += search.states;
            result
        };
        if !history.watches.is_empty() {
            let mut helped = Evidence::gather(compiled);
            helped.add_watches(history, compiled);
            let result = search(&helped);
            if matches!(result, SearchResult::Order(_)) {
                return result;
            }
        }
        search(evidence)
    }

    fn by_values(
        self,
        history: &History,
        compiled: Compiled,
        evidence: &Evidence,
        mut stats: Stats,
    ) -> Result<CheckResult, Finding> {
        match general::check(&compiled, self.budget, &mut stats.states) {
            ValuesResult::Unexplained(ops) => Err(unexplained(history, compiled, evidence, &ops)),
            ValuesResult::OutOfBudget => Ok(CheckResult::Undecided(stats)),
            ValuesResult::Explained => {
                watches::check(history, &compiled, None)?;
                Ok(CheckResult::Valid(stats))
            }
        }
    }
}

/// Explains why no order by revisions exists.
fn explain(
    history: &History,
    compiled: Compiled,
    evidence: &Evidence,
    end: Option<(u64, Vec<u32>)>,
    budget: usize,
) -> Finding {
    let explainer = Explainer { history, compiled: &compiled, evidence };
    if let Some(violation) = explainer.contradiction() {
        return violation;
    }
    if let ValuesResult::Unexplained(ops) = general::check(&compiled, budget, &mut 0) {
        return unexplained(history, compiled, evidence, &ops);
    }
    let (revision, left) = end.unwrap_or_default();
    let next = evidence.writer_of.get(&(revision + 1));
    let sources = left.iter().chain(next).flat_map(|op| &compiled.ops[*op as usize].sources);
    let reason = format!(
        "an order explains the values, but none the revisions and versions: the longest ends after \
         revision {revision}, where none of these fits"
    );
    Finding::new(ViolationKind::Revision, sources.copied().collect(), reason)
}

/// Finds a small part of `ops` that no order of values explains.
fn unexplained(
    history: &History,
    mut compiled: Compiled,
    evidence: &Evidence,
    ops: &[u32],
) -> Finding {
    let explainer = Explainer { history, compiled: &compiled, evidence };
    let rule = explainer.contradiction();
    let ops = general::fewest(&mut compiled, ops);
    let sources = ops.iter().flat_map(|op| compiled.ops[*op as usize].sources.iter().copied());
    let reason = "no order of these operations explains their answers".into();
    let searched = Finding::new(ViolationKind::Order, sources.collect(), reason);
    match rule {
        Some(rule) if rule.operations.len() <= searched.operations.len() => rule,
        _ => searched,
    }
}
