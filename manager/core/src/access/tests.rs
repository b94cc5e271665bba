//! Tests of the limits of deployers and viewers.
