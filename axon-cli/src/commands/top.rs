//! `top`: a live view of the members, their rates, and who causes the load.

use super::cluster::{Survey, ask};
use crate::connection::Axon;
use crate::failure::Result;
use crate::terminal::{self, Table, cell};
use crate::values::{escaped, size};
use axon_core::NodeId;
use axon_server::wire::counters::{Counters, Latencies};
use axon_server::wire::usage::{Consumer, Usage};
use clap::Args;
use futures_util::future::join_all;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Stylize;
use ratatui::widgets::{self, Block, Borders, Row, Sparkline};
use ratatui::{DefaultTerminal, Frame};
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(1);
/// Rows for each kind of consumer.
const CONSUMERS: usize = 5;
/// Rates in the chart: more than a terminal has columns.
const HISTORY: usize = 1_000;

/// Show live rates of the members, and which users, clients and prefixes cause the load
///
/// The rates of members are those of the last second; the others are averages of the last minute. q quits.
#[derive(Args)]
pub struct Top {
    /// Print one sample and exit, as it does without a terminal
    #[arg(long)]
    once: bool,
}

/// What the members report at one time.
struct Sample {
    time: Instant,
    survey: Survey,
    loads: BTreeMap<NodeId, (Counters, Usage)>,
}

/// What is shown.
struct View {
    headline: String,
    /// Reads and writes a second.
    rate: u64,
    tables: [Table; 4],
}

impl Top {
    pub async fn run(self, axon: &Axon) -> Result {
        let first = Sample::take(axon).await?;
        if axon.json {
            return first.loads.iter().try_for_each(|(id, (counters, usage))| {
                terminal::json(
                    &serde_json::json!({ "id": id, "counters": counters, "usage": usage }),
                )
            });
        }
        if self.once || !terminal::is_terminal() {
            tokio::time::sleep(INTERVAL).await;
            let view = Sample::take(axon).await?.view(&first);
            terminal::line(view.headline)?;
            return view.tables.iter().try_for_each(|table| terminal::line("").and(table.print()));
        }
        Screen(ratatui::try_init()?).run(axon, first).await
    }
}

impl Sample {
    async fn take(axon: &Axon) -> Result<Self> {
        let survey = Survey::take(axon).await?;
        let time = Instant::now();
        let loads =
            survey.members.iter().filter(|(_, status)| status.is_ok()).map(async |(member, _)| {
                let load = tokio::try_join!(
                    ask(axon, member, "/v1/counters"),
                    ask(axon, member, "/v1/usage")
                );
                Some((member.id, load.ok()?))
            });
        let loads = join_all(loads).await.into_iter().flatten().collect();
        Ok(Self { time, survey, loads })
    }

    fn view(&self, before: &Self) -> View {
        let seconds = (self.time - before.time).max(INTERVAL / 2).as_secs_f64();
        let rate = |requests: &Latencies| (requests.count() as f64 / seconds).round() as u64;
        let mut total = 0;
        let members = self.survey.members.iter().map(|(member, status)| {
            let both = self.loads.get(&member.id).zip(before.loads.get(&member.id));
            let since = |of: fn(&Counters) -> &Latencies| {
                both.map(|((now, _), (then, _))| of(now).since(of(then)))
            };
            let kinds = [since(|it| &it.reads), since(|it| &it.writes), since(|it| &it.errors)];
            let [reads, writes, errors] = kinds.each_ref().map(|kind| kind.as_ref().map(rate));
            let p99 = |kind: usize| {
                cell(
                    kinds[kind]
                        .as_ref()
                        .and_then(|it| it.quantile(0.99))
                        .map(|ms| format!("{ms:.1} ms")),
                )
            };
            total += reads.unwrap_or(0) + writes.unwrap_or(0);
            let lag = self
                .survey
                .view
                .peers
                .iter()
                .find(|peer| peer.id == member.id)
                .and_then(|peer| peer.lag);
            let state = self.survey.state(member, status);
            [
                member.name.clone(),
                state,
                cell(lag),
                cell(reads),
                p99(0),
                cell(writes),
                p99(1),
                cell(errors),
            ]
        });
        let headings =
            ["MEMBER", "STATE", "LAG", "READS/S", "READ P99", "WRITES/S", "WRITE P99", "ERRORS/S"];
        let tables = [
            Table::new(headings, members),
            self.consumers("USER", |usage| &usage.users),
            self.consumers("CLIENT", |usage| &usage.addresses),
            self.consumers("PREFIX", |usage| &usage.prefixes),
        ];
        View { headline: self.survey.headline(), rate: total, tables }
    }

