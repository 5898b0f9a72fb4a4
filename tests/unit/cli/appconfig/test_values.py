"""What `appconfig exec` and `render` deliver from a real agent: references, nulls and remarks."""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import yaml

from registry.cli.main import main
from support.access.guarded import ROOT, GuardedThread, guarded_thread
from support.leaks.cluster import new_key, write_keys

#: It needs escaping in a URL and in each format, and looks like a reference.
PASSWORD = 'p@ss/"${db.host}'
URL = "postgres://app:p%40ss%2F%22%24%7Bdb.host%7D@db1/shop"
VALUES = """
db: {host: db1, ports: [5432]}
database_url: postgres://app:${db.password|url}@${db.host}/shop
raw: ${db.password}
literal: $${db.host} ${db.ports[0]}
twice: ${literal}
limit: null
"""
EXPANDED = {"database_url": URL, "raw": PASSWORD, "literal": "${db.host} 5432"}
EXPANDED["twice"] = "$${db.host} ${db.ports[0]}"  # inserted text is not expanded

Run = Callable[..., tuple[int, str, str]]


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GuardedThread]:
    root = tmp_path_factory.mktemp("agent")
    secrets = {"key_file": write_keys(root / "keys", new_key())}
    with guarded_thread(root, "server", "-server", "-bootstrap", secrets=secrets) as agent:
        files = {
            "web/default.yaml": VALUES,
            "web/broken.yaml": "typo: a${db.pasword}b\nspring: ${HOME:/}",
            "web/nested.yaml": "db: {pool: {max_size: 7}, limit: null}",
            "web/huge.json": json.dumps(
                {"a": "x" * 50_000} | {f"b{n}": "${a}" * 50 for n in range(8)}
            ),
            "web/users.conf": '"app" "${db.password}" $${host}',
            "web/nginx.conf": "return ${scheme};",
        }
        agent.ok("PUT /v1/release/apply", body={"Files": files})
        secret = {"Application": "web", "Name": "db.password", "Value": PASSWORD, "Secret": True}
        agent.ok("PUT /v1/release/apply", body={"Set": [secret], "Now": True})
        yield agent


@pytest.fixture
def run(
    agent: GuardedThread,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
) -> Run:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("REGISTRY_CACHE_DIR", str(tmp_path / "cache"))
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.address)
    monkeypatch.setenv("REGISTRY_HTTP_TOKEN", ROOT)

    def run(command: str, *words: str) -> tuple[int, str, str]:
        capfd.readouterr()
        return main(["appconfig", command, "web", *words]), *capfd.readouterr()

    return run


@pytest.mark.parametrize(("name", "load"), [("json", json.loads), ("yaml", yaml.safe_load)])
def test_values_are_expanded_before_they_are_encoded(
    run: Run, name: str, load: Callable[[str], dict[str, object]]
) -> None:
    status, out, _ = run("render", "-expand", f"-format={name}")
    assert (status, load(out)["db"]) == (0, {"host": "db1", "ports": [5432], "password": PASSWORD})
    assert load(out).items() >= EXPANDED.items()
    assert load(run("render", f"-format={name}")[1])["raw"] == "${db.password}"


def test_a_value_that_only_a_reference_uses_counts_as_delivered(run: Run) -> None:
    words = "-once", "-expand", "-env=DATABASE_URL", "--", "printenv", "DATABASE_URL"
    status, out, err = run("exec", *words)
    assert (status, out) == (0, f"{URL}\n")
    assert "DB_PORTS" in err
    assert "DB_PASSWORD" not in err
    assert "DB_HOST" not in err
    assert "has secrets" in err
    assert not Path("cache").exists()


def test_a_whole_file_is_filled_in_only_if_its_flag_asks(run: Run) -> None:
    files = "-file=expand:users.conf=users", "-file=nginx.conf=nginx"
    status, _, err = run("render", "-expand", *files)
    assert status == 0
    assert Path("users").read_text() == f'"app" "{PASSWORD}" ${{host}}'
    assert Path("nginx").read_text() == "return ${scheme};"
    assert "has secrets" in err


def test_masked_values_stay_masked(run: Run) -> None:
    assert json.loads(run("render", "-expand", "-masked")[1])["raw"] == "<hidden>"
    assert "<hidden>" in run("render", "-masked", "-file=expand:users.conf")[1]


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("render -expand", "typo refers to ${db.pasword}"),
        ("exec -once -expand -env=TYPO -- true", "typo refers to ${db.pasword}"),
        ("exec -once -expand -env=SPRING -- true", "spring has a ${ that is not ${name}"),
        ("render -file=expand:nginx.conf", "nginx.conf refers to ${scheme}"),
    ],
)
def test_an_unknown_name_is_refused_without_a_value(run: Run, line: str, reason: str) -> None:
    command, *words = line.split()
    status, out, err = run(command, "-profile=broken", *words)
    assert (status, out) == (1, "")
    assert reason in err
    assert "p@ss" not in err
    assert "HOME" not in err


