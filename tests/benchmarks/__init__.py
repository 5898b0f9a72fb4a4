"""The benchmark behind `make bench`. `benchmarks.md` explains its figures.

It does to the registry and to a real Consul, *the peer*, what fleets do. Start at `rows`: its table
lists the rows of each scene. A scene (`scenes.py`) starts the agents of one program, which is a
*side* (`sides.py`). `runs.py` measures each row on both sides in turns. The load comes from the Go
program in `load`. `scale.py` is the one row without a peer; `etcd.py` and `engines.py`
have rows with other peers. `tables.py` and `picture.py` turn the values of
`results.py` into the report.
"""
