"""A cluster with access control, a key for secrets and an audit log, in threads of the test."""

import os
import sys
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from importlib.util import find_spec, module_from_spec
from pathlib import Path
from typing import Any

from registry.testing.process import wait_until
from support.access.guarded import ACL, GuardedThread, guarded_thread


def new_key() -> str:
    return b64encode(os.urandom(32)).decode()


GOSSIP_KEY = new_key()


def write_keys(path: Path, *keys: str) -> str:
    path.touch(0o600)
    path.write_text("\n".join(keys))
    return str(path)


def plugins_with_routes() -> dict[str, object]:
    sys.path.append(str(Path(__file__).parents[3] / "plugins" / "registry-spring-config"))
    spec = find_spec(import_module("registry_spring_config").__name__)
    assert spec is not None
    assert spec.loader is not None
    module = module_from_spec(spec)  # a copy, because it holds an agent's state
    spec.loader.exec_module(module)
    sys.path.pop()
    return {"spring-config": module}


@contextmanager
def guarded_cluster(root: Path, stabilization: str = "10s") -> Iterator[list[GuardedThread]]:
    """Run a leader, a follower and a client agent. The follower votes after `stabilization`."""
    secrets = {"key_file": write_keys(root / "keys", new_key())}
    with ExitStack() as stack:

        def start(name: str, *arguments: str, **keys: Any) -> GuardedThread:
            keys |= {"encrypt": GOSSIP_KEY, "ui": True, "log_level": "debug"}
            keys["acl"] = {**ACL, "record_usage": True}
            keys["kv_versions"] = {"prefixes": [""]}
            keys["autopilot"] = {"last_contact_threshold": "1h"}  # healthy also after a stall
            keys["autopilot"]["server_stabilization_time"] = stabilization
            keys["plugins"] = plugins_with_routes()
            return stack.enter_context(guarded_thread(root, name, *arguments, **keys))

        leader = start("agent-leader", "-server", "-bootstrap", secrets=secrets)
        join = f"-retry-join=127.0.0.1:{leader.ok('GET /v1/agent/self')['Member']['Port']}"
        history = "GET /v1/history/?recurse"
        wait_until(lambda: leader.ok(history)["Kept"], "versions of all keys")
        audit = {"enabled": True, "sink": {"file": {"path": str(root / "audit.json")}}}
        follower = start("agent-follower", "-server", join, secrets=secrets, audit=audit)
        yield [leader, follower, start("agent-client", join)]