    /// Returns the heaviest consumers of one kind, over all members.
    fn consumers(&self, heading: &'static str, of: fn(&Usage) -> &[Consumer]) -> Table {
        let mut rates = BTreeMap::<&str, [f64; 4]>::new();
        for (_, usage) in self.loads.values() {
            for Consumer { name, load } in of(usage) {
                let counts = [load.requests, load.errors, load.received_bytes, load.sent_bytes];
                for (sum, count) in rates.entry(name).or_default().iter_mut().zip(counts) {
                    *sum += count as f64 / usage.seconds.max(1) as f64;
                }
            }
        }
        // As on a node, a request weighs as much as 1 KiB.
        let weight = |[requests, _, received, sent]: [f64; 4]| requests * 1_024.0 + received + sent;
        let mut rates = Vec::from_iter(rates);
        rates.sort_by(|one, other| weight(other.1).total_cmp(&weight(one.1)));
        let rows =
            rates.into_iter().take(CONSUMERS).map(|(name, [requests, errors, received, sent])| {
                [
                    if name.is_empty() { "(all keys)" } else { name }.into(),
                    format!("{requests:.1}"),
                    format!("{errors:.1}"),
                    size(received as u64),
                    size(sent as u64),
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
    async fn run(&mut self, axon: &Axon, mut last: Sample) -> Result {
        let (mut view, mut rates) = (last.view(&last), VecDeque::new());
        loop {
            let mut next = std::pin::pin!(async {
                tokio::time::sleep(INTERVAL).await;
                Sample::take(axon).await
            });
            let sample = loop {
                self.0.draw(|frame| draw(frame, &view, &rates))?;
                if wants_to_quit()? {
                    return Ok(());
                }
                if let Ok(sample) =
                    tokio::time::timeout(Duration::from_millis(100), &mut next).await
                {
                    break sample;
                }
            };
            match sample {
                Ok(sample) => (view, last) = (sample.view(&last), sample),
                Err(failure) => {
                    (view.headline, view.rate) =
                        (format!("NOT CURRENT: {}", escaped(failure.message)), 0);
                }
            }
            rates.push_front(view.rate);
            rates.truncate(HISTORY);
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

fn draw(frame: &mut Frame, view: &View, rates: &VecDeque<u64>) {
    let heights = view.tables.iter().map(|table| Constraint::Max(table.rows.len() as u16 + 2));
    let constraints =
        [Constraint::Length(2)].into_iter().chain(heights).chain([Constraint::Fill(1)]);
    let areas = Layout::vertical(constraints).split(frame.area());
    frame.render_widget(view.headline.as_str().bold(), areas[0]);
    for (table, area) in view.tables.iter().zip(&areas[1..]) {
        let widths = table.widths().map(|width| width.min(40) as u16);
        let widget =
            widgets::Table::new(table.rows.iter().cloned().map(Row::new), widths).column_spacing(2);
        frame.render_widget(widget.header(Row::new(table.headings.clone()).reversed()), *area);
    }
    let title = format!("{} requests/s; q quits ", view.rate);
    let chart = Sparkline::default()
        .data(rates.iter().copied())
        .direction(widgets::RenderDirection::RightToLeft);
    frame.render_widget(
        chart.cyan().block(Block::new().borders(Borders::TOP).title(title)),
        areas[5],
    );
}
