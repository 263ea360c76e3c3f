//! Tests with other projects' manifests and programs. `make test` skips them, and the slices of `make test-all` run them.

mod addon_edits;
mod addons;
mod container_view;
mod gateway_api;
mod gateway_streams;
mod helm;
mod images;
mod import_kubeadm;
mod k3s;
mod kubeadm;
mod kubelet;
mod manifests;
mod node_view;
mod prometheus;
mod restic;
mod restores;
mod s3;
mod sbom;
mod why;
