"""The recorded conversations pass through a Consul client agent in front of our server, as far as
they pass in front of Consul's own.

Both fleets get every step of every case. Where our fleet differs from the recording, Consul's must
differ in the same way or get less far, or ours must respond as `departures.yaml` says. So the test
has no list of exceptions for a version of Consul. Only the campaign has a few costly cases.
"""

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import pytest

from conformance import replay
from conformance.departures import read_areas, recorded_areas
from conformance.every_step import Case, EveryStep, Outcome, shortfalls, summary
from conformance.recordings import must_run_alone
from registry.client import ApiError
from registry.testing.process import START_LIMIT_S, AgentProcess, wait_until
from support.from_consul.consul import ConsulAgent, joining, the_consul, use_token
from support.runs.campaign import IS_LONG

pytestmark = [pytest.mark.slow, pytest.mark.alone]

Outcomes = dict[str, list[Outcome]]

KIT = Path(replay.__file__).parent
#: Cases at once on one fleet. Most of them wait.
JOBS = 8

BRIDGE = {"plugins": {"settings": {"consul-move": {"bridge": True}}}}
ALLOWED = {"enable_script_checks": True, "disable_remote_exec": False}
#: The cases were recorded on a server, where a change of rights applies at once.
UNCACHED = {"acl": {"token_ttl": "0s", "policy_ttl": "0s", "role_ttl": "0s"}}
#: Lets the test ask a client about itself in a fleet whose ACLs are not yet bootstrapped.
RECOVERY_TOKEN = "recovery"
#: Its check has a TTL of 60 ns. Consul starts the timer before it stores the check, and so loses
#: about one expiry in a hundred, whatever its server is.
RACES_IN_CONSUL = "ac-bad-more"


class Fleet:
    """A server, and the Consul client agent that gets the requests.

    The steps `write` and `restart` use `data_dir`, `stop` and `again`, as on a `replay.Agent`.
    """

    def __init__(self, root: Path, config: Mapping[str, Any], *, ours: bool) -> None:
        config = {key: value for key, value in config.items() if value is not None}
        kind, bridge = (AgentProcess, BRIDGE) if ours else (ConsulAgent, {})
        self._server = kind(root / "server", name="server", config={**config, **bridge})
        self._client = ConsulAgent(
            root / "client",
            name="conformance-node",
            arguments=(),
            config={**ALLOWED, **config, **joining(self._server)},
        )
        self._client.write_config("10-uncached.json", UNCACHED)
        self.url = f"http://{self._client.http_address}"
        self.data_dir = self._server.data_dir
        self.token = replay.master_token(config)
        self._needs_bootstrap = "acl" in config and not self.token
        if self._needs_bootstrap:
            tokens = {"agent_master": RECOVERY_TOKEN}
            self._client.write_config("20-recovery.json", {"acl": {"tokens": tokens}})
        use_token(self._client, self.token or RECOVERY_TOKEN)

    def again(self) -> None:
        """Start both agents, and wait until they are as the recordings expect."""
        self._server.start()
        self._client.start()
        wait_until(self._is_settled, self._server.log_tail, seconds=START_LIMIT_S)

    def _is_settled(self) -> bool:
        get = self._client.client.get
        with suppress(ApiError):
            # Before 1.11, a client resolves tokens in the old way until it has seen its servers.
            if get("/v1/agent/self").json()["Stats"]["consul"].get("acl") == "legacy":
                return False
            return self._needs_bootstrap or (
                len(get("/v1/health/state/passing").json()) >= 2
                and all(node["TaggedAddresses"] for node in get("/v1/catalog/nodes").json())
            )
        return False

    def stop(self) -> None:
        self._client.kill()
        self._server.kill()


class Replay:
    """Replays a set of recordings on fleets with our server, or with Consul's."""

    def __init__(self, folder: Path, root: Path, *, ours: bool) -> None:
        self._root = root
        self._ours = ours
        self._config = replay.load_set(folder)
        self._departed = {case["name"]: case for case in _cases_in(read_areas(folder))}
        self._cases = [
            case
            for case in _cases_in(recorded_areas(folder))
            if case["name"] != RACES_IN_CONSUL and (IS_LONG or not _is_costly(case))
        ]

    def outcomes(self) -> Outcomes:
        """Run the cases that need a quiet fleet on one fleet, and meanwhile the rest on others."""
        sharing = [case for case in self._cases if "server" not in case]
        together = [case for case in sharing if not must_run_alone(case)]
        together.sort(key=lambda case: -case.get("seconds", 0))
        groups = [(list(filter(must_run_alone, sharing)), 1), (together, JOBS)]
        groups += [([case], 1) for case in self._cases if "server" in case]
        with ThreadPoolExecutor(2) as pool:
            parts = pool.map(lambda group: self._on_a_new_fleet(*group), groups)
            return {name: outcomes for part in parts for name, outcomes in part.items()}

    def _on_a_new_fleet(self, cases: Sequence[Case], jobs: int) -> Outcomes:
        names = [case["name"] for case in cases]
        config = self._config | cases[0].get("server", {})
        fleet = Fleet(self._root / names[0], config, ours=self._ours)
        with ExitStack() as stack:
            stack.callback(fleet.stop)
            fleet.again()
            run_id = "0001" if self._ours else "0002"
            runner = replay.Runner(fleet.url, run_id=run_id, token=fleet.token, agent=fleet)
            stack.enter_context(closing(runner))
            runs = [EveryStep(runner, case, self._departed[case["name"]]) for case in cases]
            with ThreadPoolExecutor(jobs) as pool:
                return dict(zip(names, pool.map(EveryStep.outcomes, runs), strict=True))


def _is_costly(case: Case) -> bool:
    """Return whether a case waits a minute, or needs its own fleet and does not bootstrap."""
    if "server" in case:
        return all(step.get("do") != "PUT /v1/acl/bootstrap" for step in case["steps"])
    return case.get("seconds", 0) >= 60


def _cases_in(areas: list[dict[str, Any]]) -> list[Case]:
    return [case for area in areas for case in area["cases"]]


@pytest.mark.parametrize("kind", ["cases", "cases-acl"])
def test_a_client_of_consul_responds_as_with_its_own_server(kind: str, tmp_path: Path) -> None:
    version = the_consul().version()
    replays = [
        Replay(KIT / kind, tmp_path / "ours", ours=True),
        Replay(KIT / kind, tmp_path / "theirs", ours=False),
    ]
    with ThreadPoolExecutor() as pool:
        ours, theirs = pool.map(Replay.outcomes, replays)
    print(f"\n{kind} through a client of {version}")
    print(f"  with our server: {summary(ours)}\n  with its own:    {summary(theirs)}")
    found = [f"{name}, {text}" for name in ours for text in shortfalls(ours[name], theirs[name])]
    assert not found, "\n".join(found)
