"""Detects a server whose state differs from the others, for example by a bug or a bad disk.

The servers compare digests of their state, on request and in the background:

1. The leader appends a *mark* to the log: a barrier whose data is a random id. It is no command, so
   it needs no feature level, and it passes through Raft and log engines like any entry.
2. A server that applies the mark takes a snapshot of its store, which is therefore at exactly that
   index. It computes a digest of each table in the background (`local`), while writes continue.
3. The leader fetches the digests (`comparer`) and judges them (`results`).
4. Each server stores the findings beside its state. It fetches the leader's findings after each
   comparison, and the findings of all servers before each report, so a finding outlasts restarts
   and leaders.

A difference is logged, has a metric and shows in `registry status`. It stops no server.
"""
