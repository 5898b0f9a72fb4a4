# After `pre-commit install`, each commit of Python files runs the quick part of `make check`.
# The hook calls make, so it uses the same versions of the tools as CI.
repos:
  - repo: local
    hooks:
      - id: lint
        name: make lint (`make format` corrects most findings)
        entry: make lint
        language: system
        types_or: [python, toml]
        pass_filenames: false
