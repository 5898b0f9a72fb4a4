"""Spreads work over the iterations of the event loop, so that Raft and gossip still get their turn.

Choose by what is known about the work:

- `admission`: new requests, which may be refused. Each urgency gets 4 ms per iteration.
- `input_slices`: received bytes, whose cost is measured. Each port gets 4 ms per iteration.
- `bursts`: many short calls that must all run, in order. 64 run per iteration.
- `backlog`: items that may be added twice, or withdrawn, while they wait.
- `pacer`: coroutines of unknown cost. Together they get 3 ms per iteration.
- `step_queue`: long steps that cannot be divided. The loop gets a rest after each.

Only `backlog` needs a task, and always defers its work. The others run it at once if there is room.
Work that can leave the event loop belongs in `registry.runtime.background`.
"""
