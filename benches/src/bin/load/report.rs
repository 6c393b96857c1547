//! Runs a measurement; prints its results as tables, writes them as JSON, and draws them.

use crate::Check;
use crate::plot::{self, Chart};
use axon_testkit::harness::{interrupted, proc};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::create_dir_all;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Figures that are drawn, of puts and of gets.
const DRAWN: [&str; 5] = ["op/s", "p50 ms", "p99 ms", "p99.9 ms", "restart ms"];

/// Syncs of each writer that measures the disk.
const SYNCS: usize = 100;

/// Figures by name, such as `put p99 ms`; unknown ones are absent.
pub type Figures = Vec<(String, f64)>;

#[derive(Debug, Clone, clap::Args)]
pub struct OutputArgs {
    /// Where data is stored; by default beside this program
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Write all figures to this file
    #[arg(long, value_name = "FILE.json")]
    json: Option<PathBuf>,
    /// Draw charts to this file
    #[arg(long, value_name = "FILE.svg")]
    plot: Option<PathBuf>,
}

impl OutputArgs {
    /// Calls `measure` with the directory for data, until it ends or a signal arrives, and reports its
    /// results. `ratios` adds the ratios of the first series to the others.
    pub async fn report(
        &self,
        ratios: bool,
        measure: impl AsyncFnOnce(&Path, &mut Results) -> Check,
    ) -> Check {
        // In the build directory, because a temporary one may be in memory.
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        let directory = self.dir.clone().unwrap_or_else(|| program.with_file_name("load-data"));
        let failed = |error: std::io::Error| format!("{}: {error}", directory.display());
        create_dir_all(&directory).map_err(failed)?;
        proc::check_disk(&directory)?;
        let load = proc::load_average();
        let one = sync_ms(&directory, 1).map_err(failed)?;
        let three = sync_ms(&directory, 3).map_err(failed)?;
        println!("a sync of 4 KiB: {one:.2} ms alone, {three:.2} ms with three at once");
        println!("load average: {load:.1}");
        let mut results = Results::default();
        // A signal drops the measurement, and with it every process and directory.
        let outcome = tokio::select! {
            outcome = measure(&directory, &mut results) => outcome,
            outcome = interrupted() => outcome,
        };
        // Runs before an error are valid.
        if results.0.is_empty() {
            return outcome;
        }
        let tables = results.tables();
        for table in &tables {
            println!("\n{}", table.markdown(ratios));
        }
        if let Some(path) = &self.json {
            let json = json!({
                "command": std::env::args().collect::<Vec<_>>(),
                "version": env!("CARGO_PKG_VERSION"),
                "complete": outcome.is_ok(),
                "cores": std::thread::available_parallelism().map_or(0, usize::from),
                "load_average_before": load,
                "sync_ms": one,
                "sync_ms_three_at_once": three,
                "runs": results.0.iter().map(ResultRow::json).collect::<Vec<_>>(),
            });
            make_parent(path)?;
            std::fs::write(path, format!("{json:#}\n"))
                .map_err(|error| format!("{}: {error}", path.display()))?;
        }
        if let Some(path) = &self.plot {
            make_parent(path)?;
            let charts: Vec<Chart> = tables.iter().flat_map(Table::charts).collect();
            plot::draw(&charts, path).map_err(|error| format!("{}: {error}", path.display()))?;
        }
        outcome
    }
}

fn make_parent(path: &Path) -> Check {
    let parent = path.parent().unwrap_or(path);
    create_dir_all(parent).map_err(|error| format!("{}: {error}", parent.display()))
}

/// Returns the median milliseconds of a sync by so many writers at once, which bounds every acknowledged
/// write. Each overwrites 4 KiB of its own file, as in a log with recycled segments.
fn sync_ms(directory: &Path, writers: usize) -> std::io::Result<f64> {
    let write = || {
        let file = tempfile::tempfile_in(directory)?;
        let sync = || {
            let begun = Instant::now();
            file.write_all_at(&[b'x'; 4096], 0)?;
            file.sync_data()?;
            Ok::<_, std::io::Error>(begun.elapsed().as_secs_f64() * 1e3)
        };
        std::iter::repeat_with(sync).take(SYNCS).collect::<std::io::Result<Vec<_>>>()
    };
    let times = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..writers).map(|_| scope.spawn(write)).collect();
        let times = writers.into_iter().map(|writer| writer.join().expect("no writer panics"));
        times.collect::<std::io::Result<Vec<_>>>()
    })?;
    Ok(median(times.concat()).unwrap_or_default())
}

/// A measurement.
#[derive(Debug)]
struct ResultRow {
    /// What the table is about, such as an operation.
    table: String,
    /// The value of a variable, such as the number of clients.
    at: String,
    /// What is compared, such as a target.
    series: String,
    figures: Figures,
}

impl ResultRow {
    fn json(&self) -> Value {
        let figures: BTreeMap<_, _> = self.figures.iter().cloned().collect();
        let Self { table, at, series, .. } = self;
        json!({ "table": table, "at": at, "series": series, "figures": figures })
    }
}

#[derive(Debug, Default)]
pub struct Results(Vec<ResultRow>);

impl Results {
    /// Adds a run and prints it.
    pub fn add(&mut self, table: &str, at: &impl ToString, series: &str, figures: Figures) {
        let (table, at, series) = (table.to_owned(), at.to_string(), series.to_owned());
        print!("{table} {at:>8} {series:<12}");
        for (name, value) in &figures {
            print!("  {} {name}", number(Some(*value)));
        }
        println!();
        self.0.push(ResultRow { table, at, series, figures });
    }

