name: Release

# A tag drafts a release. Publishing the draft pushes its image and the chart; CONTRIBUTING.md lists the settings for that.
# A run by hand on a branch builds and tests the same files, and drafts no release.
on:
  push:
    tags: ["v*"]
  release:
    types: [published]
  workflow_dispatch:

permissions: {}

defaults:
  run:
    shell: bash

jobs:
  dist:
    if: github.event_name != 'release'
    runs-on: ${{ matrix.runner }}
    # This job runs the dependencies' code, so it can neither sign nor publish.
    permissions:
      contents: read
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    # The binary contains Debian 12's glibc. The tests need namespaces. No cache goes into a release.
    container:
      image: rust:1.95-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check the tag
        if: github.ref_type == 'tag'
        run: |
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml ||
            { echo "The tag $GITHUB_REF_NAME is not the version in Cargo.toml: tag the commit that sets it"; exit 1; }
      - name: Install packages
        run: |
          sed -i 's/^Types: deb$/& deb-src/' /etc/apt/sources.list.d/debian.sources
          apt-get update
          apt-get install -y --no-install-recommends busybox-static curl dnsmasq-base iproute2 jq libc6-dev man-db openssl \
            procps python3 rpm strace systemd-container umoci
      - run: make dist
      - run: deploy/dist-test target/dist
      - name: Add the sources that the LGPL and the GPL ask for
        working-directory: target/dist
        run: |
          name="kontiki-debian-sources-$(dpkg --print-architecture)"
          mkdir "$name"
          env -C "$name" apt-get source --download-only glibc busybox
          tar --remove-files -cf "$name.tar" "$name"
          sha256sum "$name.tar" >>SHA256SUMS
      # CI runs on amd64 only.
      - run: make test
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ runner.arch }}
          path: target/dist
          if-no-files-found: error

  draft:
    if: github.ref_type == 'tag'
    needs: dist
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      id-token: write
      attestations: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v7
      - name: Collect the files
        run: |
          mv ./*/kontiki* .
          cat ./*/SHA256SUMS >SHA256SUMS
          sha256sum --check --strict SHA256SUMS
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: |
            kontiki*
            SHA256SUMS
      - name: Draft the release
        run: |
          gh release create "$GITHUB_REF_NAME" kontiki* SHA256SUMS --draft --verify-tag --title "Kontiki ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)."

  publish:
    if: github.event_name == 'release' && vars.REGISTRY != ''
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
      id-token: write
      attestations: write
    env:
      REGISTRY: ${{ vars.REGISTRY }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Whoever may edit a draft can replace its files, so only those that this workflow has built from this tag are pushed.
      - name: Download and verify the images
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release download "$GITHUB_REF_NAME" --pattern '*.oci.tar' --dir "$RUNNER_TEMP/images"
          for file in "$RUNNER_TEMP"/images/*; do
            gh attestation verify "$file" --repo "$GITHUB_REPOSITORY" --source-ref "$GITHUB_REF" --source-digest "$GITHUB_SHA" \
              --signer-workflow "$GITHUB_REPOSITORY/.github/workflows/release.yml"
          done
      # The runner's image has helm, jq and skopeo.
      - name: Push the image and the chart
        id: push
        env:
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          # The job's token goes to a registry only on request, never because a password is missing.
          REGISTRY_PASSWORD: ${{ vars.REGISTRY_TAKES_JOB_TOKEN == 'true' && github.token || secrets.REGISTRY_PASSWORD }}
        run: |
          : "${REGISTRY_PASSWORD:?set the secret REGISTRY_PASSWORD, or the variable REGISTRY_TAKES_JOB_TOKEN}"
          export REGISTRY_AUTH_FILE="$RUNNER_TEMP/auth.json"
          skopeo login --username "$REGISTRY_USER" --password-stdin "${REGISTRY%%/*}" <<<"$REGISTRY_PASSWORD"
          helm registry login --username "$REGISTRY_USER" --password-stdin "${REGISTRY%%/*}" <<<"$REGISTRY_PASSWORD"
          tools/publish "$RUNNER_TEMP/images" "$REGISTRY" >>"$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ steps.push.outputs.image }}
          subject-digest: ${{ steps.push.outputs.image-digest }}
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ steps.push.outputs.chart }}
          subject-digest: ${{ steps.push.outputs.chart-digest }}
