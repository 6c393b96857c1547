//! The state machine of a node's process: one enum, one transition function, no effects.
//!
//! ```text
//!             start                   responds
//!   Stopped ---------> Starting ------------------> Running <----> Unhealthy
//!      ^  ^               | exits                      |  exits       |
//!      |  |               v                            v              |
//!      |  +--- stop -- Crashed (back-off, then Starting again) <------+
//!      |                  | exits as a removed member, at any time
//!      +-- exits --- Stopping <-- stop                 +-----> Removed
//! ```
//!
//! A node that exits unexpectedly is restarted after a back-off that doubles up to a maximum.
//!
//! A node that keeps failing stays down until it is started on request. More attempts would only
//! bury the reason in the log, and a replica that halts because of its files does not recover.
//!
//! External causes do not count towards that limit, and are retried indefinitely: a signal says
//! nothing about the node, and a full disk may be freed at any time.

use super::process::ExitReason;
use axon_core::serve::Backoff;
use axon_server::exit_code;
use std::io;
use std::time::Duration;

/// After a process has responded for this long, its failures to start are forgotten. A replica that
/// halts because of its files does so much earlier.
pub const SETTLED_AFTER: Duration = Duration::from_secs(5);

/// After this long without a fault, earlier faults are forgotten.
pub const FAULTLESS_AFTER: Duration = Duration::from_mins(10);

/// How long a process may take to stop before it is killed.
pub const STOP_GRACE: Duration = axon_core::serve::SHUTDOWN_GRACE;

/// Consecutive failures, without having settled, after which a node stays down.
pub const FAILURES_MAX: u32 = 10;

/// Consecutive halts after which a node stays down, whether it had settled or not.
pub const FAULTS_MAX: u32 = 5;

/// The delay before a restart after an unexpected exit.
const RESTART_BACKOFF: Backoff =
    Backoff { min: Duration::from_millis(500), max: Duration::from_secs(30) };

/// The failures of a node since it last ran for a while.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CrashHistory {
    /// Consecutive unexpected exits.
    pub exits: u32,
    /// Those of them that the node itself caused.
    pub own: u32,
    /// Consecutive halts. [`SETTLED_AFTER`] does not clear these.
    pub faults: u32,
}

/// The phase of a node's process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ProcessPhase {
    /// Stopped on request, or not started yet.
    #[default]
    Stopped,
    /// The process is running but has not responded yet.
    Starting { failures: CrashHistory },
    /// The process is running and responding.
    Running { failures: CrashHistory },
    /// The process is running but has stopped responding.
    Unhealthy { failures: CrashHistory },
    /// The process was asked to stop and has not exited yet.
    Stopping {
        /// Whether it is started again afterwards.
        again: bool,
    },
    /// The process exited unexpectedly.
    Crashed {
        failures: CrashHistory,
        /// Whether it is restarted after a back-off, or only on request.
        again: bool,
    },
    /// The node was removed from the cluster and is not restarted.
    Removed,
}

/// Why a process exited unexpectedly, as far as it matters for the next phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitCause {
    Removed,
    /// The replica halted after a fault.
    Fault,
    DiskFull,
    /// An external signal, resource exhaustion, or an unknown cause.
    External,
    /// Any other failure, including a failed start.
    Failed,
}

impl ExitCause {
    /// Classifies the exit of a process.
    pub fn of(exit: ExitReason) -> Self {
        match exit {
            ExitReason::Code(exit_code::REMOVED) => Self::Removed,
            ExitReason::Code(exit_code::DISK_FULL) => Self::DiskFull,
            ExitReason::Code(exit_code::HALTED) => Self::Fault,
            ExitReason::Signal(signal) if ENDING_SIGNALS.contains(&signal) => Self::External,
            ExitReason::Code(exit_code::SHORTAGE) | ExitReason::Unknown => Self::External,
            ExitReason::Code(_) | ExitReason::Signal(_) => Self::Failed,
        }
    }

