"""`registry rotate` on a cluster of `init`, whose hosts have only the files that were deployed."""

import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from registry.cli.command import CommandError
from registry.cli.init import directory
from registry.cli.main import main
from registry.cli.rotate.agents import Agents
from registry.cli.rotate.rotation import Rotation
from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.errors import RegistryError
from registry.http.connections.exchange import http_date
from registry.runtime.certificates import new_authority, new_certificate, new_key, public_key
from registry.testing.agent_thread import agent_thread
from registry.testing.process import wait_until
from support.access.secrets import with_secrets
from support.platforms.linux import needs_loopback_addresses

pytestmark = [
    pytest.mark.slow,
    needs_loopback_addresses,
]

KINDS = ("gossip", "secrets", "ca")
HOSTS = ("a", "b", "web", "late")
RUN_DEPLOY = Rotation._run_deploy
Output = pytest.CaptureFixture[str]


class Hosts:
    """Agents in threads. Each reads a copy of its directory, as on a host of its own."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.files = directory.ClusterDirectory(root / "cluster")
        self.running: dict[str, ExitStack] = {}
        self.unreachable = ""  # for `deploy`

    def address(self, name: str) -> str:
        return f"127.{1 + os.getpid() // 256 % 250}.{os.getpid() % 256}.{HOSTS.index(name) + 1}"

    def run(self, *words: str) -> int:
        return main([*words, f"-dir={self.files.path}"])

    def rotate(self, *words: str) -> int:
        has_own = any(each.startswith("-deploy=") for each in words)
        return self.run(
            "rotate", words[0], "-wait=1m", *["-deploy=copy"] * (not has_own), *words[1:]
        )

    def add(self, role: str, name: str) -> None:
        assert self.run("init", "-add", f"-{role}={name}={self.address(name)}") == 0
        assert self.run("init", "-create-tokens") == 0
        self.copy(name)
        self.start(name)

    def copy(self, name: str) -> None:
        (self.root / name).mkdir(exist_ok=True)
        for path in (self.files.hosts / name).iterdir():
            text = path.read_text().replace(str(self.files.hosts), str(self.root))
            directory_of_host = self.root / name
            (beside := directory_of_host / "copying").touch(0o600)
            beside.write_text(text)
            beside.replace(directory_of_host / path.name)

    def deploy(self, folder: Path) -> None:
        if folder.name != self.unreachable:
            self.copy(folder.name)
            with suppress(AgentUnreachable):
                self.client(folder.name).put("/v1/agent/reload")

    def start(self, name: str) -> None:
        https = 8501 if (self.root / name / "server.json").exists() else -1
        ports = {"http": 8500, "https": https, "server": 8300, "serf_lan": 8301, "serf_wan": 8302}
        config = {"node_name": name, "bind_addr": self.address(name), "ports": ports}
        agent = agent_thread(config=config, arguments=[f"-config-dir={self.root / name}"])
        self.running[name] = ExitStack()
        self.running[name].enter_context(agent)

    def stop(self, *names: str) -> None:
        for name in names or list(reversed(self.running)):
            self.running.pop(name).close()

    def client(self, name: str) -> Client:
        token = str(self.files.admin / "management.token")
        return Client(Settings(f"{self.address(name)}:8500", token_file=token))

    def admin(self) -> Client:
        return Client(self.files.client_settings(self.files.cluster().servers[0]))

    def works(self) -> None:
        """Each agent reads the secret. A server decrypts it itself, with no key from its memory."""

        def reads() -> bool:
            with suppress(RegistryError):
                for each in (self.admin(), *map(self.client, self.running)):
                    each.put("/v1/agent/reload")
                    assert each.get("/v1/appconfig/shop", {"stale": True}).json() == {
                        "pw": "hunter2"
                    }
                return True
            return False

        wait_until(reads, "the secret on all agents", seconds=60)

    def lose_everything(self) -> None:
        self.stop()
        shutil.rmtree(self.files.data / "a")
        self.start("a")
        assert self.run("init", "-create-tokens") == 0


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hosts]:
    site = Hosts(tmp_path)
    monkeypatch.setattr(Rotation, "_run_deploy", site.deploy)
    assert site.run("init", f"-server=a={site.address('a')}") == 0
    site.copy("a")
    try:
        site.start("a")
        assert site.run("init", "-create-tokens") == 0
        for body in with_secrets("shop", pw="hunter2"):
            site.admin().put("/v1/release/apply", json_body=body)
        yield site
    finally:
        site.stop()


def key_of(site: Hosts, kind: str) -> str:
    """A text of the present key, as the files of a server have it."""
    if kind == "gossip":
        return site.files.cluster().gossip_key
    text = (site.root / "a" / ("ca.pem" if kind == "ca" else "secrets.keys")).read_text()
    return text if kind == "ca" else text.split()[0]


@pytest.mark.parametrize("kind", KINDS)
def test_it_can_be_killed_after_each_file_and_request(
    site: Hosts, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    site.add("client", "web")
    site.works()
    old = key_of(site, kind)
    seen = set[str]()

    def dying(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **more: Any) -> Any:
            result = function(*arguments, **more)
            event = str([each for each in arguments if not isinstance(each, Agents)])
            if event not in seen:
                seen.add(event)
                raise KeyboardInterrupt
            return result

        return call

    with monkeypatch.context() as patch:
        patch.setattr(directory, "replace_private_file", dying(directory.replace_private_file))
        patch.setattr(Agents, "ask", dying(Agents.ask))
        patch.setattr(Rotation, "_run_deploy", staticmethod(dying(site.deploy)))
        while (status := site.rotate(kind)) == 130:
            assert site.client("web").get("/v1/appconfig/shop").json() == {"pw": "hunter2"}
    assert (status, len(seen) > 10) == (0, True)
    for folder in (site.root / "a", site.root / "web", *site.files.hosts.iterdir()):
        assert not [path for path in folder.iterdir() if old in path.read_text()]
    for pool in site.admin().get("/v1/operator/keyring").json():
        assert list(pool["Keys"]) == [key_of(site, "gossip")]
    site.works()


@pytest.mark.parametrize("kind", KINDS)
def test_a_server_that_is_added_half_way_works(
    site: Hosts, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    advance = Rotation.advance

    def adding(rotation: Rotation, step: int, *files: Any, **new: str) -> None:
        advance(rotation, step, *files, **new)
        if step == 2:
            site.add("server", "b")

    monkeypatch.setattr(Rotation, "advance", adding)
    assert site.rotate(kind) == 0
    site.works()


@pytest.mark.essential
def test_hosts_that_are_added_after_all_rotations_work(
    site: Hosts, caplog: pytest.LogCaptureFixture
) -> None:
    former = site.admin().settings
    shutil.copytree(site.files.admin, saved := site.root / "saved")
    assert site.run("init", "-add", "-user=ci") == 0
    assert [site.rotate(kind) for kind in KINDS] == [0, 0, 0]
    user = site.files.users / "ci"
    files = {"ca_file": "ca.pem", "client_cert": "cli-ci.pem", "client_key": "cli-ci-key.pem"}
    renewed = former._replace(**{key: str(user / name) for key, name in files.items()})
    assert Client(renewed).get("/v1/status/peers").json()
    site.add("server", "b")
    site.add("client", "late")
    site.works()
    assert "restart is pending" not in caplog.text
    assert (site.root / "b/secrets.keys").read_text() == (site.root / "a/secrets.keys").read_text()
    former = former._replace(client_cert=f"{saved}/cli.pem", client_key=f"{saved}/cli-key.pem")
    with pytest.raises(AgentUnreachable):
        Client(former).get("/v1/status/peers")


@pytest.mark.essential
def test_admin_restores_the_snapshots_from_before_and_after(site: Hosts) -> None:
    [old] = site.admin().get("/v1/operator/secrets-keys").json()["Needed"]
    before = site.admin().get("/v1/snapshot").body
    assert [site.rotate("secrets"), site.rotate("secrets")] == [0, 0]
    after = site.admin().get("/v1/snapshot").body
    shutil.rmtree(site.files.hosts / "a")
    assert site.run("init", "-add", f"-server=a={site.address('a')}") == 0
    site.copy("a")
    site.lose_everything()
    site.admin().put("/v1/snapshot", body=after)
    site.works()
    with pytest.raises(ApiError, match=old["Fingerprint"]):
        site.admin().put("/v1/snapshot", body=before)
    assert site.rotate("secrets", f"-restore-key={old['Fingerprint']}") == 0
    site.admin().put("/v1/snapshot", body=before)
    site.works()


def test_a_host_without_its_files_stops_the_next_step(site: Hosts, capsys: Output) -> None:
    site.add("server", "b")
    site.works()
    site.unreachable, certificate = "b", (site.root / "a/server.pem").read_text()
    old = key_of(site, "secrets")
    reasons = ("b has the old key", "b has not loaded", "b lacks the new authority")
    for kind, reason in zip(KINDS, reasons, strict=True):

        def names_it(kind: str = kind, reason: str = reason) -> bool:
            assert site.rotate(kind, "-wait=0s") == 1
            return reason in capsys.readouterr().err

        wait_until(names_it, reason)
    assert (key_of(site, "secrets"), (site.root / "a/server.pem").read_text()) == (old, certificate)
    site.unreachable = ""
    assert [site.rotate(kind) for kind in KINDS] == [0, 0, 0]
    site.works()


def test_nothing_begins_with_an_absent_host_or_an_unknown_key(site: Hosts, capsys: Output) -> None:
    site.run("init", "-add", f"-server=b={site.address('b')}")
    for kind in KINDS:
        assert site.rotate(kind, "-wait=0s") == 1
        assert "b is not running" in capsys.readouterr().err
    with open(site.root / "a/secrets.keys", "a") as file:
        file.write(key_of(site, "gossip"))
    assert site.rotate("secrets") == 1
    assert "secrets.keys lacks" in capsys.readouterr().err
    assert not list(site.files.admin.glob("rotation*"))


def test_the_deploy_command_gets_the_host(
    site: Hosts, monkeypatch: pytest.MonkeyPatch, capfd: Output
) -> None:
    monkeypatch.setattr(Rotation, "_run_deploy", RUN_DEPLOY)
    assert site.rotate("ca", '-deploy=echo "$NODE $FILES" >&2; exit 7') == 1
    assert f"a {site.files.hosts}/a\n-deploy failed for a: exit status 7" in capfd.readouterr().err


def test_gossip_without_the_directory_waits_for_a_failed_member(
    site: Hosts, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    ask = Agents.ask
    old = key_of(site, "gossip")
    path = site.root / "new.key"
    failed = [{"Name": "lost", "Addr": "127.0.0.9", "Port": 8301, "Status": 4}]

    def with_failed(agents: Agents, method: str, url: str, **more: Any) -> Any:
        answer = ask(agents, method, url, **more)
        return answer + failed if url.endswith("/members") else answer

    def keys(field: str) -> set[str]:
        return {k for pool in site.admin().get("/v1/operator/keyring").json() for k in pool[field]}

    monkeypatch.setattr(Agents, "ask", with_failed)
    settings = site.client("a").settings
    words = ["rotate", "gossip", f"-key-file={path}", f"-http-addr={settings.address}"]
    words.append(f"-token-file={settings.token_file}")
    assert (main([*words, "-wait=0s"]), keys("PrimaryKeys")) == (1, {old})
    assert "lost is not running" in capsys.readouterr().err
    failed.clear()
    assert (main(words), keys("Keys")) == (0, {path.read_text().strip()})


@pytest.mark.essential
@pytest.mark.parametrize(
    ("missed", "kinds"), [("secrets", ("gossip", "ca")), ("gossip", ("secrets", "ca"))]
)
def test_an_old_copy_of_the_directory_deploys_nothing(
    site: Hosts, capsys: Output, missed: str, kinds: tuple[str, ...]
) -> None:
    site.unreachable = "a"
    assert site.rotate("ca", "-wait=0s") == 1  # the copy continues this one
    site.unreachable = ""
    shutil.copytree(site.files.path, copy := site.root / "copy", ignore=lambda *_: ["data"])
    assert site.rotate(missed) == 0
    shutil.copytree(copy, site.files.path, dirs_exist_ok=True)
    for kind in kinds:
        assert site.rotate(kind) == 1
        assert f"lacks the {missed} key" in capsys.readouterr().err
    assert list(site.files.admin.glob("rotation*")) == [site.files.rotation_file("ca")]
    site.works()


def test_files_are_compared_again_before_each_deployment(
    site: Hosts, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    def deploy(_: Rotation, folder: Path) -> None:
        site.deploy(folder)
        (folder / "ca.pem").write_text(new_authority(new_key(), "other", timedelta(1)))

    monkeypatch.setattr(Rotation, "_run_deploy", deploy)
    assert site.rotate("secrets") == 1
    assert "ca.pem lacks the authority" in capsys.readouterr().err


def test_the_files_have_the_gossip_key_before_it_is_used(
    site: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A server that returns blank has only the key of its files."""
    ask = Agents.ask

    def checked(agents: Agents, method: str, url: str, **more: Any) -> Any:
        if (method, url) == ("PUT", "/v1/operator/keyring"):
            assert more["json_body"]["Key"] in (site.files.hosts / "a/agent.json").read_text()
        return ask(agents, method, url, **more)

    monkeypatch.setattr(Agents, "ask", checked)
    assert site.rotate("gossip") == 0


