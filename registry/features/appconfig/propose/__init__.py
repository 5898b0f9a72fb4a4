"""Step 1 of a release: `/v1/release/…` and `api.releases` turn a request into a `Proposal`."""
