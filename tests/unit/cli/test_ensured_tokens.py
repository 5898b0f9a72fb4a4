"""The tokens of an installation come back after a restore, and revoked ones do not."""

import json
import shutil
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from registry.cli.acl.ensure import tokens_by_secret
from registry.cli.init.directory import ClusterDirectory
from registry.client import Client, Settings
from registry.testing.agent_thread import agent_thread
from registry.testing.command_line import RunCommand
from registry.testing.process import wait_until

HOSTS = Path("registry-cluster/hosts")
CREATE = ("init", "-create-tokens")
ENSURE = ("acl", "token", "ensure")


def closed(management: str) -> dict[str, object]:
    return {"acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": management}}}


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with agent_thread(config=closed("root")) as running:
        yield running.client.url


@pytest.fixture
def admin(address: str, monkeypatch: pytest.MonkeyPatch) -> Client:
    settings = Settings(address, token="root")
    monkeypatch.setattr(ClusterDirectory, "client_settings", lambda *_: settings)
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", address)
    monkeypatch.setenv("REGISTRY_HTTP_TOKEN", "root")
    return Client(settings)


def secret_of(host: str, kind: str = "agent") -> str:
    return str(json.loads((HOSTS / host / "agent.json").read_text())["acl"]["tokens"][kind])


def revoke(admin: Client, secret: str) -> None:
    admin.delete(f"/v1/acl/token/{tokens_by_secret(admin)[secret]['AccessorID']}")


def test_creating_tokens_makes_the_server_log_no_error(
    cli: RunCommand, admin: Client, caplog: pytest.LogCaptureFixture
) -> None:
    cli("init", "-server=a=10.0.0.1")
    for policy in admin.get("/v1/acl/policies").json():
        if policy["Name"].startswith("registry-init"):  # of earlier tests
            admin.delete(f"/v1/acl/policy/{policy['ID']}")
    assert cli(*CREATE).status == 0
    assert [each.getMessage() for each in caplog.records if each.levelname == "ERROR"] == []


def test_after_a_restore_only_present_hosts_get_tokens(cli: RunCommand, admin: Client) -> None:
    cli("init", "-server=a=10.0.0.1")
    cli(*CREATE)
    snapshot = admin.get("/v1/snapshot").body
    description = HOSTS.parent / "admin" / "cluster.json"
    without_b = description.read_text()
    cli("init", "-add", "-client=web", "-client=gone", "-client=db", "-server=b=10.0.0.2")
    cli(*CREATE)
    former = {secret_of(host) for host in ("gone", "db", "b")}
    assert former < tokens_by_secret(admin).keys()
    shutil.rmtree(HOSTS / "gone")
    description.write_text(without_b)
    (HOSTS / "db").rename(HOSTS / "db.old")
    cli("init", "-add", "-client=db")
    admin.put("/v1/snapshot", body=snapshot)
    assert secret_of("web") not in tokens_by_secret(admin)
    assert "all agents have their tokens" in cli(*CREATE).out
    tokens = tokens_by_secret(admin)
    for host in ("a", "web", "db"):
        assert tokens[secret_of(host)]["NodeIdentities"][0]["NodeName"] == host
    assert not former & tokens.keys()


@pytest.mark.parametrize(("kind", "name", "status"), [("agent", "a", 0), ("dns", "_dns", 1)])
def test_a_revoked_token_returns_only_on_request(
    cli: RunCommand, admin: Client, kind: str, name: str, status: int
) -> None:
    cli("init", "-server=a=10.0.0.1")
    secret = secret_of("a", kind)
    assert cli(*CREATE).status == 0
    revoke(admin, secret)
    admin.put("/v1/snapshot", body=admin.get("/v1/snapshot").body)
    done = cli(*CREATE)
    assert (done.status, "all agents" in done.out) == (status, False)
    assert f"-revive={name}" in done.err
    assert secret not in tokens_by_secret(admin)
    assert cli(*CREATE, f"-revive={name}").err == ""
    assert secret in tokens_by_secret(admin)


