//! The state machine of a node's process: one enum, one transition function, no effects.
//!
//! ```text
//!             start                    answers
//!   Stopped ---------> Starting ------------------> Running <----> Unhealthy
//!      ^  ^               | exits                      |  exits       |
//!      |  |               v                            v              |
//!      |  +--- stop -- Crashed (back-off, then Starting again) <------+
//!      |                  | exits as a removed member, at any time
//!      +-- exits --- Stopping <-- stop                 +-----> Removed
//! ```
//!
//! A node that exits unexpectedly is restarted after a back-off that doubles up to a maximum. One that keeps
//! failing stays down with its reason until it is started on request: more attempts would only bury the
//! reason in the log, and a replica that halts because of its files does not recover. Causes from outside do
//! not count, and are retried without end: a signal says nothing about the node, and somebody who does not
//! know of Axon may free a full disk.

use super::process::Exit;
use axon_server::exit_code;
use std::io;
use std::time::Duration;

/// After a process has answered for this long, its failures to start are forgotten. A replica that halts
/// because of its files does so much earlier.
pub const SETTLED_AFTER: Duration = Duration::from_secs(5);

/// After this long without a fault, earlier faults are forgotten.
pub const FAULTLESS_AFTER: Duration = Duration::from_mins(10);

/// How long a process may take to stop before it is killed.
pub const STOP_GRACE: Duration = Duration::from_secs(15);

/// Failures in a row, without having settled, after which a node stays down.
pub const FAILURES_MAX: u32 = 10;

/// Halts by a fault in a row after which a node stays down, whether it had settled or not.
pub const FAULTS_MAX: u32 = 5;

const BACK_OFF_MIN: Duration = Duration::from_millis(500);
const BACK_OFF_MAX: Duration = Duration::from_secs(30);

/// The failures of a node since it last ran for a while.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Failures {
    /// Unexpected exits in a row.
    pub row: u32,
    /// Those of them that the node itself caused.
    pub own: u32,
    /// Halts by a fault in a row. [`SETTLED_AFTER`] does not clear these.
    pub faults: u32,
}

/// The phase of a node's process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    /// Nothing runs and nothing should.
    #[default]
    Stopped,
    /// It runs and has not answered yet.
    Starting {
        /// Its earlier failures.
        failures: Failures,
    },
    /// It runs and answers.
    Running {
        /// Its earlier failures.
        failures: Failures,
    },
    /// It runs, and no longer answers.
    Unhealthy {
        /// Its earlier failures.
        failures: Failures,
    },
    /// It was asked to stop and has not exited yet.
    Stopping {
        /// Whether it is started again afterwards.
        again: bool,
    },
    /// It exited unexpectedly.
    Crashed {
        /// Its failures.
        failures: Failures,
        /// Whether it is restarted after a back-off, or only on request.
        again: bool,
    },
    /// It was removed from its cluster, and is not started again.
    Removed,
}

/// Why a process exited unexpectedly, as far as it matters for the next phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// It was removed from its cluster.
    Removed,
    /// It halted by a fault.
    Fault,
    /// Its disk is full.
    DiskFull,
    /// A signal from outside or a shortage of descriptors, memory or threads ended it, or the cause is unknown.
    Outside,
    /// Another failure, also to start.
    Failed,
}

impl End {
    /// Classifies the exit of a process.
    pub fn of(exit: Exit) -> Self {
        match exit {
            Exit::Code(exit_code::REMOVED) => Self::Removed,
            Exit::Code(exit_code::DISK_FULL) => Self::DiskFull,
            Exit::Code(exit_code::HALTED) => Self::Fault,
            Exit::Signal(signal) if ENDING_SIGNALS.contains(&signal) => Self::Outside,
            Exit::Code(exit_code::SHORTAGE) | Exit::Unknown => Self::Outside,
            Exit::Code(_) | Exit::Signal(_) => Self::Failed,
        }
    }

    /// Classifies the error of a process that could not be started.
    pub fn of_start(error: &io::Error) -> Self {
        Self::of(Exit::Code(exit_code::of(error)))
    }
}

/// Hang-up, interrupt, kill and terminate. The process causes others itself, such as an abort.
const ENDING_SIGNALS: [i32; 4] = [1, 2, 9, 15];

/// An event in the life of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// It should run.
    Start,
    /// It should stop.
    Stop,
    /// A process that an earlier launcher left was found.
    Adopted,
    /// The adopted process is not this node's, and must not be signalled.
    Disowned,
    /// It answers.
    Answered,
    /// It does not answer.
    Unanswered,
    /// It exited unexpectedly, or could not be started.
    Ended(End),
    /// The timer has expired.
    TimeUp,
}

