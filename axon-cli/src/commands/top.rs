//! `top`: a live view of the members, their rates, and who causes the load.

use super::cluster::{ClusterReport, ask};
use crate::connection::Axon;
use crate::failure::Result;
use crate::terminal::{self, Table, cell};
use crate::values::{escaped, key_text, size};
use axon_core::NodeId;
use axon_server::wire::counters::{Counters, Latencies};
use axon_server::wire::usage::{Consumer, Load, Usage};
use clap::Args;
use futures_util::future::join_all;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Stylize;
use ratatui::widgets::{self, Block, Borders, Row, Sparkline};
use ratatui::{DefaultTerminal, Frame};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(1);
/// How often the keyboard is read while a sample is awaited.
const INPUT_INTERVAL: Duration = Duration::from_millis(100);
/// The number of rows for each kind of consumer.
const CONSUMER_ROWS: usize = 5;
/// The number of rates that are kept for the chart: more than a terminal has columns.
const CHART_POINTS: usize = 1_000;

/// Show live request rates by member, user, client and prefix
///
/// Member rates cover the last second. The other rates are averaged over the last minute. Press q
/// to quit.
#[derive(Args)]
pub struct Top {
    /// Print one sample and exit. This is the default when the output is not a terminal
    #[arg(long)]
    once: bool,
}

/// What the members report at one time.
struct LoadSample {
    time: Instant,
    cluster: ClusterReport,
    reports: BTreeMap<NodeId, MemberLoad>,
}

/// The load on one member.
struct MemberLoad {
    counters: Counters,
    usage: Usage,
}

/// What is shown.
struct TopView {
    headline: String,
    /// Reads and writes a second, over all members.
    rate: u64,
    tables: [Table; 4],
}

/// The requests of one kind that a member has served between two samples. A figure is `None` if it
/// is unknown.
#[derive(Default)]
struct Traffic {
    per_second: Option<u64>,
    p99_millis: Option<f64>,
}

impl Traffic {
    fn p99_cell(&self) -> String {
        cell(self.p99_millis.map(|millis| format!("{millis:.1} ms")))
    }
}

/// The load of one consumer, each second.
#[derive(Default)]
struct Rates {
    requests: f64,
    errors: f64,
    received_bytes: f64,
    sent_bytes: f64,
}

impl Rates {
    /// Adds the `load` that a member has counted in `seconds`.
    fn add(&mut self, load: &Load, seconds: u64) {
        let per_second = |count: u64| count as f64 / seconds.max(1) as f64;
        self.requests += per_second(load.requests);
        self.errors += per_second(load.errors);
        self.received_bytes += per_second(load.received_bytes);
        self.sent_bytes += per_second(load.sent_bytes);
    }

    /// As on a node, a request weighs as much as 1 KiB.
    fn weight(&self) -> f64 {
        self.requests * 1_024.0 + self.received_bytes + self.sent_bytes
    }
}

impl Top {
    pub async fn run(self, axon: &Axon) -> Result {
        let first = LoadSample::take(axon).await?;

        if axon.json {
            for (id, MemberLoad { counters, usage }) in &first.reports {
                terminal::json(&json!({ "id": id, "counters": counters, "usage": usage }))?;
            }
            Ok(())
        } else if self.once || !terminal::is_terminal() {
            print_once(axon, &first).await
        } else {
            Screen(ratatui::try_init()?).run(axon, first).await
        }
    }
}

/// Prints the rates between the `first` sample and a second one.
async fn print_once(axon: &Axon, first: &LoadSample) -> Result {
    tokio::time::sleep(INTERVAL).await;
    let view = LoadSample::take(axon).await?.view(first);

    terminal::line(view.headline)?;
    for table in &view.tables {
        terminal::line("")?;
        table.print()?;
    }
    Ok(())
}

impl LoadSample {
    async fn take(axon: &Axon) -> Result<Self> {
        let cluster = ClusterReport::fetch(axon).await?;
        let time = Instant::now();

        // A member that does not answer is left out.
        let requests = cluster.responsive().map(async |member| {
            let answers =
                tokio::try_join!(ask(axon, member, "/v1/counters"), ask(axon, member, "/v1/usage"));
            let (counters, usage) = answers.ok()?;
            Some((member.id, MemberLoad { counters, usage }))
        });
        let reports = join_all(requests).await.into_iter().flatten().collect();

        Ok(Self { time, cluster, reports })
    }

    /// Returns what to show for the time since the sample `before`.
    fn view(&self, before: &Self) -> TopView {
        let mut rate = 0;
        let mut rows = Vec::new();
        for view in &self.cluster.members {
            let member = &view.member;
            let reads = self.traffic(before, member.id, |counters| &counters.reads);
            let writes = self.traffic(before, member.id, |counters| &counters.writes);
            let errors = self.traffic(before, member.id, |counters| &counters.errors);
            rate += reads.per_second.unwrap_or(0) + writes.per_second.unwrap_or(0);

            let peer = self.cluster.status.peers.iter().find(|peer| peer.id == member.id);
            rows.push([
                member.name.clone(),
                self.cluster.state(view),
                cell(peer.and_then(|peer| peer.lag)),
                cell(reads.per_second),
                reads.p99_cell(),
                cell(writes.per_second),
                writes.p99_cell(),
                cell(errors.per_second),
            ]);
        }

        let headings =
            ["MEMBER", "STATE", "LAG", "READS/S", "READ P99", "WRITES/S", "WRITE P99", "ERRORS/S"];
        let tables = [
            Table::new(headings, rows),
            self.consumers("USER", |usage| &usage.users),
            self.consumers("CLIENT", |usage| &usage.addresses),
            self.consumers("PREFIX", |usage| &usage.prefixes),
        ];
        TopView { headline: self.cluster.headline(), rate, tables }
    }