@pytest.mark.parametrize("name", ["json", "variables"])
def test_references_cannot_make_a_response_of_any_size(agent: GuardedThread, name: str) -> None:
    reply = agent.send(f"GET /v1/appconfig/web?profile=huge&expand&format={name}")
    assert reply.status == 422


def test_a_faulty_reference_that_is_not_delivered_harms_nobody(run: Run) -> None:
    assert run("exec", "-profile=broken", "-once", "-expand", "-env=RAW", "--", "true")[0] == 0


def test_null_sets_no_variable_unless_an_older_command_asks(run: Run, agent: GuardedThread) -> None:
    status, out, err = run("exec", "-once", "-env=LIMIT", "--", "sh", "-c", "echo ${LIMIT-unset}")
    assert (status, out) == (0, "unset\n")
    assert "fills it" not in err
    assert "LIMIT" not in run("render", "-format=env")[1]
    assert agent.ok("GET /v1/appconfig/web?format=variables")["LIMIT"] == ""


def test_a_name_that_no_value_fills_is_named(run: Run) -> None:
    err = run("exec", "-once", "-env=DB__HOST,DB_PORTS,CACHE_*", "--", "true")[2]
    unfilled = [line for line in err.splitlines() if "no value" in line]
    assert len(unfilled) == 2
    assert "DB__HOST" in unfilled[0]
    assert "did you mean DB_HOST?" in unfilled[0]
    assert "CACHE_*" in unfilled[1]


def test_a_subtree_in_variables_and_in_a_file(run: Run) -> None:
    words = "-profile=nested", "-subtree=db", "-env-separator=__", "-env-prefix=APP_", "-out=db"
    status, out, _ = run("exec", *words, "-once", "-pristine", "--", "/usr/bin/env")
    variables = {"APP_HOST=db1", "APP_PORTS=[5432]", "APP_POOL__MAX_SIZE=7"}
    assert (status, set(out.splitlines())) == (0, variables | {f"APP_PASSWORD={PASSWORD}"})
    assert json.loads(Path("db").read_text())["pool"] == {"max_size": 7}


def test_an_agent_that_ignores_the_subtree_is_noticed(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.features.appconfig.serve.endpoints.CONFIRMED_PARAMETERS", ())
    status, out, err = run("render", "-subtree=db")
    assert (status, out, "too old for the option subtree" in err) == (1, "", True)


def test_a_replaced_file_keeps_its_owner_and_group(run: Run) -> None:
    groups = [1] if os.geteuid() == 0 else os.getgroups()
    owner = (1 if os.geteuid() == 0 else os.geteuid()), (groups or [os.getegid()])[-1]
    (file := Path("out")).touch()
    os.chown(file, *owner)
    assert run("render", "-out=out", "-mode=0640")[0] == 0
    assert (file.stat().st_uid, file.stat().st_gid, file.stat().st_mode & 0o777) == (*owner, 0o640)


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="only root may give a file away")
def test_a_file_that_anybody_may_have_planted_does_not_keep_its_owner(run: Run) -> None:
    Path("tmp").mkdir()
    Path("tmp").chmod(0o1777)
    (file := Path("tmp/out")).touch()
    os.chown(file, 1, 1)
    assert run("render", "-out=tmp/out", "-mode=0640")[0] == 0
    assert (file.stat().st_uid, file.stat().st_gid) == (0, os.getegid())


@pytest.mark.skipif(sys.platform != "linux", reason="needs setpriv to take root's rights away")
@pytest.mark.parametrize("more", [[], ["-check=test -s {}/out"]], ids=["write", "check"])
def test_a_folder_that_is_not_writable_is_named(run: Run, more: list[str]) -> None:
    (folder := Path("etc").absolute()).mkdir()
    (folder / "out").write_text("old")
    folder.chmod(0o555)
    limited = ["setpriv", "--bounding-set=-dac_override"] if os.geteuid() == 0 else []
    words = ["-out=etc/out", *more]
    command = [*limited, sys.executable, "-m", "registry", "appconfig", "render", "web", *words]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, (folder / "out").read_text()) == (1, "old")
    assert f"the directory {folder} must be writable" in done.stderr
    assert f"{folder}/." not in done.stderr
    folder.chmod(0o755)
    assert run("render", *words)[0] == 0