def test_a_known_revocation_outlasts_a_restore(cli: RunCommand, admin: Client) -> None:
    cli("init", "-server=a=10.0.0.1", "-client=gone")
    without_token = admin.get("/v1/snapshot").body
    cli(*CREATE)
    with_token = admin.get("/v1/snapshot").body
    revoke(admin, secret_of("gone"))
    cli(*CREATE)
    admin.put("/v1/snapshot", body=with_token)
    assert "The deleted token of gone exists again" in cli(*CREATE).err
    admin.put("/v1/snapshot", body=without_token)
    assert "-revive=gone" in cli(*CREATE).err
    assert secret_of("gone") not in tokens_by_secret(admin)
    cli(*CREATE, "-revive=gone")
    assert cli(*CREATE).err == ""


def test_a_replaced_host_loses_its_former_token(cli: RunCommand, admin: Client) -> None:
    cli("init", "-server=a=10.0.0.1", "-client=swapped")
    cli(*CREATE)
    identity = {"NodeName": "swapped", "Datacenter": "dc1"}
    alike = {"Description": "Agent swapped", "NodeIdentities": [identity]}
    by_hand = admin.put("/v1/acl/token", json_body=alike).json()["SecretID"]
    snapshot = admin.get("/v1/snapshot").body
    former = secret_of("swapped")
    shutil.copytree(HOSTS.parent, "outdated", symlinks=True)
    shutil.rmtree(HOSTS / "swapped")
    cli("init", "-add", "-client=swapped")
    for _ in range(2):
        assert cli(*CREATE).status == 0
        cli(*CREATE, "-dir=outdated")
        tokens = tokens_by_secret(admin)
        assert [it in tokens for it in (former, secret_of("swapped"), by_hand)] == [0, 1, 1]
        admin.put("/v1/snapshot", body=snapshot)


def test_a_removed_host_leaves_nothing_behind(cli: RunCommand, admin: Client) -> None:
    cli("init", "-server=a=10.0.0.1", "-server=b=10.0.0.2", "-client=web", "-client=db")
    cli("init", "-add", "-user=alice", "-client=deleted")
    cli(*CREATE)
    snapshot = admin.get("/v1/snapshot").body
    former = {secret_of(host) for host in ("a", "db", "deleted")}
    shutil.rmtree(HOSTS / "deleted")
    done = cli("init", "-remove", "-server=a", "-client=db", "-client=deleted")
    assert (done.status, done.err) == (0, "")
    assert sorted(each.name for each in HOSTS.iterdir()) == ["b", "web"]
    files = [each for each in HOSTS.parent.rglob("*") if each.is_file()]
    assert [each for each in files if "10.0.0.1" in each.read_text()] == []
    assert "https://10.0.0.2:8501" in (HOSTS.parent / "users/alice/env.sh").read_text()
    assert not former & tokens_by_secret(admin).keys()

    admin.put("/v1/snapshot", body=snapshot)
    assert cli(*CREATE).err == ""
    assert not former & tokens_by_secret(admin).keys()
    assert {secret_of("b"), secret_of("web")} < tokens_by_secret(admin).keys()


@pytest.mark.parametrize(
    ("flag", "message"),
    [
        ("-client=wbe", "has no host wbe"),
        ("-client=a", "write -server=a"),
        ("-server=a", "No server would remain"),
        ("-user=bob", "has no user bob"),
    ],
)
def test_a_mistaken_removal_changes_nothing(
    cli: RunCommand, admin: Client, flag: str, message: str
) -> None:
    cli("init", "-server=a=10.0.0.1", "-client=web")
    cli(*CREATE)
    done = cli("init", "-remove", "-client=web", flag)
    assert (done.status, done.out, done.err.count("\n")) == (1, "", 1)
    assert message in done.err
    assert secret_of("web") in tokens_by_secret(admin)


