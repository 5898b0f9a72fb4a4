"""Tells how to find out whether a write took effect, after its answer was lost."""

#: The beginning of a path -> the command that shows its data. The first match counts.
_SHOWN_BY = {
    "/v1/acl/auth-method": "acl auth-method list",
    "/v1/acl/binding-rule": "acl binding-rule list",
    "/v1/acl/policy": "acl policy list",
    "/v1/acl/role": "acl role list",
    "/v1/acl/": "acl token list",
    "/v1/agent/force-leave/": "members",
    "/v1/agent/join/": "members",
    "/v1/agent/leave": "members",
    "/v1/agent/maintenance": "maint",
    "/v1/agent/service/maintenance/": "maint",
    "/v1/agent/service/": "catalog services",
    "/v1/appconfig/": "release status",
    "/v1/config": "config read",
    "/v1/drains": "drain",
    "/v1/event/": "watch -type=event",
    "/v1/history": "kv history",
    "/v1/kv/": "kv get",
    "/v1/operator/autopilot/": "operator autopilot get-config",
    "/v1/operator/keyring": "keyring -list",
    "/v1/operator/migrate": "operator raft list-peers",
    "/v1/operator/raft/": "operator raft list-peers",
    "/v1/release/apply": "release list",
    "/v1/release/purge/": "release show",
    "/v1/release/": "release status",
    "/v1/snapshot": "timeline",
    "/v1/txn": "kv get -recurse",
    "/v1/weights": "weight",
    "": "status",
}


def lost_write(error: BaseException | None) -> str:
    """Return the path of the write with an unknown outcome that caused `error`, or ""."""
    while error is not None:
        if path := getattr(error, "lost_write", ""):
            return str(path)
        error = error.__cause__ or error.__context__
    return ""


def check_hint(error: BaseException) -> str:
    """Return the next step after a lost answer, to end the error's line; otherwise ""."""
    if not (path := lost_write(error)):
        return ""
    shown_by = next(line for start, line in _SHOWN_BY.items() if path.startswith(start))
    return f"; check with `registry {shown_by}` before you repeat the command"
