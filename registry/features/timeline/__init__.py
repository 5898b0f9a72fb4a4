"""The timeline: what changed in the cluster, when, and who changed it.

It is a part of the replicated state, and is written by the command that makes the change.
`commands` turns the changes of a command into entries, `storage` keeps them within their budgets
and folds those of busy sources, and `queries` filters them by the reader's permissions. Another
feature adds entries by appending to `Transaction.events`.
"""
