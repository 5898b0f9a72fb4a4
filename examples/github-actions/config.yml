# Copy this to .github/workflows/ of the repository that has your configuration in config/.
# A pull request is checked, and the job's summary shows what it changes. That needs no agent and no
# token, so it also works for forks. A merge is rolled out, and fails if it is rolled back.
# It releases to one cluster. To try each commit in staging first, see ../environments/pipeline.yml.
#
# The runner of the release needs `registry` on its path, and must reach an agent.
# Keep RELEASE_TOKEN in the environment `production`.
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
  check:
    if: github.event_name == 'pull_request'
    runs-on: ubuntu-latest
    permissions: {contents: read}
    steps:
      - uses: actions/checkout@v4
        with:
          # The commit is the merge of the pull request, and its first parent is the base branch.
          fetch-depth: 2
          persist-credentials: false
      - uses: actions/setup-python@v5
        with: {python-version: "3.14"}
      - name: Install the registry
        # Name your copy of the registry here, in the version that your servers run.
        run: pip install "registry-agent @ git+https://git.example.com/registry.git@VERSION"
      - name: Check
        shell: bash  # with pipefail
        run: registry release check config -since=HEAD^ -format=markdown | tee -a "$GITHUB_STEP_SUMMARY"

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
