"""`appconfig exec` and `render` never fall back to the default profile by accident."""

import json

import pytest

from registry.cli.main import main
from registry.testing.process import wait_until
from support.access.guarded import ROOT, guarded_thread

PRINT = "-cache=off", "-env=DB", "--", "sh", "-c", "echo $DB"


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    with guarded_thread(tmp_path_factory.mktemp("agent"), "here", "-dev") as agent:
        files = {f"web/{name}.yaml": f"db: {name}" for name in ("default", "prod", "eu")}
        agent.ok("PUT /v1/release/apply", body={"Files": files})
        for instance in "web-1", "web-2":
            agent.ok("PUT /v1/agent/service/register", body={"Name": "web", "ID": instance})
        report(agent, "here", "web-1", "eu", "prod")
        report(agent, "here", "web-2")
        yield agent


def report(agent, node, instance, *profiles):
    if node != "here":
        service = {"Service": "web", "ID": instance}
        body = {"Node": node, "Address": "192.0.2.1", "Service": service}
        agent.ok("PUT /v1/catalog/register", body=body)
    body = {"Instance": instance, "Node": node, "Profiles": profiles, "Release": 1}
    agent.ok("PUT /v1/appconfig/web/running", body=body)
    wait_until(lambda: reported(agent).get((node, instance)) == list(profiles), "the report")


def reported(agent):
    instances = agent.ok("GET /v1/release/status/web")["Instances"]
    return {
        (it["Node"], it["Instance"]): it.get("Profiles") or []
        for it in instances
        if it.get("State")
    }


@pytest.fixture
def run(agent, monkeypatch, capfd):
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.address)
    monkeypatch.setenv("REGISTRY_HTTP_TOKEN", ROOT)

    def run(command, *words):
        capfd.readouterr()
        return main(["appconfig", command, "web", *words]), *capfd.readouterr()

    return run


@pytest.mark.parametrize("flag", ["-profile=", "-profile=prod,", "-instance=", "-node="])
def test_an_unset_variable_is_an_error(run, flag):
    for words in ("exec", "-once", flag, *PRINT), ("render", flag):
        status, out, err = run(*words)
        assert (status, out) == (1, "")
        assert flag.partition("=")[0] in err


def test_a_single_run_gets_the_profiles_of_its_instance(run, agent):
    token = agent.token(key="config/web/:read", service="web:write")
    assert run("exec", "-once", "-instance=web-1", f"-token={token}", *PRINT) == (0, "prod\n", "")
    assert json.loads(run("render", "-instance=WEB-1")[1]) == {"db": "prod"}
    assert run("exec", "-once", "-instance=web-2", *PRINT) == (0, "default\n", "")
    assert run("exec", "-once", "-instance=web-1", "-profile=eu", *PRINT)[1] == "eu\n"
    assert reported(agent)["here", "web-1"] == ["eu", "prod"]


def test_the_profiles_of_the_instance_need_their_permissions(run, agent):
    token = agent.token(key="config/web/default/:read", service="web:write")
    status, out, err = run("exec", "-once", "-instance=web-1", f"-token={token}", *PRINT)
    assert (status, out) == (1, "")
    assert "config/web/profile/eu/" in err


def test_an_instance_without_a_report_is_named(run):
    status, out, err = run("exec", "-once", "-instance=wbe-1", *PRINT)
    assert (status, out) == (0, "default\n")
    assert "wbe-1 has not reported" in err


def test_an_instance_of_another_node(run, agent):
    report(agent, "n1", "far", "eu")
    assert run("exec", "-once", "-instance=far", *PRINT)[1] == "eu\n"
    report(agent, "n2", "far", "prod")
    status, out, err = run("exec", "-once", "-instance=far", *PRINT)
    assert (status, out) == (1, "")
    assert "several nodes" in err
    assert run("exec", "-once", "-instance=far", "-node=n2", *PRINT)[1] == "prod\n"


def test_the_instances_own_report_may_drop_its_profiles(run, agent):
    report(agent, "n1", "moved", "prod")
    assert json.loads(run("render", "-instance=moved", "-report")[1]) == {"db": "default"}
