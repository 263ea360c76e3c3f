# The composite GitHub Action; see docs/ci.md.
name: isopod cluster
description: Install isopod and start a disposable Kubernetes cluster on a Linux runner

inputs:
  name:
    description: Name of the cluster
    default: ci
  args:
    description: Flags of `isopod cluster create`, separated by spaces or line breaks
    default: ""
  images:
    description: Images to load from Docker or Podman, separated by spaces or line breaks
    default: ""
  snapshot:
    description: File from `isopod cluster export`; the cluster is a copy of it
    default: ""
  create:
    description: Set to false to install isopod without creating a cluster
    default: "true"
  rootless:
    description: Set to true to run the cluster as the runner's user instead of using sudo
    default: "false"
  base-url:
    description: URL or directory of a release's files; by default, the release that has the tag of this action
    default: ""
  binary:
    description: Path of an isopod binary to use instead of a release
    default: ""

outputs:
  kubeconfig:
    description: Path of the admin kubeconfig, which later steps also find in KUBECONFIG
    value: ${{ steps.cluster.outputs.kubeconfig }}

runs:
  using: composite
  steps:
    - id: cluster
      shell: sh
      run: '"$GITHUB_ACTION_PATH/scripts/action"'
      # As variables, inputs are never parsed as shell code.
      env:
        INPUT_NAME: ${{ inputs.name }}
        INPUT_ARGS: ${{ inputs.args }}
        INPUT_IMAGES: ${{ inputs.images }}
        INPUT_SNAPSHOT: ${{ inputs.snapshot }}
        INPUT_CREATE: ${{ inputs.create }}
        INPUT_ROOTLESS: ${{ inputs.rootless }}
        INPUT_BASE_URL: ${{ inputs.base-url }}
        INPUT_BINARY: ${{ inputs.binary }}
        ACTION_REPOSITORY: ${{ github.action_repository }}
        ACTION_REF: ${{ github.action_ref }}
