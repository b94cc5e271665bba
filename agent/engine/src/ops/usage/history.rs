//! The last 24 hours of the host and of each service. Times are Unix times in seconds.
//!
//! A series belongs to a service's ID, so a new service inherits nothing from an earlier one with
//! the same name.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use prost::Message;
use shoal_proto::v1::{GetUsageHistoryRequest, UsagePoint};

use super::rates::{add_point, divide_usage};
use super::reading::Reading;
use super::resolution::{COARSE, HOURLY, Resolution, empty_point};
use super::route_totals::RouteTotals;
use super::series::Series;

/// Maximum number of services. The service that has been inactive for longest is evicted first.
pub(super) const MAX_SERVICES: usize = 1000;

/// Points by the start of their intervals.
pub(super) type Points = BTreeMap<i64, UsagePoint>;

#[derive(Message)]
pub(super) struct History {
    #[prost(message, required, tag = "1")]
    host: Series,
    /// The series of formats before 12, by full service name. They only expire.
    #[prost(btree_map = "string, message", tag = "2")]
    by_name: BTreeMap<String, Series>,
    /// Series by service ID.
    #[prost(btree_map = "string, message", tag = "3")]
    services: BTreeMap<String, Series>,
    #[prost(message, required, tag = "4")]
    pub(super) routes: RouteTotals,
}

/// Identifies a series.
pub(super) enum SeriesKey {
    Host,
    /// A service, by its ID.
    Service(String),
    /// A series without an ID. What it has before `since` belongs to an earlier service.
    Named {
        name: String,
        since: i64,
    },
}

impl History {
    /// Adds a reading, and deletes expired intervals.
    pub(super) fn record(&mut self, time: i64, reading: Reading) {
        self.host.expire(time);
        for services in [&mut self.by_name, &mut self.services] {
            services.retain(|_, series| {
                series.expire(time);
                series.last_active().is_some()
            });
        }

        if reading.host.is_some() {
            self.host.record(time, &UsagePoint { usage: reading.host, ..UsagePoint::default() });
        }
        for (id, service) in reading.services {
            let series = self.services.entry(id).or_default();
            series.record(time, &service.point);
            if !service.name.is_empty() {
                series.name = service.name;
                series.stack = service.stack;
            }
        }

        while self.services.len() > MAX_SERVICES {
            let oldest = self.services.iter().min_by_key(|(_, series)| series.last_active());
            let oldest = oldest.map(|(id, _)| id.clone()).unwrap_or_default();
            self.services.remove(&oldest);
        }
    }

    /// Removes the series of a stack's services, and returns their keys.
    pub(super) fn remove_stack(&mut self, stack: &str) -> Vec<SeriesKey> {
        let (own, others): (BTreeMap<_, _>, _) = std::mem::take(&mut self.services)
            .into_iter()
            .partition(|(_, series)| series.stack == stack);
        self.services = others;
        own.into_keys().map(SeriesKey::Service).collect()
    }

    /// Returns the series that `request` asks for.
    pub(super) fn select(&self, request: &GetUsageHistoryRequest) -> Vec<SeriesKey> {
        if request.stack.is_empty() && request.service.is_empty() {
            return vec![SeriesKey::Host];
        }
        if request.resolved_services.is_empty() {
            return self.select_by_name(&request.stack, &request.service);
        }

        let mut keys = Vec::new();
        for service in &request.resolved_services {
            let since = service.created_at.unwrap_or_default().seconds;
            keys.push(SeriesKey::Service(service.id.clone()));
            keys.push(SeriesKey::Named { name: service.name.clone(), since });
        }
        keys
    }

    /// Selects series for a manager of protocol 11, which sends no IDs.
    fn select_by_name(&self, stack: &str, service: &str) -> Vec<SeriesKey> {
        let matches = |name: &str, series: &Series| {
            let is_in_stack = stack.is_empty() || series.stack == stack;
            is_in_stack && (service.is_empty() || name == service)
        };
        let current = self.services.iter().filter(|(_, series)| matches(&series.name, series));
        let current = current.map(|(id, _)| SeriesKey::Service(id.clone()));
        let named = self.by_name.iter().filter(|(name, series)| matches(name, series));
        let named = named.map(|(name, _)| SeriesKey::Named { name: name.clone(), since: 0 });
        current.chain(named).collect()
    }

    /// Returns the points of a series that begin at `end` or earlier.
    pub(super) fn points(&self, key: &SeriesKey, resolution: Resolution, end: i64) -> Points {
        if resolution == HOURLY {
            return into_hours(self.points(key, COARSE, end), end);
        }
        let (series, since) = match key {
            SeriesKey::Host => (Some(&self.host), 0),
            SeriesKey::Service(id) => (self.services.get(id), 0),
            SeriesKey::Named { name, since } => (self.by_name.get(name), *since),
        };
        let points = series.into_iter().flat_map(|series| series.points(&self.host, resolution));
        let points = points.map(|point| (point.start(), point));
        points.filter(|(start, _)| (since..=end).contains(start)).collect()
    }

    /// Returns the hours that have ended at `time`, for the host and each service.
    pub(super) fn completed_hours(&self, time: i64) -> Vec<(SeriesKey, Points)> {
        let end = HOURLY.start_of(time) - 1;
        let services = self.services.keys().cloned().map(SeriesKey::Service);
        let with_hours = |key: SeriesKey| {
            let hours = self.points(&key, HOURLY, end);
            (key, hours)
        };
        services.chain([SeriesKey::Host]).map(with_hours).collect()
    }
}

/// Combines coarse points into hours. An interval without a point counts as unused, so that a task
/// that left a failed node does not count twice.
fn into_hours(coarse: Points, end: i64) -> Points {
    let mut hours = Points::new();
    for (start, point) in coarse {
        let hour = HOURLY.start_of(start);
        add_point(hours.entry(hour).or_insert_with(|| empty_point(hour)), &point);
    }
    for (start, hour) in &mut hours {
        let intervals = (end - start).min(HOURLY.step - 1) / COARSE.step + 1;
        hour.usage = hour.usage.map(|sum| divide_usage(sum, intervals as f64));
    }
    hours
}
