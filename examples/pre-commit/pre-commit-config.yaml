# Copy this to .pre-commit-config.yaml in the repository that has your configuration in config/,
# and run `pre-commit install`. `registry` must be on the path.
repos:
  - repo: local
    hooks:
      - id: registry-release-check
        name: Check the configuration
        language: system
        entry: registry release check config
        pass_filenames: false
        # A pattern in `files` would miss a commit that only deletes a file.
        always_run: true
