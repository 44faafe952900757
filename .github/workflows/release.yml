# Builds and checks the release artifacts and the image. They are attached to the run; nothing is published.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  artifacts:
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    container:
      # The Debian release of the image, and so the oldest glibc that the artifacts support.
      image: rust:1.100-bookworm
      # The checks create namespaces.
      options: --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Install tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install -y --no-install-recommends dpkg-dev iproute2 jq procps python3-venv redis-tools systemd
      - name: Check that the tag names this version
        if: github.ref_type == 'tag'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: deploy/release
      - run: deploy/release-check
      - run: deploy/image-check
      - run: cargo package --locked -p quorate-primitives -p quorate-runtime -p quorate-client
      - uses: actions/upload-artifact@v4
        with:
          name: linux-${{ matrix.architecture }}
          path: target/artifacts
          if-no-files-found: error

  image:
    needs: artifacts
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: linux-*
          path: target
      - uses: docker/setup-qemu-action@v3
      - uses: docker/setup-buildx-action@v3
      - name: Take the binaries from the tarballs
        run: |
          mkdir target/binaries target/artifacts
          for architecture in amd64 arm64; do
            (cd "target/linux-$architecture" && sha256sum --check SHA256SUMS)
            tar -xzOf "target/linux-$architecture"/*.tar.gz --wildcards '*/bin/quorate' |
              install -m 0755 /dev/stdin "target/binaries/quorate-$architecture"
          done
          mv target/linux-*/quorate* target/artifacts/
      - name: Build the image, and run it on both architectures
        run: |
          build=(docker buildx build --file deploy/Containerfile --build-context build=target/binaries)
          for platform in linux/amd64 linux/arm64; do
            "${build[@]}" --platform "$platform" --tag quorate --load .
            docker run --rm --platform "$platform" quorate quorate version
          done
          version=$(target/binaries/quorate-amd64 version --output raw)
          "${build[@]}" --platform linux/amd64,linux/arm64 --tag "quorate:$version" \
            --output "type=oci,dest=target/artifacts/quorate-$version-image.oci.tar" .
      - name: Compute the checksums
        working-directory: target/artifacts
        run: sha256sum quorate* >SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/artifacts
          if-no-files-found: error
