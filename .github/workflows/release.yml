# Builds a draft release from a tag: see docs/how-to/release.md. actionlint has checked this workflow, but it has never run.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  release:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The package's etcd comes from Debian's mirror.
      - name: Build and sign on Debian 12
        env:
          SECRET_KEY: ${{ secrets.PLAIT_SECRET_KEY }}
        run: |
          docker run --rm --env SECRET_KEY --volume "$PWD:/source" debian:12 sh -ec '
            apt-get update
            apt-get install --yes --no-install-recommends ca-certificates git make gpg gpg-agent
            [ -z "$SECRET_KEY" ] || printenv SECRET_KEY | gpg --batch --import
            unset SECRET_KEY
            cp -r /source /plait
            make -C /plait release
            cp -r /plait/dist /source'
      - name: Upload
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file CHANGELOG.md dist/release/*