    /// Classifies the error of a process that could not be started.
    pub fn of_start(error: &io::Error) -> Self {
        Self::of(ExitReason::Code(exit_code::of(error)))
    }
}

/// SIGHUP, SIGINT, SIGKILL and SIGTERM. Other signals, such as SIGABRT, count as failures of the
/// node.
const ENDING_SIGNALS: [i32; 4] = [1, 2, 9, 15];

/// An input of the state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    Start,
    Stop,
    /// A process that an earlier launcher left was found.
    Adopted,
    /// The adopted process is not this node's, and must not be signaled.
    Disowned,
    ProbeSucceeded,
    ProbeFailed,
    /// The process exited unexpectedly, or could not be started.
    Ended(ExitCause),
    TimerExpired,
}

/// What the task must do now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Output {
    None,
    /// Start a process; report [`Input::Ended`] if that fails.
    Spawn,
    /// Ask the process to stop, and report [`Input::TimerExpired`] after [`STOP_GRACE`].
    Terminate,
    Kill,
    /// Report [`Input::TimerExpired`] after this time.
    Wait(Duration),
}

impl ProcessPhase {
    /// Its name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Starting { .. } => "starting",
            Self::Running { .. } => "running",
            Self::Unhealthy { .. } => "unhealthy",
            Self::Stopping { .. } => "stopping",
            Self::Crashed { .. } => "crashed",
            Self::Removed => "removed",
        }
    }

    /// Returns the number of unexpected exits in a row.
    pub const fn failures(self) -> u32 {
        match self {
            Self::Starting { failures }
            | Self::Running { failures }
            | Self::Unhealthy { failures }
            | Self::Crashed { failures, .. } => failures.exits,
            Self::Stopped | Self::Stopping { .. } | Self::Removed => 0,
        }
    }
}

impl CrashHistory {
    /// Returns the counts after one more unexpected exit.
    fn after(self, end: ExitCause) -> Self {
        let exits = self.exits.saturating_add(1);
        let own = self.own + u32::from(matches!(end, ExitCause::Fault | ExitCause::Failed));
        // Another failure of the node ends a series of faults. An external cause neither ends nor
        // extends it.
        let faults = match end {
            ExitCause::Fault => self.faults + 1,
            ExitCause::DiskFull | ExitCause::External => self.faults,
            ExitCause::Failed | ExitCause::Removed => 0,
        };
        Self { exits, own, faults }
    }

    fn keeps_failing(self) -> bool {
        self.own >= FAILURES_MAX || self.faults >= FAULTS_MAX
    }

    /// Returns the timer after which a running node's counts [`decay`](Self::decay), if it has any.
    fn decay_timer(self) -> Output {
        if self.exits > 0 {
            Output::Wait(SETTLED_AFTER)
        } else if self.faults > 0 {
            Output::Wait(FAULTLESS_AFTER)
        } else {
            Output::None
        }
    }

    /// Forgets failures in two stages: first the exits, and after the next timer the faults.
    fn decay(self) -> Self {
        let faults = if self.exits > 0 { self.faults } else { 0 };
        Self { faults, ..Self::default() }
    }
}

/// Returns the transition after an unexpected exit.
fn ended(before: CrashHistory, end: ExitCause) -> (ProcessPhase, Output) {
    let failures = before.after(end);
    match end {
        ExitCause::Removed => (ProcessPhase::Removed, Output::None),
        ExitCause::DiskFull => {
            (ProcessPhase::Crashed { failures, again: true }, Output::Wait(RESTART_BACKOFF.max))
        }
        ExitCause::Fault | ExitCause::Failed if failures.keeps_failing() => {
            (ProcessPhase::Crashed { failures, again: false }, Output::None)
        }
        ExitCause::Fault | ExitCause::Failed | ExitCause::External => (
            ProcessPhase::Crashed { failures, again: true },
            Output::Wait(RESTART_BACKOFF.delay(failures.exits)),
        ),
    }
}

