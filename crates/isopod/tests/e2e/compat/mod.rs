//! Tests with other projects' manifests and programs. `make test` skips them, and `make test-compat` runs them.

mod gateway_api;
mod helm;
mod manifests;
mod prometheus;
mod sbom;