def test_only_force_removes_a_running_host(cli: RunCommand, admin: Client) -> None:
    running = admin.get("/v1/agent/self").json()["Config"]["NodeName"]
    cli("init", "-server=a=10.0.0.1", f"-client={running}")
    cli(*CREATE)
    secret = secret_of(running)
    assert "is still running" in cli("init", "-remove", f"-client={running}", "-wait=0s").err
    assert secret in tokens_by_secret(admin)
    assert cli("init", "-remove", f"-client={running}", "-force").status == 0
    assert secret not in tokens_by_secret(admin)


def declare(name: str, key: str, secret: str) -> None:
    Path("secret").write_text(f"{secret}\n")
    token = {"Name": name, "SecretFile": "secret", "Rules": f'key "{key}" {{ policy = "read" }}'}
    Path("tokens.json").write_text(json.dumps([token]))


def new_secret() -> str:
    return str(uuid.uuid4())


def may_read(admin: Client, secret: str, key: str) -> bool:
    client = Client(Settings(admin.url, token=secret))
    return client.get(f"/v1/kv/{key}", accept=(403, 404)).status == 404


def test_a_declared_token_gets_its_rules(cli: RunCommand, admin: Client) -> None:
    secret = new_secret()
    for name, key in (("first", "a"), ("first", "b")):
        declare(name, key, secret)
        assert cli(*ENSURE, "tokens.json").status == 0
        assert [each for each in "abc" if may_read(admin, secret, each)] == [key]
    assert cli(*ENSURE, "tokens.json").out == "The tokens exist: first\n"


def test_another_tokens_secret_gets_no_new_rules(cli: RunCommand, admin: Client) -> None:
    secret = new_secret()
    declare("owner", "a", secret)
    cli(*ENSURE, "tokens.json")
    declare("copied", "b", secret)
    done = cli(*ENSURE, "tokens.json")
    assert done.status == 1
    assert "already uses the UUID in secret" in done.err
    assert [each for each in "ab" if may_read(admin, secret, each)] == ["a"]


def test_a_new_secret_ends_the_former_one(cli: RunCommand, admin: Client) -> None:
    leaked = new_secret()
    fresh = new_secret().upper()
    declare("leaky", "a", leaked)
    cli(*ENSURE, "tokens.json")
    snapshot = admin.get("/v1/snapshot").body
    declare("leaky", "a", fresh)
    for _ in range(2):
        assert 'Deleted the former token "leaky"' in cli(*ENSURE, "tokens.json").out
        assert (may_read(admin, leaked, "a"), may_read(admin, fresh, "a")) == (False, True)
        assert cli(*ENSURE, "tokens.json").out == "The tokens exist: leaky\n"
        admin.put("/v1/snapshot", body=snapshot)


@pytest.mark.parametrize("end", ["the agent changes", "the grace ends"])
def test_a_former_token_stays_while_an_agent_uses_it(
    cli: RunCommand, admin: Client, end: str
) -> None:
    def ensure(secret: str, grace: str = "1h") -> list[str]:
        declare("dns", "a", secret)
        assert cli(*ENSURE, f"-grace={grace}", "tokens.json").status == 0
        return [each for each in secrets if may_read(admin, each, "a")]

    def use(secret: str) -> None:
        admin.put("/v1/agent/token/dns", json_body={"Token": secret})
        wanted = {"Accessors": [tokens_by_secret(admin)[secret]["AccessorID"]], "Complete": True}
        path = "/v1/internal/acl/agent-tokens"
        wait_until(lambda: admin.get(path).json() == wanted, "the agent's report")

    secrets = [new_secret() for _ in range(4)]
    leaked, unused, fresh, last = secrets
    ensure(leaked, "0s")
    use(leaked)
    assert ensure(unused) == [leaked, unused]
    for _ in range(2):
        assert ensure(fresh) == [leaked, fresh]
    if end == "the agent changes":
        use(fresh)
        assert ensure(fresh) == [fresh]
        assert ensure(last) == [fresh, last]
    else:
        assert ensure(fresh, "1ms") == [fresh]


