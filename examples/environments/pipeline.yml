# Copy this to .github/workflows/ of the repository that has your configuration.
# It moves the branch `production` to each commit of `main` that staging has rolled out.
#
# Each job runs on a host of its cluster, with `registry` on the path, and asks the local agent.
# Give the environments `staging` and `production` each a secret WAIT_TOKEN of their own cluster.
name: promote
"on":
  push:
    branches: [main]

jobs:
  staging:
    runs-on: [self-hosted, staging]
    environment: staging
    permissions: {}
    steps:
      - name: Wait until staging has rolled out this commit
        env:
          REGISTRY_HTTP_TOKEN: ${{ secrets.WAIT_TOKEN }}
        run: registry release wait -commit="$GITHUB_SHA"

  production:
    needs: staging
    runs-on: [self-hosted, production]
    environment: production
    permissions: {contents: write}
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}
      # Push this commit and not `main`, which may have moved on to a commit that staging has not tried.
      # Without --force, a late job cannot move production back.
      - name: Move the branch
        run: |
          # An old job that is repeated could promote a value that main has reverted since.
          git fetch --quiet origin main
          changed=$(git diff --name-only "$GITHUB_SHA" FETCH_HEAD -- config)
          if [ "$GITHUB_RUN_ATTEMPT" != 1 ] && [ -n "$changed" ]; then
            echo "::error::The branch was not moved, because a later commit has changed config/. Repeat that commit's job."
            exit 4
          fi
          git push origin "$GITHUB_SHA:refs/heads/production"
      - name: Wait until production has rolled out this commit
        env:
          REGISTRY_HTTP_TOKEN: ${{ secrets.WAIT_TOKEN }}
        run: registry release wait -commit="$GITHUB_SHA"
