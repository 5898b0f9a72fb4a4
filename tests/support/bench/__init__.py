"""The benchmark behind `make bench`. `registry/docs/benchmarks.md` explains its figures.

`workloads.py` and `scale.py` say what is measured, and `goals.py` what is expected. `__main__.py`
runs them and saves the rows of `results.py`. `table.py` and `picture.py` need only these rows.
"""