/// What the task must do now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Nothing.
    None,
    /// Start a process; report [`Event::Ended`] if that fails.
    Spawn,
    /// Ask the process to stop, and report [`Event::TimeUp`] after [`STOP_GRACE`].
    Terminate,
    /// Kill the process.
    Kill,
    /// Report [`Event::TimeUp`] after this time.
    Wait(Duration),
}

impl Phase {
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
            | Self::Crashed { failures, .. } => failures.row,
            Self::Stopped | Self::Stopping { .. } | Self::Removed => 0,
        }
    }
}

impl Failures {
    fn after(self, end: End) -> Self {
        let row = self.row.saturating_add(1);
        let own = self.own + u32::from(matches!(end, End::Fault | End::Failed));
        let faults = match end {
            End::Fault => self.faults + 1,
            End::DiskFull | End::Outside => self.faults,
            End::Failed | End::Removed => 0,
        };
        Self { row, own, faults }
    }

    fn keeps_failing(self) -> bool {
        self.own >= FAILURES_MAX || self.faults >= FAULTS_MAX
    }

    /// Sets the timer after which failures are forgotten.
    fn forgets(self) -> Action {
        match self {
            Self { row: 1.., .. } => Action::Wait(SETTLED_AFTER),
            Self { faults: 1.., .. } => Action::Wait(FAULTLESS_AFTER),
            _ => Action::None,
        }
    }

    fn forgotten(self) -> Self {
        if self.row > 0 { Self { faults: self.faults, ..Self::default() } } else { Self::default() }
    }
}

/// Returns the time before a restart after `row` unexpected exits in a row.
pub fn back_off(row: u32) -> Duration {
    let doublings = row.saturating_sub(1).min(16);
    BACK_OFF_MAX.min(BACK_OFF_MIN * 2_u32.pow(doublings))
}

/// Returns the transition after an unexpected exit.
fn ended(before: Failures, end: End) -> (Phase, Action) {
    let failures = before.after(end);
    match end {
        End::Removed => (Phase::Removed, Action::None),
        End::DiskFull => (Phase::Crashed { failures, again: true }, Action::Wait(BACK_OFF_MAX)),
        End::Fault | End::Failed if failures.keeps_failing() => {
            (Phase::Crashed { failures, again: false }, Action::None)
        }
        End::Fault | End::Failed | End::Outside => {
            (Phase::Crashed { failures, again: true }, Action::Wait(back_off(failures.row)))
        }
    }
}

