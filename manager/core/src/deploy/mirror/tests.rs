//! Deploys of stacks with `x-shoal-mirror`.
