"""`make release` runs every test that a release needs, and keeps the record. See docs/testing/release.md."""
