//! Resolved alerts and job runs as store objects. They reference nothing, so they outlive their
//! subjects. See [`crate::alert::archive`].

use std::sync::Arc;

use shoal_proto::{AlertId, ServiceId, v1};

use super::{ConvertError, Meta, RevisionId, Store};

/// A resolved alert.
#[derive(Debug, Clone, PartialEq)]
pub struct PastAlert {
    /// The ID that the alert had.
    pub id: AlertId,
    /// Version and timestamps of this record.
    pub meta: Meta,
    /// The alert's last state.
    pub alert: v1::Alert,
}

/// A run of a job.
#[derive(Debug, Clone, PartialEq)]
pub struct JobRun {
    /// The job's service and the number of the run.
    pub id: RevisionId,
    /// Version and timestamps of this record.
    pub meta: Meta,
    /// The run's state or result.
    pub run: v1::JobRun,
}

impl Store {
    /// Returns the resolved alerts in ID order.
    pub fn past_alerts(&self) -> impl Iterator<Item = &Arc<PastAlert>> {
        self.tables.past_alerts.values()
    }

    /// Returns the runs of all jobs in ID order.
    pub fn job_runs(&self) -> impl Iterator<Item = &Arc<JobRun>> {
        self.tables.job_runs.values()
    }

    /// Returns the runs of a job, oldest first.
    pub fn service_runs(
        &self,
        service: ServiceId,
    ) -> impl DoubleEndedIterator<Item = &Arc<JobRun>> {
        let [first, last] = [0, u64::MAX].map(|number| RevisionId { service, number });
        self.tables.job_runs.range(first..=last).map(|(_, run)| run)
    }
}

impl From<&PastAlert> for v1::PastAlertRecord {
    fn from(past: &PastAlert) -> Self {
        Self { meta: Some((&past.meta).into()), alert: Some(past.alert.clone()) }
    }
}

impl TryFrom<v1::PastAlertRecord> for PastAlert {
    type Error = ConvertError;

    fn try_from(record: v1::PastAlertRecord) -> Result<Self, ConvertError> {
        let alert = record.alert.unwrap_or_default();
        Ok(Self { id: alert.id.parse()?, meta: record.meta.into(), alert })
    }
}

impl From<&JobRun> for v1::JobRunRecord {
    fn from(record: &JobRun) -> Self {
        Self { meta: Some((&record.meta).into()), run: Some(record.run.clone()) }
    }
}

impl TryFrom<v1::JobRunRecord> for JobRun {
    type Error = ConvertError;

    fn try_from(record: v1::JobRunRecord) -> Result<Self, ConvertError> {
        let run = record.run.unwrap_or_default();
        let id = RevisionId { service: run.service_id.parse()?, number: run.number };
        Ok(Self { id, meta: record.meta.into(), run })
    }
}
