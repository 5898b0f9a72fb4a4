"""Stores ACL tokens, policies and roles, and finds the permissions that they give.

Each command, query and call declares the permissions that it needs (`declarations`). Where a
concurrent write could change which permissions are needed, `rechecked` checks again in `apply`.

This package has only the commands that the leader proposes by itself (`setup`, `replicas`). The
commands with which clients manage tokens are in `registry.features`.
"""