def test_the_command_does_not_delete_its_own_token(cli: RunCommand, admin: Client) -> None:
    own = {"Name": "own", "SecretFile": "secret", "Rules": 'acl = "write"'}
    Path("tokens.json").write_text(json.dumps([own]))
    Path("secret").write_text(secret := new_secret())
    cli(*ENSURE, "tokens.json")
    Path("secret").write_text(new_secret())
    done = cli(*ENSURE, f"-token={secret}", "tokens.json")
    assert (done.status, "cannot replace itself" in done.err) == (1, True)
    assert secret in tokens_by_secret(admin)


def test_other_tokens_stay_however_alike_they_are(cli: RunCommand, admin: Client) -> None:
    declare("unlisted", "a", unlisted := new_secret())
    cli(*ENSURE, "tokens.json")
    declare("cloned", "a", secret := new_secret())
    cli(*ENSURE, "tokens.json")
    accessor = tokens_by_secret(admin)[secret]["AccessorID"]
    clone = admin.put(f"/v1/acl/token/{accessor}/clone", json_body={}).json()["SecretID"]
    declare("cloned", "a", new_secret())
    assert cli(*ENSURE, "tokens.json").status == 0
    assert not may_read(admin, secret, "a")
    assert may_read(admin, clone, "a")
    assert may_read(admin, unlisted, "a")


@pytest.mark.parametrize("mistake", ["empty", "no UUID", "SecretID", "AccessorID"])
def test_a_wrong_secret_changes_nothing(cli: RunCommand, admin: Client, mistake: str) -> None:
    declare("kept", "a", new_secret())
    cli(*ENSURE, "tokens.json")
    other = admin.put("/v1/acl/token", json_body={"Description": "kept"}).json()
    before = tokens_by_secret(admin)
    declare("kept", "a", (other | {"empty": "", "no UUID": "hunter2"})[mistake])
    done = cli(*ENSURE, "tokens.json")
    assert (done.status, done.out, done.err.count("\n")) == (1, "", 1)
    assert (other["AccessorID"] if mistake in other else "must hold a UUID") in done.err
    assert tokens_by_secret(admin) == before


def test_each_name_needs_its_own_secret(cli: RunCommand, admin: Client) -> None:
    def ensure_pair(*secrets: str) -> str:
        for name, secret in zip("xy", secrets, strict=True):
            Path(name).write_text(secret)
        pair = [{"Name": name, "SecretFile": name, "Rules": "# none"} for name in "xy"]
        Path("tokens.json").write_text(json.dumps(pair))
        return cli(*ENSURE, "tokens.json").err

    one = new_secret()
    two = new_secret()
    assert ensure_pair(one, one) == "x and y hold the same secret. Give each token its own\n"
    assert ensure_pair(one, two) == ""
    assert "already uses the UUID" in ensure_pair(two, one)
    assert [tokens_by_secret(admin)[each]["Description"] for each in (one, two)] == ["x", "y"]


