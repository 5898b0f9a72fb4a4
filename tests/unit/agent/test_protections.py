"""A protection ends only when a setting turns it off (operations.md, "Turn off a protection")."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from registry.agent.self_checks.dry_run_start import dry_run_start
from registry.app.validation import validate_paths
from registry.config.data_dir import HANDED_BACK_FILE
from registry.errors import ConfigError
from registry.testing.in_process import agent_in_process
from registry.testing.ports import free_ports
from support.access.authorities import FileAuthority
from support.access.guarded import ROOT, Guarded

RELOAD = "PUT agent/reload"
SERVER = ("-server", "-bootstrap")
ACL = "acl { enabled = true }\n"
DENY = 'acl_default_policy = "deny"\n'
WRITERS = 'http_config { allow_write_http_from = ["10.0.0.0/8"] }'
BLOCK = 'http_config { block_endpoints = ["/v1/snapshot"] }'
CLOSED = "ports { http = -1 }"
BLOCKED = "http_config.block_endpoints"
RPC_INCOMING = "tls.internal_rpc.verify_incoming"
HTTPS_INCOMING = "tls.https.verify_incoming"


class Host:
    """A directory of settings and a data directory, which outlast an agent."""

    def __init__(self, root: Path) -> None:
        self.data = root / "data"
        self.files = root / "config"
        self.files.mkdir()
        self.main = self.files / "main.json"
        keys = {"data_dir": str(self.data), "bind_addr": "127.0.0.1", "auto_reload_config": False}
        tokens = {"acl": {"tokens": {"agent_recovery": ROOT}}}
        waits = {"performance": {"rpc_hold_timeout": "1ms"}}
        self.main.write_text(
            json.dumps(keys | tokens | waits | FileAuthority(root / "tls").issue())
        )

    def write(self, text: str) -> None:
        (self.files / "protections.hcl").write_text(f"# A comment\n{text}\n")

    @asynccontextmanager
    async def agent(self, *arguments: str) -> AsyncIterator[Guarded]:
        async with agent_in_process(arguments=(*arguments, f"-config-dir={self.files}")) as agent:
            yield Guarded(agent)

    async def refusals(self, *arguments: str) -> dict[str, str]:
        """Start and stop the agent. Return its errors by key, which `validate` must share."""
        expected = list(map(str, validate_paths([self.files]).errors.found))
        errors: list[ConfigError] = []
        try:
            async with self.agent(*arguments):
                pass
        except ConfigError as error:
            errors += error.errors
        assert list(map(str, errors)) == expected
        return {key: each.reason for each in errors for key in str(each.field).split(", ")}


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


@pytest.mark.parametrize(
    ("before", "after", "missing"),
    [
        (ACL + DENY, "", ["acl.enabled"]),
        (ACL + DENY, DENY, ["acl.enabled"]),
        (ACL + DENY, ACL, ["acl.default_policy"]),
        (ACL + DENY, "acl { enabled = false }", []),
        (ACL + DENY, 'acl { enabled = true, default_policy = "allow" }', []),
        (ACL + DENY, 'acl_datacenter = "dc1"\nacl_default_policy = "deny"', []),
        ('acl_datacenter = "dc1"', "", ["acl.enabled"]),
        (WRITERS, "", ["http_config.allow_write_http_from"]),
        (WRITERS, WRITERS.replace("10.", "11."), []),
        (BLOCK, "", [BLOCKED]),
        (BLOCK, BLOCK.replace("snapshot", "kv"), []),
        (DENY, "", []),  # without access control, it was never in effect
        ("verify_incoming = true", "", [RPC_INCOMING, HTTPS_INCOMING]),
        ("verify_incoming = true", "verify_incoming_rpc = true", [HTTPS_INCOMING]),
        ("verify_incoming_rpc = true", "verify_incoming = false", []),
        ("verify_incoming_https = true", "tls { defaults { verify_incoming = true } }", []),
        (
            "verify_incoming = false\nverify_incoming_rpc = true",
            "verify_incoming = false",
            [RPC_INCOMING],
        ),
        (
            ACL + "verify_incoming_rpc = true\nverify_outgoing = true",
            "",
            ["acl.enabled", RPC_INCOMING, "tls.internal_rpc.verify_outgoing"],
        ),
        ("verify_outgoing = true", "", ["tls.internal_rpc.verify_outgoing"]),
        ("verify_outgoing = true", "verify_server_hostname = true", []),
        ("verify_server_hostname = true", "", ["tls.internal_rpc.verify_server_hostname"]),
        ("verify_server_hostname = true", "verify_server_hostname = false", []),
    ],
)
async def test_a_start_needs_each_protection_or_the_line_of_the_error(
    host: Host, before: str, after: str, missing: list[str]
) -> None:
    host.write(before)
    assert not await host.refusals()
    host.write(after)
    refusals = await host.refusals()
    assert list(refusals) == missing
    if refusals:
        (line := host.files / "off.hcl").write_text(refusals[missing[0]].rpartition(": ")[2])
        assert not await host.refusals()
        line.unlink()  # the line is needed only once
        assert not validate_paths([host.files]).errors.found


@pytest.mark.parametrize(
    ("on", "off"),
    [
        (ACL, "acl { enabled = false }"),
        (WRITERS, "http_config { allow_write_http_from = [] }"),
        (BLOCK, "http_config { block_endpoints = [] }"),
        ("verify_incoming_rpc = true", "verify_incoming_rpc = false"),
    ],
)
async def test_an_off_that_was_overridden_so_far_is_no_decision(
    host: Host, on: str, off: str
) -> None:
    (host.files / "base.hcl").write_text(off)
    host.write(on)
    assert not await host.refusals()
    host.write("")
    assert await host.refusals()
    host.write(off)
    assert not await host.refusals()


@pytest.mark.parametrize(("name", "is_overruled"), [("z-off.hcl", True), ("a-off.hcl", False)])
def test_a_forgotten_file_that_turns_a_protection_off_is_named(
    host: Host, name: str, is_overruled: bool
) -> None:
    host.write(ACL)
    (host.files / name).write_text("acl { enabled = false }")
    found = str(validate_paths([host.files]).findings)
    assert (f"protections.hcl turns it on: {host.files / name} comes" in found) == is_overruled


async def test_each_list_of_blocked_endpoints_counts(host: Host) -> None:
    (other := host.files / "other.hcl").write_text(BLOCK.replace("snapshot", "kv"))
    host.write(BLOCK)
    assert not await host.refusals()
    host.write("")
    refusals = await host.refusals()
    assert list(refusals) == [BLOCKED]
    host.write(refusals[BLOCKED].rpartition(": ")[2])
    assert not await host.refusals()

    host.write(BLOCK)
    assert not await host.refusals()
    other.unlink()
    host.write(BLOCK.replace('"]', '", "/v1/kv"]'))  # both lists in one file
    assert not await host.refusals()

    assert not await host.refusals(f"-hcl={BLOCK.replace('snapshot', 'txn')}")
    assert not validate_paths([host.files]).errors.found
    with pytest.raises(ConfigError, match=BLOCKED):
        async with host.agent():
            pass


@pytest.mark.parametrize("closed", [CLOSED, "ports { http = 0 }"])
async def test_a_closed_http_port_opens_only_by_a_setting(host: Host, closed: str) -> None:
    # Only the host's files and the flag set `ports.http`.
    names = ("http", "https", "dns", "serf_lan", "serf_wan", "server")
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    http = ports.pop("http")

    async def start(*arguments: str) -> None:
        arguments = (*arguments, f"-config-dir={host.files}")
        async with agent_in_process(arguments=arguments, config={"ports": ports}):
            pass

    host.write(closed)
    await start()
    host.write("")
    (error,) = validate_paths([host.files]).errors.found
    assert error.reason.endswith("ports { http = 8500 }")
    with pytest.raises(ConfigError, match=r"ports\.http: this agent has run with this protection"):
        await start()
    await start(f"-http-port={http}")
    assert not validate_paths([host.files]).errors.found


def test_a_forgotten_file_that_opens_the_http_port_is_named(host: Host) -> None:
    host.write(CLOSED)
    (host.files / "z.hcl").write_text("ports { http = 8500 }")
    assert "ports.http is open, although" in str(validate_paths([host.files]).findings)


async def test_a_reload_does_not_end_blocked_endpoints(host: Host) -> None:
    host.write(BLOCK)
    async with host.agent() as agent:
        host.write("")
        assert BLOCKED in (await agent.send(RELOAD)).text
        host.write("http_config { block_endpoints = [] }")
        await agent.ok(RELOAD)
        assert await agent.status("GET snapshot") == 403
    host.write("")
    assert list(await host.refusals()) == [BLOCKED]


async def test_a_reload_is_refused_and_status_says_so(host: Host) -> None:
    tokens = f'initial_management = "{ROOT}", agent = "{ROOT}", agent_recovery = ""'
    host.write(f"acl {{ enabled = true, tokens {{ {tokens} }} }}")
    async with host.agent(*SERVER) as agent:
        (host.files / "protections.hcl").unlink()
        (host.files / "web.json").write_text('{"service": {"name": "web"}}')
        assert "acl { enabled = false }" in (await agent.send(RELOAD)).text
        assert "web" in await agent.ok("GET agent/services")
        text = "would fail to restart, because of acl.enabled"
        await agent.until("operator/findings", lambda found: text in str(found))
    assert list(await host.refusals(*SERVER)) == ["acl.enabled"]


async def test_a_reload_puts_tls_in_force_but_not_access_control(host: Host) -> None:
    async with host.agent() as agent:
        host.write(ACL + "verify_incoming_rpc = true")
        await agent.ok(RELOAD)
        host.write("")
        assert RPC_INCOMING in (await agent.send(RELOAD)).text
    assert list(await host.refusals()) == [RPC_INCOMING]

    host.write(ACL + "verify_incoming_rpc = true")
    async with host.agent() as agent:
        host.write("acl { enabled = false }\nverify_incoming_rpc = false")
        await agent.ok(RELOAD)
    host.write("")
    assert list(await host.refusals()) == ["acl.enabled"]


@pytest.mark.slow
async def test_a_trial_start_misses_the_protection(host: Host) -> None:
    host.write(ACL)
    assert not await host.refusals(*SERVER)
    host.write("")
    trial = await dry_run_start("s1", [*SERVER, f"-config-dir={host.files}"])
    assert "s1 would fail to restart, because of acl.enabled" in trial.objection


async def test_validate_allows_for_the_flags_and_files_that_it_does_not_see(host: Host) -> None:
    host.write("verify_outgoing = true")
    assert not await host.refusals(f"-hcl={ACL}")
    assert not validate_paths([host.files]).errors.found
    findings, errors = validate_paths([host.main])
    assert not errors.found
    assert any("only if another file sets it" in each.reason for each in findings)
    (host.files / "protections.hcl").unlink()
    assert validate_paths([host.main]).errors.found
    with pytest.raises(ConfigError, match=r"acl\.enabled"):
        async with host.agent():
            pass


async def test_a_directory_of_an_older_version_remembers_from_its_next_start(host: Host) -> None:
    host.write(ACL)
    assert not await host.refusals()
    (host.data / "protections").unlink()
    assert not await host.refusals()
    host.write("")
    assert await host.refusals()


async def test_a_run_of_consul_ends_what_the_directory_remembers(host: Host) -> None:
    (host.data / "services").mkdir(parents=True)
    host.write(ACL)
    assert not await host.refusals()
    (host.data / HANDED_BACK_FILE).write_text("{}")  # as Consul leaves it after `to-consul`
    host.write("")
    assert not await host.refusals()
    assert not await host.refusals()
