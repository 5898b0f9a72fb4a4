# Copy this to .github/workflows/ of the repository that has your configuration in config/.
# A pull request gets its plan as a comment. A merge is rolled out, and fails if it is rolled back.
# It releases to one cluster. To try each commit in staging first, see ../environments/pipeline.yml.
#
# The runner needs `registry` and `gh` on its path, and must reach an agent. A plan shows values:
# give PLAN_TOKEN only read on config/, and keep RELEASE_TOKEN in the environment `production`.
name: config
"on":
  pull_request:
    paths: [config/**]
  push:
    branches: [main]
    paths: [config/**]

env:
  REGISTRY_HTTP_ADDR: ${{ vars.REGISTRY_HTTP_ADDR }}
  REGISTRY_EXPLAIN: "1"

jobs:
  plan:
    if: github.event_name == 'pull_request'
    runs-on: self-hosted
    permissions: {contents: read, pull-requests: write}
    steps:
      - uses: actions/checkout@v4
      - name: Plan
        env:
          REGISTRY_HTTP_TOKEN: ${{ secrets.PLAN_TOKEN }}
        # The exit status 2 only says that there are changes.
        run: registry release plan config >"$RUNNER_TEMP/plan.txt" 2>&1 || test $? = 2
      - name: Show it on the pull request
        if: ${{ !cancelled() }}
        env:
          GH_TOKEN: ${{ github.token }}
          NUMBER: ${{ github.event.number }}
        run: sed 's/^/    /' "$RUNNER_TEMP/plan.txt" | tail -c 60000 | gh pr comment "$NUMBER" --body-file -

  release:
    if: github.event_name == 'push'
    runs-on: self-hosted
    environment: production
    # A revert must not wait for the rollout that it ends. A cancelled job leaves its rollout running.
    # A repeated job cancels nothing, because the running job may have newer files.
    concurrency:
      group: config
      cancel-in-progress: ${{ github.run_attempt == 1 }}
    permissions: {contents: read}
    steps:
      - uses: actions/checkout@v4
      - name: Roll out
        env:
          REGISTRY_HTTP_TOKEN: ${{ secrets.RELEASE_TOKEN }}
          MESSAGE: ${{ github.event.head_commit.message }}
        # The exit status is 3 if it is rolled back. It is 4 if it needs approval: run the job again then.
        # With 5 it is served, but no instance could try it. That is only a warning here.
        run: |
          # An old job that is repeated would bring old values back.
          git fetch --quiet origin main
          changed=$(git diff --name-only HEAD FETCH_HEAD -- config)
          if [ -n "$changed" ]; then
            echo "::notice::Nothing was applied, because a later commit has changed config/. See that commit's job."
            exit
          fi
          registry release apply config -m "$(echo "$MESSAGE" | head -n 1)" && exit
          test $? = 5 && echo "::warning::The release is served, but was not tried on a canary."