def test_an_agent_that_refuses_its_reload_is_named(site: Hosts, capsys: Output) -> None:
    (site.root / "a/broken.json").write_text("{")
    assert site.run("rotate", "gossip", "-wait=0s") == 1
    assert "a refuses to reload" in capsys.readouterr().err


def test_an_old_key_that_is_still_valid_is_a_note(
    site: Hosts, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    def status() -> str:
        capsys.readouterr()
        token = f"-token-file={site.files.admin / 'management.token'}"
        assert main(["status", f"-http-addr={site.address('a')}:8500", token]) == 0
        return capsys.readouterr().out

    abandoned = Mock(side_effect=CommandError("abandoned"))
    with monkeypatch.context() as patch:
        patch.setattr("registry.cli.rotate.gossip._Keyrings.remove_others", abandoned)
        patch.setattr("registry.cli.rotate.secrets._reencrypt", abandoned)
        assert site.rotate("gossip") == site.rotate("secrets") == 1
    assert site.rotate("ca", "-keep-old") == 0
    assert "note  a accepts 2 gossip keys, 2 secrets keys, 2 certificate authorities." in status()
    anonymous = Client(Settings(f"{site.address('a')}:8500"))
    assert anonymous.get("/v1/operator/findings").json() == []  # no hidden problem
    assert [site.rotate(kind) for kind in KINDS] == [0, 0, 0]
    needed = site.files.admin / "consul-agent-ca.pem"
    assert f"such as Prometheus, now need the new {needed}" in capsys.readouterr().out
    assert "accepts" not in status()


def test_two_copies_of_the_directory_do_not_rotate_at_once(
    site: Hosts, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    shutil.copytree(site.files.path, copy := site.root / "copy", ignore=lambda *_: ["data"])

    def overtaken(_: Rotation, folder: Path) -> None:
        monkeypatch.setattr(Rotation, "_run_deploy", site.deploy)
        for kind in KINDS:
            assert main(["rotate", kind, f"-dir={copy}", "-wait=0s"]) == 1
            assert f":{site.files.path}. " in capsys.readouterr().err
        site.deploy(folder)

    monkeypatch.setattr(Rotation, "_run_deploy", overtaken)
    assert site.rotate("secrets") == 0
    assert not list(copy.glob("admin/rotation*"))
    with pytest.raises(ApiError, match="404"):  # nothing is left of the lock
        site.admin().get("/v1/kv/", {"recurse": True})


@pytest.mark.parametrize("hours", [-2, 2])
def test_a_wrong_clock_signs_nothing(
    site: Hosts, monkeypatch: pytest.MonkeyPatch, capsys: Output, hours: int
) -> None:
    before = (site.files.hosts / "a/ca.pem").read_text()
    monkeypatch.setattr(
        "registry.http.connections.exchange.http_date", lambda s: http_date(s + hours * 3600)
    )
    assert site.rotate("ca", "-wait=0s") == 1
    assert "a differs from this machine's clock by 120 minutes" in capsys.readouterr().err
    assert (site.files.hosts / "a/ca.pem").read_text() == before


@pytest.mark.parametrize("name", ["admin/cli.pem", "hosts/a/server.pem"])
def test_an_expired_certificate_is_named(tmp_path: Path, capsys: Output, name: str) -> None:
    site = Hosts(tmp_path)
    assert site.run("init", f"-server=a={site.address('a')}") == 0
    (site.files.path / name).write_text(new_authority(new_key(), "old", timedelta(minutes=-1)))
    assert site.rotate("ca", "-wait=0s") == 1
    assert f"{name} is valid only from" in capsys.readouterr().err


def test_no_agent_still_misses_its_token_after_create_tokens(site: Hosts) -> None:
    def causes() -> set[str]:
        return {it["Cause"] for it in site.admin().get("/v1/internal/ui/blocked-records").json()}

    assert site.run("init", "-add", f"-server=b={site.address('b')}") == 0
    site.copy("b")
    site.start("b")
    wait_until(lambda: "unknown-token" in causes(), "the report of b")
    assert site.run("init", "-create-tokens") == 0
    assert not causes()


def expire(site: Hosts, stem: str) -> None:
    secrets = site.files.secrets()
    certificate = new_certificate(
        secrets.authority,
        secrets.authority_key,
        public_key((site.files.path / f"{stem}-key.pem").read_text()),
        name="expired",
        lifetime=timedelta(minutes=-1),
        dns_names=["server.dc1.consul"],
        addresses=[site.address("a")],
    )
    (site.files.path / f"{stem}.pem").write_text(certificate)


def test_a_renewal_replaces_only_expired_certificates(
    site: Hosts, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    secrets = site.files.secrets()
    expire(site, "hosts/a/server")
    expire(site, "admin/cli")
    site.deploy(site.files.hosts / "a")
    with pytest.raises(AgentUnreachable, match=r"expired.*rotate certificates"):
        site.admin().get("/v1/status/leader")
    site.unreachable = "a"
    assert site.rotate("certificates", "-force", "-wait=0s") == 1
    site.unreachable = ""
    deployed = []

    def deploy(rotation: Rotation, folder: Path) -> None:
        deployed.append(folder)
        site.deploy(folder)

    monkeypatch.setattr(Rotation, "_run_deploy", deploy)
    assert (site.rotate("certificates"), deployed) == (1, [])
    assert "add -force" in capsys.readouterr().err
    assert site.rotate("certificates", "-force") == 0
    site.works()
    assert site.rotate("certificates") == 0
    assert deployed == [site.files.hosts / "a"]
    assert site.files.secrets() == secrets


@pytest.mark.essential
def test_the_renewal_that_status_names_copies_no_secrets_key(
    site: Hosts, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    expire(site, "hosts/a/server")
    site.deploy(site.files.hosts / "a")

    def remedies() -> list[str]:
        findings = site.client("a").get("/v1/operator/findings").json()
        return [each["Remedy"] for each in findings if each["Check"] == "certificates"]

    wait_until(remedies, "the finding")
    _, *words = remedies()[0].split("`")[1].replace("DIR", str(site.files.path)).split()
    with monkeypatch.context() as patch:
        patch.setattr("registry.cli.init.cluster.Host.is_local", False)
        assert main([*words, "-wait=0s"]) == 1
    assert "/$h/*.pem root@" in capsys.readouterr().out
    site.deploy(site.files.hosts / "a")
    assert main(words) == 0


@pytest.mark.essential
@pytest.mark.parametrize("missed", ["secrets", "gossip"])
def test_a_renewal_deploys_no_outdated_key(site: Hosts, capsys: Output, missed: str) -> None:
    shutil.copytree(site.files.path, copy := site.root / "copy", ignore=lambda *_: ["data"])
    assert site.rotate(missed) == 0
    shutil.copytree(copy, site.files.path, dirs_exist_ok=True)
    expire(site, "hosts/a/server")  # only in the directory
    assert site.rotate("certificates") == 1
    assert f"lacks the {missed} key" in capsys.readouterr().err
    site.works()


def test_a_renewal_in_the_last_year_extends_the_authority_on_all_hosts(
    site: Hosts, capsys: Output
) -> None:
    site.add("client", "web")
    site.works()
    former = site.files.authority()
    old_copy = shutil.copy(site.root / "web/ca.pem", site.root)
    later = former.not_valid_after_utc - timedelta(days=30)
    with pytest.MonkeyPatch.context() as patch:
        for module in ("cli.rotate.renewal", "runtime.certificates"):
            patch.setattr(f"registry.{module}.datetime", Mock(now=lambda zone: later))
        for name in ("a", "web"):
            site.unreachable = name
            assert site.rotate("certificates", "-wait=0s") == site.rotate("secrets") == 1
            assert "First finish `registry rotate certificates" in capsys.readouterr().err
            assert not list(site.files.admin.rglob("server-key.pem"))
        site.unreachable = ""
        assert site.rotate("certificates") == 0
    assert site.rotate("secrets") == 0
    for name in ("web/ca.pem", "a/ca.pem", "a/server.pem"):
        end = directory.read_certificate(site.root / name).not_valid_after_utc
        assert end == later + timedelta(days=5 * 365), name
    assert Client(site.admin().settings._replace(ca_file=old_copy)).get("/v1/status/leader").json()


def test_a_local_agent_that_cannot_verify_tokens_is_reloaded_by_signal(site: Hosts) -> None:
    (site.files.admin / "management.token").write_text("unknown")
    stand_in = ["sh", "-c", "read line", "agent"]  # the real agent is only a thread
    with subprocess.Popen(stand_in, stdin=subprocess.PIPE) as process:
        (site.files.data / "a.pid").write_text(str(process.pid))
        Rotation(site.files, "certificates", "", 0).deploy([site.files.hosts / "a"])
    assert process.returncode == -signal.SIGHUP


def test_a_stale_pid_file_ends_no_other_program(site: Hosts) -> None:
    (site.files.admin / "management.token").write_text("unknown")
    rotation = Rotation(site.files, "certificates", "", 0)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        (site.files.data / "a.pid").write_text(str(process.pid))
        with pytest.raises(ApiError) as refusal:
            rotation.deploy([site.files.hosts / "a"])
    assert "a refuses to reload" in refusal.value.text
    assert process.returncode == 0
    with pytest.raises(ApiError):  # now no process has that id
        rotation.deploy([site.files.hosts / "a"])


@pytest.mark.essential
def test_a_renewal_does_not_bring_back_a_replaced_authority(site: Hosts, capsys: Output) -> None:
    old = shutil.copytree(site.files.path, site.root / "old")
    assert site.rotate("ca") == 0
    assert main(["rotate", "certificates", f"-dir={old}", "-wait=0s"]) == 1
    assert "has not signed the certificate of a" in capsys.readouterr().err


def test_a_key_from_an_earlier_run_does_not_pass_for_a_new_one(site: Hosts, capsys: Output) -> None:
    flag = f"-key-file={site.root}/key"
    site.unreachable = "a"
    assert site.rotate("gossip", flag, "-wait=0s") == 1
    site.unreachable = ""
    assert site.rotate("secrets") == 0
    assert "break-in" not in capsys.readouterr().err
    assert site.rotate("gossip", flag) == 0
    said = capsys.readouterr().err
    assert ("key exists" in said, "finished an earlier rotation" in said) == (True, True)
    assert site.rotate("gossip", flag) == 1
    assert "has the current key" in capsys.readouterr().err


def test_a_datacenter_that_is_down_is_not_forgotten(site: Hosts, capsys: Output) -> None:
    config: dict[str, Any] = {"datacenter": "dc2", "encrypt": key_of(site, "gossip")}
    with agent_thread(config=config | {"retry_join_wan": [f"{site.address('a')}:8302"]}):
        wait_until((site.files.data / "a/serf/federated").exists, "the other datacenter")
    site.stop()
    site.start("a")
    site.works()
    assert site.admin().get("/v1/catalog/datacenters").json() == ["dc1"]
    for kind in ("gossip", "ca"):
        assert site.rotate(kind) == 1
        assert "-only-datacenter" in capsys.readouterr().err
        assert site.rotate(kind, "-only-datacenter") == 0
