//! Writes metric families from plain values, with the encoder of `prometheus-client`.

use std::borrow::Cow;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeLabelSet, EncodeMetric, MetricEncoder, NoLabelSet, prometheus_text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

/// A response that is being written.
pub(super) struct Page<'a>(DescriptorEncoder<'a>);

/// Appends the metrics that `write` produces to `text`, each with the label `node` if it is given.
pub(super) fn render(
    text: &mut String,
    node: Option<String>,
    write: impl Fn(&mut Page<'_>) -> fmt::Result + Send + Sync + 'static,
) -> fmt::Result {
    let labels = node.map(|name| (Cow::Borrowed("node"), Cow::Owned(name)));
    let mut registry = Registry::with_labels(labels.into_iter());
    registry.register_collector(Box::new(Writer(write)));
    prometheus_text::encode(text, &registry)
}

impl Page<'_> {
    /// Writes a series for each set of labels. By Prometheus convention, the family is a counter if
    /// its name ends in `_total`, and otherwise a gauge.
    pub(super) fn series<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (L, f64)>,
    ) -> fmt::Result {
        // The encoder appends the suffix again.
        let counter = name.strip_suffix("_total");
        let kind = if counter.is_some() { MetricType::Counter } else { MetricType::Gauge };
        let mut family = self.family(counter.unwrap_or(name), help, kind)?;
        for (labels, value) in values {
            let mut series = family.encode_family(&labels)?;
            match counter {
                Some(_) => series.encode_counter::<NoLabelSet, f64, f64>(&value, None)?,
                None => series.encode_gauge(&value)?,
            }
        }
        Ok(())
    }

    /// Writes a counter or gauge without labels.
    pub(super) fn value(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        self.series(name, help, [([("", ""); 0], value)])
    }

    /// Writes a metric that is updated as events happen.
    pub(super) fn metric(
        &mut self,
        name: &str,
        help: &str,
        metric: &impl EncodeMetric,
    ) -> fmt::Result {
        let name = name.strip_suffix("_total").unwrap_or(name);
        metric.encode(self.family(name, help, metric.metric_type())?)
    }

    /// Starts a metric family.
    pub(super) fn family<'s>(
        &'s mut self,
        name: &'s str,
        help: &str,
        kind: MetricType,
    ) -> Result<MetricEncoder<'s>, fmt::Error> {
        self.0.encode_descriptor(name, help, None, kind)
    }
}

struct Writer<F>(F);

impl<F> fmt::Debug for Writer<F> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Writer")
    }
}

impl<F: Fn(&mut Page<'_>) -> fmt::Result + Send + Sync + 'static> Collector for Writer<F> {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        (self.0)(&mut Page(encoder))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_values_cannot_inject_series() {
        let mut text = String::new();
        let write =
            |page: &mut Page<'_>| page.series("a_total", "A.", [([("b", "\"} 1\nc")], 2.0)]);
        render(&mut text, Some("m1".to_owned()), write).unwrap();
        let lines: Vec<_> = text.lines().collect();
        assert!(lines.len() == 3 && lines[1] == "# TYPE a_total counter", "{text}");
        assert!(lines[2].starts_with(r#"a_total{node="m1",b="\"} 1\nc"} 2"#), "{text}");
    }
}