    /// Returns the requests of one `kind` that `member` has served since the sample `before`.
    fn traffic(&self, before: &Self, member: NodeId, kind: fn(&Counters) -> &Latencies) -> Traffic {
        let (Some(now), Some(then)) = (self.reports.get(&member), before.reports.get(&member))
        else {
            return Traffic::default();
        };

        // The first view compares a sample with itself, so the time needs a lower bound.
        let seconds = (self.time - before.time).max(INTERVAL / 2).as_secs_f64();
        let requests = kind(&now.counters).since(kind(&then.counters));
        Traffic {
            per_second: Some((requests.count() as f64 / seconds).round() as u64),
            p99_millis: requests.quantile(0.99),
        }
    }

    /// Returns the heaviest consumers of one `kind`, over all members.
    fn consumers(&self, heading: &'static str, kind: fn(&Usage) -> &[Consumer]) -> Table {
        let mut by_name = BTreeMap::<&str, Rates>::new();
        for MemberLoad { usage, .. } in self.reports.values() {
            for Consumer { name, load } in kind(usage) {
                by_name.entry(name).or_default().add(load, usage.seconds);
            }
        }

        let mut heaviest = Vec::from_iter(by_name);
        heaviest.sort_by(|(_, one), (_, other)| other.weight().total_cmp(&one.weight()));
        heaviest.truncate(CONSUMER_ROWS);

        let rows = heaviest.into_iter().map(|(name, rates)| {
            let name = if name.is_empty() { "(all keys)".into() } else { key_text(name) };
            [
                name,
                format!("{:.1}", rates.requests),
                format!("{:.1}", rates.errors),
                size(rates.received_bytes as u64),
                size(rates.sent_bytes as u64),
            ]
        });
        Table::new([heading, "REQUESTS/S", "ERRORS/S", "IN/S", "OUT/S"], rows)
    }
}

/// The terminal in its full-screen mode, until this is dropped.
struct Screen(DefaultTerminal);

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = ratatui::try_restore();
    }
}

impl Screen {
    /// Shows a new sample each second, until the user quits.
    async fn run(&mut self, axon: &Axon, mut last: LoadSample) -> Result {
        let mut view = last.view(&last);
        let mut rates = VecDeque::new();

        loop {
            let mut next = std::pin::pin!(async {
                tokio::time::sleep(INTERVAL).await;
                LoadSample::take(axon).await
            });

            // A slow cluster must not keep the user from quitting.
            let sample = loop {
                self.0.draw(|frame| draw(frame, &view, &rates))?;
                if wants_to_quit()? {
                    return Ok(());
                }
                if let Ok(sample) = tokio::time::timeout(INPUT_INTERVAL, &mut next).await {
                    break sample;
                }
            };

            match sample {
                Ok(sample) => {
                    view = sample.view(&last);
                    last = sample;
                }
                Err(failure) => {
                    view.headline = format!("STALE: {}", escaped(failure.message));
                    view.rate = 0;
                }
            }
            rates.push_front(view.rate);
            rates.truncate(CHART_POINTS);
        }
    }
}

fn wants_to_quit() -> Result<bool> {
    while event::poll(Duration::ZERO)? {
        let Event::Key(key) = event::read()? else { continue };
        let is_ctrl_c = key.code == KeyCode::Char('c') && key.modifiers == KeyModifiers::CONTROL;
        if is_ctrl_c || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Draws the headline, the tables, and in the remaining space a chart of `rates`, newest first.
fn draw(frame: &mut Frame, view: &TopView, rates: &VecDeque<u64>) {
    let mut heights = vec![Constraint::Length(2)];
    heights.extend(view.tables.iter().map(|table| Constraint::Max(table.rows.len() as u16 + 2)));
    heights.push(Constraint::Fill(1));
    let areas = Layout::vertical(heights).split(frame.area());
    let [headline_area, table_areas @ .., chart_area] = &*areas else { return };

    frame.render_widget(view.headline.as_str().bold(), *headline_area);

    for (table, area) in view.tables.iter().zip(table_areas) {
        let widths = table.widths().map(|width| width.min(40) as u16);
        let rows = table.rows.iter().cloned().map(Row::new);
        let header = Row::new(table.headings.clone()).reversed();
        let widget = widgets::Table::new(rows, widths).column_spacing(2).header(header);
        frame.render_widget(widget, *area);
    }

    let title = format!("{} requests/s; press q to quit ", view.rate);
    let chart = Sparkline::default()
        .data(rates.iter().copied())
        .direction(widgets::RenderDirection::RightToLeft)
        .cyan()
        .block(Block::new().borders(Borders::TOP).title(title));
    frame.render_widget(chart, *chart_area);
}