    fn tables(&self) -> Vec<Table<'_>> {
        let mut tables = Vec::new();
        for name in unique(self.0.iter().map(|run| run.table.as_str())) {
            let runs: Vec<&ResultRow> = self.0.iter().filter(|run| run.table == name).collect();
            let figures = runs.iter().flat_map(|run| &run.figures);
            tables.push(Table {
                name,
                places: unique(runs.iter().map(|run| run.at.as_str())),
                series: unique(runs.iter().map(|run| run.series.as_str())),
                columns: unique(figures.map(|(name, _)| name.as_str())),
                runs,
            });
        }
        tables
    }
}

/// Returns each name once.
fn unique<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut found = Vec::new();
    for name in names {
        if !found.contains(&name) {
            found.push(name);
        }
    }
    found
}

struct Table<'a> {
    name: &'a str,
    places: Vec<&'a str>,
    series: Vec<&'a str>,
    columns: Vec<&'a str>,
    runs: Vec<&'a ResultRow>,
}

impl Table<'_> {
    /// Returns a figure of each run, NaN if unknown.
    fn values(&self, at: &str, series: &str, name: &str) -> Vec<f64> {
        let runs = self.runs.iter().filter(|run| run.at == at && run.series == series);
        let figure =
            |run: &&ResultRow| run.figures.iter().find(|(known, _)| known == name).cloned();
        runs.map(|run| figure(run).map_or(f64::NAN, |(_, value)| value)).collect()
    }

    /// Formats the medians as Markdown. A ratio is the median of those within each pair of runs, which do not
    /// depend on what slows both.
    fn markdown(&self, ratios: bool) -> String {
        let width = self.places.iter().map(|at| at.len()).fold(11, usize::max);
        let row = |at: &str, series: &str, cell: &dyn Fn(&str) -> String| {
            let cell = |name: &&str| format!(" {:>1$} |", cell(name), name.len().max(7));
            let cells: String = self.columns.iter().map(cell).collect();
            format!("| {at:>width$} | {series:<16} |{cells}")
        };
        let mut rows = vec![row(self.name, "", &str::to_owned)];
        rows.push(format!("|---|---|{}", "---:|".repeat(self.columns.len())));
        for at in &self.places {
            for series in &self.series {
                rows.push(row(at, series, &|name| number(median(self.values(at, series, name)))));
            }
            for other in self.series.iter().skip(1).filter(|_| ratios) {
                let first = self.series[0];
                rows.push(row(at, &format!("{first} / {other}"), &|name| {
                    let pairs = self.values(at, first, name).into_iter();
                    let pairs = pairs.zip(self.values(at, other, name));
                    number(median(pairs.map(|(one, other)| one / other).collect()))
                }));
            }
        }
        rows.join("\n")
    }

    /// Returns a chart of each figure, with a curve for each series.
    fn charts(&self) -> Vec<Chart> {
        let mut charts = Vec::new();
        for figure in DRAWN {
            let mut curves = Vec::new();
            for name in self.columns.iter().filter(|name| name.ends_with(figure)) {
                for series in &self.series {
                    let values = self.places.iter().map(|at| median(self.values(at, series, name)));
                    curves.push((format!("{series} {name}"), values.collect()));
                }
            }
            if !curves.is_empty() {
                let places = self.places.iter().map(ToString::to_string).collect();
                charts.push(Chart { title: format!("{}: {figure}", self.name), places, curves });
            }
        }
        charts
    }
}

/// Formats a figure with three digits.
fn number(value: Option<f64>) -> String {
    match value {
        None => "-".into(),
        Some(value) if !value.is_finite() => "-".into(),
        Some(0.0) => "0".into(),
        Some(value) if value < 10.0 => format!("{value:.2}"),
        Some(value) if value < 100.0 => format!("{value:.1}"),
        Some(value) => format!("{value:.0}"),
    }
}

/// Returns the median of the known values.
pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.retain(|value| value.is_finite());
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len() % 2 == 1 {
        return values.get(middle).copied();
    }
    Some(f64::midpoint(*values.get(middle.checked_sub(1)?)?, *values.get(middle)?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn results() -> Results {
        let mut results = Results::default();
        for (axon, etcd) in [(40.0, 10.0), (20.0, 10.0), (90.0, 30.0)] {
            let figures = vec![("op/s".to_owned(), axon), ("put p99 ms".into(), 2.0)];
            results.add("put", &64, "axon", figures);
            results.add("put", &64, "etcd", vec![("op/s".into(), etcd)]);
        }
        results
    }

    #[test]
    fn the_median_of_an_even_number_of_values_is_their_middle() {
        assert_eq!(median(vec![f64::NAN]), None);
        assert_eq!(median(vec![3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(vec![4.0, 1.0]), Some(2.5));
    }

    #[test]
    fn a_table_has_medians_and_the_median_of_the_ratios() {
        let text = results().tables()[0].markdown(true);
        let cells = |line: &str| line.split('|').map(|cell| cell.trim().to_owned()).collect();
        let rows: Vec<Vec<String>> = text.lines().map(cells).collect();
        assert_eq!(rows[0][1..5], ["put", "", "op/s", "put p99 ms"]);
        assert_eq!(rows[2][1..5], ["64", "axon", "40.0", "2.00"]);
        assert_eq!(rows[3][1..5], ["64", "etcd", "10.0", "-"]);
        assert_eq!(rows[4][1..5], ["64", "axon / etcd", "3.00", "-"]);
    }

    #[test]
    fn draws_each_series() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("plot.svg");
        plot::draw(&results().tables()[0].charts(), &path).unwrap();
        let drawn = std::fs::read_to_string(path).unwrap();
        assert!(drawn.contains("axon put p99 ms") && drawn.contains("put: op/s"));
    }
}
