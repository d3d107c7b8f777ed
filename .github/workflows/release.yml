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
      - name: Build and sign
        env:
          SECRET_KEY: ${{ secrets.PLAIT_SECRET_KEY }}
        run: |
          [ -z "$SECRET_KEY" ] || gpg --batch --import <<<"$SECRET_KEY"
          make release
      - name: Upload
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file CHANGELOG.md dist/release/*
