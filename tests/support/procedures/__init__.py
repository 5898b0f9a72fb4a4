"""The check of promise 7: "Success" and a green `registry status` mean that the cluster works.

An operator runs the manual's procedures on a cluster from `registry init`, with faults and mistakes
between them. The same code drives processes (`machines.py`) and the simulator
(`simulation/procedures.py`). Start reading at `sequence.py`.
"""
