//! Writes Prometheus metric families, one after the other.

use std::fmt::Error;
use std::time::Duration;

use proffer_cluster::types::metrics::Spread;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

/// Writes metric families. A family and its help text appear even if it has no samples.
pub struct MetricsEncoder<'a>(pub DescriptorEncoder<'a>);

impl MetricsEncoder<'_> {
    /// Writes a gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: u64) -> Result<(), Error> {
        self.0.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value)
    }

    /// Writes a gauge with one sample for each label set.
    pub fn gauges<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (L, u64)>,
    ) -> Result<(), Error> {
        self.family(name, help, MetricType::Gauge, rows, |row, value| row.encode_gauge(&value))
    }

    /// Writes `milliseconds` as a gauge in seconds, which may be negative. `None` writes a family without samples.
    pub fn offset(&mut self, name: &str, help: &str, milliseconds: Option<i64>) -> Result<(), Error> {
        let mut row = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        milliseconds.map_or(Ok(()), |milliseconds| row.encode_gauge(&(milliseconds as f64 / 1_000.0)))
    }

    /// Writes a counter without labels. The suffix `_total` is added to its name.
    pub fn counter(&mut self, name: &str, help: &str, value: u64) -> Result<(), Error> {
        count(&mut self.0.encode_descriptor(name, help, None, MetricType::Counter)?, value)
    }

    /// Writes a counter with one sample for each label set.
    pub fn counters<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (L, u64)>,
    ) -> Result<(), Error> {
        self.family(name, help, MetricType::Counter, rows, count)
    }

    /// Writes a counter of seconds.
    pub fn seconds(&mut self, name: &str, help: &str, spent: Duration) -> Result<(), Error> {
        let mut row = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        row.encode_counter::<NoLabelSet, f64, u64>(&spent.as_secs_f64(), None)
    }

    /// Writes a histogram of durations.
    pub fn duration(&mut self, name: &str, help: &str, spread: Spread) -> Result<(), Error> {
        spread_out(&mut self.0.encode_descriptor(name, help, None, MetricType::Histogram)?, spread)
    }

    /// Writes one histogram of durations for each label set.
    pub fn durations<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (L, Spread)>,
    ) -> Result<(), Error> {
        self.family(name, help, MetricType::Histogram, rows, spread_out)
    }

    fn family<L: EncodeLabelSet, V>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        rows: impl IntoIterator<Item = (L, V)>,
        write: impl Fn(&mut MetricEncoder<'_>, V) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut family = self.0.encode_descriptor(name, help, None, kind)?;
        for (labels, value) in rows {
            write(&mut family.encode_family(&labels)?, value)?;
        }
        Ok(())
    }
}

fn count(row: &mut MetricEncoder<'_>, value: u64) -> Result<(), Error> {
    row.encode_counter::<NoLabelSet, u64, u64>(&value, None)
}

fn spread_out(row: &mut MetricEncoder<'_>, spread: Spread) -> Result<(), Error> {
    row.encode_histogram::<NoLabelSet>(spread.seconds(), spread.count(), &spread.buckets(), None)
}
