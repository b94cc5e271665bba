//! Tests of the effective policy, the recovery keys and the coverage.
