//! Prometheus' text format. A library for it would add several crates to every service.

use super::{MeasuredValue, Measurement, Metrics};
use std::fmt::{self, Display, Write};

impl Metrics {
    /// Returns the [measurements](Self::measurements) and `axon_ready` in Prometheus' text format.
    /// They are all that Axon's alert rules need. Append the text to your own `/metrics` page.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// assert!(cluster.metrics().to_prometheus().contains("\naxon_ready 1\n"));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn to_prometheus(&self) -> String {
        let help = "1 if linearizable reads can be served.";
        let ready = MeasuredValue::Gauge(self.is_ready.into());
        let mut measurements = vec![Measurement::new("axon_ready", help, Vec::new(), ready)];
        measurements.extend(self.measurements());

        let mut page = String::new();
        for family in measurements.chunk_by(|one, next| one.name == next.name) {
            write_family(&mut page, family).expect("writing to a string succeeds");
        }
        page
    }
}

/// Writes measurements that have the same name.
fn write_family(page: &mut String, family: &[Measurement]) -> fmt::Result {
    let Measurement { name, help, value, .. } = &family[0];
    let kind = match value {
        MeasuredValue::Counter(_) => "counter",
        MeasuredValue::Gauge(_) => "gauge",
        MeasuredValue::Histogram { .. } => "histogram",
    };
    writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}")?;

    for Measurement { labels, value, .. } in family {
        match value {
            MeasuredValue::Counter(value) | MeasuredValue::Gauge(value) => {
                write_sample(page, name, labels, value)?;
            }
            MeasuredValue::Histogram { values, per_unit } => {
                let bounded = values
                    .cumulative_counts()
                    .map(|(bound, count)| ((bound as f64 / per_unit).to_string(), count));
                for (bound, count) in bounded.chain([("+Inf".into(), values.count())]) {
                    let labels = [&labels[..], &[("le", bound)]].concat();
                    write_sample(page, format_args!("{name}_bucket"), &labels, count)?;
                }

                let sum = values.sum() as f64 / per_unit;
                write_sample(page, format_args!("{name}_sum"), labels, sum)?;
                write_sample(page, format_args!("{name}_count"), labels, values.count())?;
            }
        }
    }
    Ok(())
}

fn write_sample(
    page: &mut String,
    name: impl Display,
    labels: &[(&str, String)],
    value: impl Display,
) -> fmt::Result {
    if labels.is_empty() {
        return writeln!(page, "{name} {value}");
    }

    let pair = |(label, text): &(&str, String)| {
        let escaped = text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        format!("{label}=\"{escaped}\"")
    };
    let pairs: Vec<String> = labels.iter().map(pair).collect();
    writeln!(page, "{name}{{{}}} {value}", pairs.join(","))
}