/// Returns the next phase after `input`, and what to do.
#[allow(clippy::match_same_arms, reason = "arms are grouped by event, not by result")]
pub fn next(phase: ProcessPhase, input: Input) -> (ProcessPhase, Output) {
    use ProcessPhase::{Crashed, Running, Starting, Stopped, Stopping, Unhealthy};
    let fresh = CrashHistory::default();

    match (phase, input) {
        // Starting.
        (Stopped, Input::Start) => (Starting { failures: fresh }, Output::Spawn),
        // A request skips the back-off: the cause may have been fixed.
        (Crashed { failures, again: true }, Input::Start | Input::TimerExpired) => {
            (Starting { failures }, Output::Spawn)
        }
        // A node that was given up gets all its attempts again.
        (Crashed { again: false, .. }, Input::Start) => {
            (Starting { failures: fresh }, Output::Spawn)
        }
        (Stopping { .. }, Input::Start) => (Stopping { again: true }, Output::None),
        (Stopped, Input::Adopted) => (Starting { failures: fresh }, Output::None),

        // Stopping.
        (Starting { .. } | Running { .. } | Unhealthy { .. }, Input::Stop) => {
            (Stopping { again: false }, Output::Terminate)
        }
        (Stopping { .. }, Input::Stop) => (Stopping { again: false }, Output::None),
        (Crashed { .. }, Input::Stop) => (Stopped, Output::None),
        (Stopping { again }, Input::TimerExpired) => (Stopping { again }, Output::Kill),
        (
            Starting { .. } | Running { .. } | Unhealthy { .. } | Stopping { .. },
            Input::Disowned,
        ) => (Stopped, Output::None),

        // Probes, and the decay of failures.
        (Starting { failures } | Unhealthy { failures }, Input::ProbeSucceeded) => {
            (Running { failures }, failures.decay_timer())
        }
        (Running { failures }, Input::ProbeFailed) => (Unhealthy { failures }, Output::None),
        (Running { failures }, Input::TimerExpired) => {
            let failures = failures.decay();
            (Running { failures }, failures.decay_timer())
        }

        // Exits.
        (Stopping { again: true }, Input::Ended(_)) => {
            (Starting { failures: fresh }, Output::Spawn)
        }
        (Stopping { again: false }, Input::Ended(_)) => (Stopped, Output::None),
        (
            Starting { failures } | Running { failures } | Unhealthy { failures },
            Input::Ended(end),
        ) => ended(failures, end),

        // The rest changes nothing: the phase is already as requested, or the event is late.
        (phase, _) => (phase, Output::None),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use ProcessPhase::{Crashed, Removed, Running, Starting, Stopped, Stopping, Unhealthy};
    use rustix::io::Errno;

    const FRESH: CrashHistory = failed(0);
    const FAILED: Input = Input::Ended(ExitCause::Failed);

    /// So many ordinary failures in a row.
    pub(crate) const fn failed(exits: u32) -> CrashHistory {
        CrashHistory { exits, own: exits, faults: 0 }
    }

    type Row = (ProcessPhase, Input, ProcessPhase, Output);

    fn check(table: &[Row]) {
        for (phase, input, then, output) in table {
            assert_eq!(next(*phase, *input), (*then, *output), "{input:?} in {phase:?}");
        }
    }

    const fn crashed(row: u32) -> ProcessPhase {
        Crashed { failures: failed(row), again: true }
    }

    const GIVEN_UP: ProcessPhase = Crashed { failures: failed(10), again: false };

    #[test]
    fn requests_are_served_in_every_phase() {
        let two = failed(2);
        let fresh = Starting { failures: FRESH };
        let stopping = Stopping { again: false };
        let again = Stopping { again: true };

        check(&[
            (Stopped, Input::Start, fresh, Output::Spawn),
            (Starting { failures: two }, Input::Start, Starting { failures: two }, Output::None),
            (stopping, Input::Start, again, Output::None),
            (crashed(3), Input::Start, Starting { failures: failed(3) }, Output::Spawn),
            (GIVEN_UP, Input::Start, fresh, Output::Spawn),
            (Removed, Input::Start, Removed, Output::None),
            (Stopped, Input::Stop, Stopped, Output::None),
            (fresh, Input::Stop, stopping, Output::Terminate),
            (Running { failures: FRESH }, Input::Stop, stopping, Output::Terminate),
            (Unhealthy { failures: two }, Input::Stop, stopping, Output::Terminate),
            (again, Input::Stop, stopping, Output::None),
            (crashed(3), Input::Stop, Stopped, Output::None),
            (GIVEN_UP, Input::Stop, Stopped, Output::None),
            (Removed, Input::Stop, Removed, Output::None),
        ]);
    }

    #[test]
    fn events_change_the_phase() {
        let wait = |ms| Output::Wait(Duration::from_millis(ms));
        let two = failed(2);
        let settling = Output::Wait(SETTLED_AFTER);
        let fresh = Starting { failures: FRESH };
        let running = Running { failures: FRESH };
        let stopping = Stopping { again: false };
        let again = Stopping { again: true };
        let slow = Starting { failures: two };
        let unresponsive = Unhealthy { failures: two };

        check(&[
            (Stopped, Input::Adopted, fresh, Output::None),
            (fresh, Input::Disowned, Stopped, Output::None),
            (running, Input::Disowned, Stopped, Output::None),
            (unresponsive, Input::Disowned, Stopped, Output::None),
            (slow, Input::ProbeSucceeded, Running { failures: two }, settling),
            (fresh, Input::ProbeSucceeded, running, Output::None),
            (slow, Input::ProbeFailed, slow, Output::None),
            (
                Running { failures: two },
                Input::ProbeSucceeded,
                Running { failures: two },
                Output::None,
            ),
            (Running { failures: two }, Input::TimerExpired, running, Output::None),
            (Running { failures: two }, Input::ProbeFailed, unresponsive, Output::None),
            (unresponsive, Input::ProbeSucceeded, Running { failures: two }, settling),
            (unresponsive, Input::TimerExpired, unresponsive, Output::None),
            (fresh, FAILED, crashed(1), wait(500)),
            (Starting { failures: failed(1) }, FAILED, crashed(2), wait(1_000)),
            (Running { failures: failed(8) }, FAILED, crashed(9), wait(30_000)),
            (Running { failures: failed(9) }, FAILED, GIVEN_UP, Output::None),
            (running, Input::Ended(ExitCause::Removed), Removed, Output::None),
            (stopping, Input::TimerExpired, stopping, Output::Kill),
            (again, FAILED, fresh, Output::Spawn),
            (stopping, Input::Ended(ExitCause::External), Stopped, Output::None),
            (stopping, Input::ProbeSucceeded, stopping, Output::None),
            (crashed(3), Input::TimerExpired, Starting { failures: failed(3) }, Output::Spawn),
            (GIVEN_UP, Input::TimerExpired, GIVEN_UP, Output::None),
        ]);
    }

    #[test]
    fn the_back_off_doubles_from_half_a_second_to_thirty() {
        let seconds: Vec<f64> = (1..=8).map(|n| RESTART_BACKOFF.delay(n).as_secs_f64()).collect();
        assert_eq!(seconds, [0.5, 1.0, 2.0, 4.0, 8.0, 16.0, 30.0, 30.0]);
        assert_eq!(RESTART_BACKOFF.delay(u32::MAX), Duration::from_secs(30));
    }

    /// Restarts a node that exits with each of `ends`, each time after `timers` timers have
    /// expired. Returns the number of exits after which it stays down.
    fn tries(ends: impl IntoIterator<Item = ExitCause>, timers: usize) -> Option<usize> {
        let mut phase = next(Stopped, Input::Start).0;
        for (number, end) in ends.into_iter().enumerate() {
            phase = next(phase, Input::ProbeSucceeded).0;
            for _ in 0..timers {
                phase = next(phase, Input::TimerExpired).0;
            }

            let (after, output) = next(phase, Input::Ended(end));
            if output == Output::None {
                assert!(matches!(after, Crashed { again: false, .. }), "{after:?}");
                return Some(number + 1);
            }
            phase = next(after, Input::TimerExpired).0;
        }
        None
    }

    #[test]
    fn a_node_that_keeps_failing_stays_down_unless_it_runs_for_a_while_in_between() {
        use ExitCause::{DiskFull, External, Failed, Fault};
        let ever = std::iter::repeat;
        assert_eq!(tries(ever(Failed), 0), Some(10));
        assert_eq!(tries(ever(Failed).take(1_000), 1), None);
        // A fault counts although the node had run for a while.
        assert_eq!(tries(ever(Fault), 0), Some(5));
        assert_eq!(tries(ever(Fault), 1), Some(5));
        assert_eq!(tries(ever(Fault).take(1_000), 2), None);
        // External causes are retried indefinitely, and do not hide those of the node.
        assert_eq!(tries(ever(DiskFull).take(1_000), 0), None);
        assert_eq!(tries(ever(External).take(1_000), 0), None);
        assert_eq!(tries([External, Fault].into_iter().cycle(), 0), Some(10));
        let after_a_full_disk = ever(DiskFull).take(50).chain([Failed; 9]).chain([External]);
        assert_eq!(tries(after_a_full_disk, 0), None);
    }

    #[test]
    fn a_full_disk_is_retried_at_the_longest_interval() {
        let (phase, output) = next(Starting { failures: FRESH }, Input::Ended(ExitCause::DiskFull));
        assert_eq!(output, Output::Wait(RESTART_BACKOFF.max));
        assert!(matches!(phase, Crashed { again: true, .. }));
    }

    #[test]
    fn an_exit_is_classified_by_its_code_or_signal() {
        for (exit, end) in [
            (ExitReason::Code(6), ExitCause::External),
            (ExitReason::Code(5), ExitCause::DiskFull),
            (ExitReason::Code(4), ExitCause::Removed),
            (ExitReason::Code(3), ExitCause::Fault),
            (ExitReason::Code(1), ExitCause::Failed),
            (ExitReason::Code(0), ExitCause::Failed),
            (ExitReason::Signal(9), ExitCause::External),
            (ExitReason::Signal(15), ExitCause::External),
            (ExitReason::Signal(6), ExitCause::Failed),
            (ExitReason::Unknown, ExitCause::External),
        ] {
            assert_eq!(ExitCause::of(exit), end, "{exit}");
        }

        for (errno, end) in [
            (Errno::NOSPC, ExitCause::DiskFull),
            (Errno::NOMEM, ExitCause::External),
            (Errno::MFILE, ExitCause::External),
            (Errno::ADDRINUSE, ExitCause::Failed),
        ] {
            assert_eq!(ExitCause::of_start(&errno.into()), end, "{errno}");
        }
    }

    #[test]
    fn a_process_is_started_only_where_none_runs() {
        let failures = failed(1);
        let phases = [
            Stopped,
            Starting { failures },
            Running { failures },
            Unhealthy { failures },
            Stopping { again: false },
            Stopping { again: true },
            Crashed { failures, again: true },
            Crashed { failures, again: false },
            Removed,
        ];
        let inputs = [
            Input::Start,
            Input::Stop,
            Input::Adopted,
            Input::Disowned,
            Input::ProbeSucceeded,
            Input::ProbeFailed,
            FAILED,
            Input::Ended(ExitCause::Removed),
            Input::TimerExpired,
        ];

        for phase in phases {
            for input in inputs {
                let (_, output) = next(phase, input);
                let idle =
                    matches!(phase, Stopped | Crashed { .. }) || matches!(input, Input::Ended(_));
                assert!(output != Output::Spawn || idle, "{input:?} in {phase:?}");
            }
        }
    }
}