@pytest.mark.slow
def test_a_watch_follows_its_files(admin: Client) -> None:
    def new_management_token() -> str:
        token = {"Policies": [{"Name": "global-management"}]}
        secret = str(admin.put("/v1/acl/token", json_body=token).json()["SecretID"])
        Path("management").write_text(secret)
        return secret

    management = new_management_token()
    declare("followed", "a", leaked := new_secret())
    flags = ["-watch", "-token-file=management"]
    words = [sys.executable, "-m", "registry", *ENSURE, *flags, "tokens.json"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        try:
            wait_until(lambda: may_read(admin, leaked, "a"), "the token", seconds=60)
            new_management_token()
            revoke(admin, management)
            Path("secret").write_text("half a sec")
            assert any("must hold a UUID" in line for line in process.stdout)
            assert may_read(admin, leaked, "a")
            Path("secret").write_text(fresh := new_secret())
            wait_until(lambda: may_read(admin, fresh, "a"), "the new token", seconds=60)
            assert not may_read(admin, leaked, "a")
        finally:
            process.kill()


@pytest.mark.slow
def test_a_watch_repairs_the_restore_of_another_installation(admin: Client) -> None:
    with agent_thread(config=closed("other")) as other:
        snapshot = Client(Settings(other.client.url, token="other")).get("/v1/snapshot").body
    declare("watched", "a", secret := new_secret())
    words = [sys.executable, "-m", "registry", *ENSURE, "-watch", "tokens.json"]
    with subprocess.Popen(words) as process:
        try:
            for _ in range(2):
                wait_until(lambda: may_read(admin, secret, "a"), "the token", seconds=60)
                admin.put("/v1/snapshot", body=snapshot)
            wait_until(lambda: may_read(admin, secret, "a"), "the token", seconds=60)
        finally:
            process.kill()


def test_only_a_policy_of_the_command_is_overwritten(cli, admin):
    def ensure(name, rules):
        Path(f"{name}.token").write_text(str(uuid.uuid5(uuid.NAMESPACE_DNS, name)))
        declared = [{"Name": name, "SecretFile": f"{name}.token", "Rules": rules}]
        Path("tokens.json").write_text(json.dumps(declared))
        status = cli(*ENSURE, "tokens.json").status
        return status, admin.get(f"/v1/acl/policy/name/{name}").json()["Rules"]

    reads, writes = 'operator = "read"', 'operator = "write"'
    admin.put("/v1/acl/policy", json_body={"Name": "hand-made", "Rules": writes})
    assert ensure("hand-made", reads) == (1, writes)
    assert ensure("ensured", reads) == (0, reads)
    assert ensure("ensured", writes) == (0, writes)


def test_wider_rules_are_shown_and_a_dry_run_changes_nothing(cli, admin):
    declare("shown", "a", former := new_secret())
    assert 'Would create the token "shown"' in cli(*ENSURE, "-dry-run", "tokens.json").out
    assert former not in tokens_by_secret(admin)
    cli(*ENSURE, "tokens.json")
    declare("shown", "b", secret := new_secret())
    old, new = (f'key "{key}" {{ policy = "read" }}' for key in "ab")
    assert json.loads(cli(*ENSURE, "-dry-run", "-format=json", "tokens.json").out)["Changes"] == [
        {"Kind": "policy", "Action": "change", "Name": "shown", "FormerRules": old, "Rules": new},
        {"Kind": "token", "Action": "delete", "Name": "shown"},
        {"Kind": "token", "Action": "create", "Name": "shown"},
    ]
    assert may_read(admin, former, "a")
    assert f"  - {old}\n  + {new}\n" in cli(*ENSURE, "tokens.json").out
    assert may_read(admin, secret, "b")
    assert json.loads(cli(*ENSURE, "-format=json", "tokens.json").out)["Changes"] == []


def test_a_dry_run_refuses_what_the_run_would(cli, admin):
    declare("refused", 'a" b', new_secret())
    done = cli(*ENSURE, "-dry-run", "tokens.json")
    assert (done.status, done.out) == (1, "")
    declare("refused", "a", new_secret())
    admin.put("/v1/acl/policy", json_body={"Name": "acl-reader", "Rules": 'acl = "read"'})
    reader = admin.put("/v1/acl/token", json_body={"Policies": [{"Name": "acl-reader"}]}).json()
    done = cli(*ENSURE, "-dry-run", f"-token={reader['SecretID']}", "tokens.json")
    assert (done.status, 'needs acl = "write"' in done.err) == (1, True)


def test_policies_are_listed_once_and_read_once(cli, admin):
    names = ["one", "two", "three"]
    for name in names:
        Path(name).write_text(new_secret())
    for rules in "# first", "# second":
        declared = [{"Name": name, "SecretFile": name, "Rules": rules} for name in names]
        Path("tokens.json").write_text(json.dumps(declared))
        with patch.object(Client, "get", autospec=True, side_effect=Client.get) as get:
            assert cli(*ENSURE, "tokens.json").status == 0
    reads = [call.args[1] for call in get.call_args_list if "/polic" in call.args[1]]
    assert reads == ["/v1/acl/policies", *(f"/v1/acl/policy/name/{name}" for name in names)]
