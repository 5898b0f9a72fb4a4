"""Spreads work over the iterations of the event loop, so that Raft and gossip still get their turn.

Choose by what is known about the work:

    module      the work                           one iteration runs     the next one is
    admission   new requests, which may be refused 4 ms for each lane     of the next caller
    bursts      many short calls; each must run    64 calls               the oldest
    backlog     items that may be added again      a given number, each   of the next owner
                while they wait, or be withdrawn   item once
    pacer       coroutines of unknown cost         3 ms of their steps    the oldest coroutine
    step_queue  one long step whose size is known  one step; then the     the smallest, unless
                and which cannot be divided        loop rests as long     another has waited long

Only `backlog` needs a task, and always defers its work. The others run it at once if there is room.
Work that can leave the event loop belongs in `registry.runtime.background`.
"""