/// Returns the next phase after `event`, and what to do.
#[allow(clippy::match_same_arms, reason = "arms are grouped by event, not by result")]
pub fn next(phase: Phase, event: Event) -> (Phase, Action) {
    use Phase::{Crashed, Running, Starting, Stopped, Stopping, Unhealthy};
    let fresh = Failures::default();
    match (phase, event) {
        (Stopped, Event::Start) => (Starting { failures: fresh }, Action::Spawn),
        // On request, without the back-off: the cause may be fixed.
        (Crashed { failures, again: true }, Event::Start | Event::TimeUp) => {
            (Starting { failures }, Action::Spawn)
        }
        // It had been given up: it gets all its attempts again.
        (Crashed { again: false, .. }, Event::Start) => {
            (Starting { failures: fresh }, Action::Spawn)
        }
        (Stopping { .. }, Event::Start) => (Stopping { again: true }, Action::None),
        (Stopped, Event::Adopted) => (Starting { failures: fresh }, Action::None),

        (Starting { .. } | Running { .. } | Unhealthy { .. }, Event::Stop) => {
            (Stopping { again: false }, Action::Terminate)
        }
        (Stopping { .. }, Event::Stop) => (Stopping { again: false }, Action::None),
        (Crashed { .. }, Event::Stop) => (Stopped, Action::None),
        (Stopping { again }, Event::TimeUp) => (Stopping { again }, Action::Kill),
        (
            Starting { .. } | Running { .. } | Unhealthy { .. } | Stopping { .. },
            Event::Disowned,
        ) => (Stopped, Action::None),

        (Starting { failures } | Unhealthy { failures }, Event::Answered) => {
            (Running { failures }, failures.forgets())
        }
        (Running { failures }, Event::Unanswered) => (Unhealthy { failures }, Action::None),
        (Running { failures }, Event::TimeUp) => {
            let failures = failures.forgotten();
            (Running { failures }, failures.forgets())
        }

        (Stopping { again: true }, Event::Ended(_)) => {
            (Starting { failures: fresh }, Action::Spawn)
        }
        (Stopping { again: false }, Event::Ended(_)) => (Stopped, Action::None),
        (
            Starting { failures } | Running { failures } | Unhealthy { failures },
            Event::Ended(end),
        ) => ended(failures, end),

        // The rest changes nothing: the phase is already as requested, or the event is late.
        (phase, _) => (phase, Action::None),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use Phase::{Crashed, Removed, Running, Starting, Stopped, Stopping, Unhealthy};
    use rustix::io::Errno;

    const FRESH: Failures = failed(0);
    const FAILED: Event = Event::Ended(End::Failed);

    /// So many ordinary failures in a row.
    pub(crate) const fn failed(row: u32) -> Failures {
        Failures { row, own: row, faults: 0 }
    }

    type Row = (Phase, Event, Phase, Action);

    fn check(table: &[Row]) {
        for (phase, event, then, action) in table {
            assert_eq!(next(*phase, *event), (*then, *action), "{event:?} in {phase:?}");
        }
    }

    const fn crashed(row: u32) -> Phase {
        Crashed { failures: failed(row), again: true }
    }

    const GIVEN_UP: Phase = Crashed { failures: failed(10), again: false };

    #[test]
    fn requests_are_served_in_every_phase() {
        let (two, fresh) = (failed(2), Starting { failures: FRESH });
        let (stopping, again) = (Stopping { again: false }, Stopping { again: true });
        check(&[
            (Stopped, Event::Start, fresh, Action::Spawn),
            (Starting { failures: two }, Event::Start, Starting { failures: two }, Action::None),
            (stopping, Event::Start, again, Action::None),
            (crashed(3), Event::Start, Starting { failures: failed(3) }, Action::Spawn),
            (GIVEN_UP, Event::Start, fresh, Action::Spawn),
            (Removed, Event::Start, Removed, Action::None),
            (Stopped, Event::Stop, Stopped, Action::None),
            (fresh, Event::Stop, stopping, Action::Terminate),
            (Running { failures: FRESH }, Event::Stop, stopping, Action::Terminate),
            (Unhealthy { failures: two }, Event::Stop, stopping, Action::Terminate),
            (again, Event::Stop, stopping, Action::None),
            (crashed(3), Event::Stop, Stopped, Action::None),
            (GIVEN_UP, Event::Stop, Stopped, Action::None),
            (Removed, Event::Stop, Removed, Action::None),
        ]);
    }

    #[test]
    fn events_change_the_phase() {
        let wait = |ms| Action::Wait(Duration::from_millis(ms));
        let (two, settling) = (failed(2), Action::Wait(SETTLED_AFTER));
        let (fresh, running) = (Starting { failures: FRESH }, Running { failures: FRESH });
        let (stopping, again) = (Stopping { again: false }, Stopping { again: true });
        let (slow, silent) = (Starting { failures: two }, Unhealthy { failures: two });
        check(&[
            (Stopped, Event::Adopted, fresh, Action::None),
            (fresh, Event::Disowned, Stopped, Action::None),
            (running, Event::Disowned, Stopped, Action::None),
            (silent, Event::Disowned, Stopped, Action::None),
            (slow, Event::Answered, Running { failures: two }, settling),
            (fresh, Event::Answered, running, Action::None),
            (slow, Event::Unanswered, slow, Action::None),
            (Running { failures: two }, Event::Answered, Running { failures: two }, Action::None),
            (Running { failures: two }, Event::TimeUp, running, Action::None),
            (Running { failures: two }, Event::Unanswered, silent, Action::None),
            (silent, Event::Answered, Running { failures: two }, settling),
            (silent, Event::TimeUp, silent, Action::None),
            (fresh, FAILED, crashed(1), wait(500)),
            (Starting { failures: failed(1) }, FAILED, crashed(2), wait(1_000)),
            (Running { failures: failed(8) }, FAILED, crashed(9), wait(30_000)),
            (Running { failures: failed(9) }, FAILED, GIVEN_UP, Action::None),
            (running, Event::Ended(End::Removed), Removed, Action::None),
            (stopping, Event::TimeUp, stopping, Action::Kill),
            (again, FAILED, fresh, Action::Spawn),
            (stopping, Event::Ended(End::Outside), Stopped, Action::None),
            (stopping, Event::Answered, stopping, Action::None),
            (crashed(3), Event::TimeUp, Starting { failures: failed(3) }, Action::Spawn),
            (GIVEN_UP, Event::TimeUp, GIVEN_UP, Action::None),
        ]);
    }

    #[test]
    fn the_back_off_doubles_from_half_a_second_to_thirty() {
        let seconds: Vec<f64> = (1..=8).map(|n| back_off(n).as_secs_f64()).collect();
        assert_eq!(seconds, [0.5, 1.0, 2.0, 4.0, 8.0, 16.0, 30.0, 30.0]);
        assert_eq!(back_off(u32::MAX), Duration::from_secs(30));
    }

    /// Restarts a node that exits with each of `ends`, each time after `forgettings` timers have expired;
    /// returns the number of exits after which it stays down.
    fn tries(ends: impl IntoIterator<Item = End>, forgettings: usize) -> Option<usize> {
        let mut phase = next(Stopped, Event::Start).0;
        for (number, end) in ends.into_iter().enumerate() {
            phase = next(phase, Event::Answered).0;
            for _ in 0..forgettings {
                phase = next(phase, Event::TimeUp).0;
            }
            let (after, action) = next(phase, Event::Ended(end));
            if action == Action::None {
                assert!(matches!(after, Crashed { again: false, .. }), "{after:?}");
                return Some(number + 1);
            }
            phase = next(after, Event::TimeUp).0;
        }
        None
    }

    #[test]
    fn a_node_that_keeps_failing_stays_down_unless_it_runs_for_a_while_in_between() {
        use End::{DiskFull, Failed, Fault, Outside};
        let ever = std::iter::repeat;
        assert_eq!(tries(ever(Failed), 0), Some(10));
        assert_eq!(tries(ever(Failed).take(1_000), 1), None);
        // A fault counts although the node had run for a while.
        assert_eq!(tries(ever(Fault), 0), Some(5));
        assert_eq!(tries(ever(Fault), 1), Some(5));
        assert_eq!(tries(ever(Fault).take(1_000), 2), None);
        // Causes from outside are retried without end, and do not hide those of the node.
        assert_eq!(tries(ever(DiskFull).take(1_000), 0), None);
        assert_eq!(tries(ever(Outside).take(1_000), 0), None);
        assert_eq!(tries([Outside, Fault].into_iter().cycle(), 0), Some(10));
        let after_a_full_disk = ever(DiskFull).take(50).chain([Failed; 9]).chain([Outside]);
        assert_eq!(tries(after_a_full_disk, 0), None);
    }

    #[test]
    fn a_full_disk_is_retried_at_the_longest_interval() {
        let (phase, action) = next(Starting { failures: FRESH }, Event::Ended(End::DiskFull));
        assert_eq!(action, Action::Wait(BACK_OFF_MAX));
        assert!(matches!(phase, Crashed { again: true, .. }));
    }

    #[test]
    fn an_exit_is_classified_by_its_code_or_signal() {
        for (exit, end) in [
            (Exit::Code(6), End::Outside),
            (Exit::Code(5), End::DiskFull),
            (Exit::Code(4), End::Removed),
            (Exit::Code(3), End::Fault),
            (Exit::Code(1), End::Failed),
            (Exit::Code(0), End::Failed),
            (Exit::Signal(9), End::Outside),
            (Exit::Signal(15), End::Outside),
            (Exit::Signal(6), End::Failed),
            (Exit::Unknown, End::Outside),
        ] {
            assert_eq!(End::of(exit), end, "{exit}");
        }
        for (errno, end) in [
            (Errno::NOSPC, End::DiskFull),
            (Errno::NOMEM, End::Outside),
            (Errno::MFILE, End::Outside),
            (Errno::ADDRINUSE, End::Failed),
        ] {
            assert_eq!(End::of_start(&errno.into()), end, "{errno}");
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
        let events = [
            Event::Start,
            Event::Stop,
            Event::Adopted,
            Event::Disowned,
            Event::Answered,
            Event::Unanswered,
            FAILED,
            Event::Ended(End::Removed),
            Event::TimeUp,
        ];
        for phase in phases {
            for event in events {
                let (_, action) = next(phase, event);
                let idle =
                    matches!(phase, Stopped | Crashed { .. }) || matches!(event, Event::Ended(_));
                assert!(action != Action::Spawn || idle, "{event:?} in {phase:?}");
            }
        }
    }
}
