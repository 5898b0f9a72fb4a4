"""`python.md` with real application servers, and the manifests and policies of releases."""

import inspect
import re
import shlex
from collections.abc import Mapping
from importlib import import_module
from pathlib import Path

import pytest

from registry.testing.process import wait_until
from support.hosts.installation import Installation
from support.hosts.lab import Host
from tools.docs.blocks import recipe

pytestmark = pytest.mark.campaign

PACKAGES = {"web-1": ["gunicorn", "python3-django"]}
#: Debian's Python is too old for the client, so the archive's stands in for the application's.
PYTHON = "/opt/registry-current/bin/python"
#: What pip would install for that application. The hosts reach no index.
LIBRARIES = """registry_agent_client msgspec httpx httpcore h11 anyio idna certifi typing_extensions
    sniffio gunicorn flask werkzeug jinja2 markupsafe itsdangerous click blinker"""


def write(hosts: Installation, name: str, files: Mapping[str, str]) -> None:
    """Save the files of the repository `name` on the operator's machine."""
    for path, text in files.items():
        hosts.desk.write(f"{name}/{path}", text)


def release(hosts: Installation, name: str, files: Mapping[str, str], options: str = "") -> str:
    write(hosts, name, files)
    return hosts.admin(f"registry release apply {name} -repository={name} -m Test {options}")


def application_token(hosts: Installation, name: str) -> str:
    """Return a token with the kinds of rules that `config-server.md` gives an application."""
    rules = f"""key_prefix "config/{name}/default/" {{ policy = "read", secrets = "read" }}
        service "{name}" {{ policy = "write" }}
        node_prefix "" {{ policy = "read" }}"""
    return hosts.token_for(name, rules)


def start(host: Host, name: str, token: str, command: str) -> None:
    """Run a command in `/srv/NAME` as a unit of an ordinary user."""
    host.run(f"chown -R ops /srv/{name}")
    options = f"--unit={name} --uid=ops --working-directory=/srv/{name} -p KillMode=mixed"
    line = shlex.quote(f"exec {command}")
    host.run(f"systemd-run {options} -E REGISTRY_HTTP_TOKEN={token} sh -c {line}")


def passing(token: str, name: str) -> str:
    return f"curl -sH 'X-Consul-Token: {token}' localhost:8500/v1/health/service/{name}?passing"


def test_django_under_exec_is_restarted_with_a_new_value(hosts: Installation) -> None:
    web, token = hosts["web-1"], application_token(hosts, "shop")
    release(hosts, "shop", {"shop/default.yaml": recipe("shop-values").text})
    web.run("cd /srv; django-admin startproject shop")
    web.run("cat >>/srv/shop/shop/settings.py", recipe("django-settings").text.encode())
    web.write("/srv/shop/shop/urls.py", recipe("django-views").text)
    start(web, "shop", token, recipe("django-under-exec").text)
    web.wait_for(passing(token, "shop"), '"Port":8000')
    web.wait_for("curl -s localhost:8000", "EUR")
    hosts.admin("registry release set shop currency=CHF -bake=1s")
    web.wait_for("curl -s localhost:8000", "CHF")
    web.run("systemctl stop shop")
    hosts.wait_for("! registry catalog services | grep shop")


def test_flask_rejects_a_bad_value_and_follows_a_good_one(hosts: Installation) -> None:
    web, token = hosts["web-1"], application_token(hosts, "web")
    release(hosts, "web", {"web/default.yaml": recipe("web-values").text})
    web.write("/srv/web/registry_setup.py", recipe("python-client").text)
    web.write("/srv/web/flask_app.py", recipe("flask").text)
    web.write("/srv/web/gunicorn.conf.py", recipe("gunicorn").text)
    files = [Path(inspect.getfile(import_module(name))) for name in LIBRARIES.split()]
    paths = [str(each.parent if each.stem == "__init__" else each) for each in files]
    hosts.desk.run(f"mkdir libraries; cp -rL {shlex.join(paths)} libraries")
    hosts.desk.run("scp -r libraries/* root@web-1:/srv/web/")
    start(web, "web", token, f"{PYTHON} -m gunicorn flask_app")
    web.wait_for(passing(token, "web"), '"Port":8000')
    assert "rolled back" in hosts.admin("registry release set web per_page=0 -grace=1s 2>&1 || :")
    hosts.admin("registry release set web greeting=hi -now")
    web.wait_for("curl -s localhost:8000", '"hi"')
    web.run("systemctl stop web")
    hosts.wait_for("! registry catalog services | grep web")


def served(hosts: Installation, path: str) -> str:
    token = hosts.desk.run("cat registry-cluster/admin/management.token")
    return hosts["a"].run(
        f"curl -sH 'X-Consul-Token: {token}' 'localhost:8500/v1/appconfig/{path}'"
    )


def test_a_yaml_file_is_served_whole(hosts: Installation) -> None:
    files = {"registry.yaml": recipe("whole-file").text, "web/prometheus.yml": "a: 1 # whole"}
    release(hosts, "web", files, "-now")
    assert served(hosts, "web?file=prometheus.yml") == "a: 1 # whole"


def test_a_release_for_production_waits_for_a_second_token(hosts: Installation) -> None:
    files = {"pay/default.yaml": "a: 0", "pay/prod.yaml": "a: 2", "pay/eu.yaml": "a: 3"}
    write(hosts, "pay", files | {"registry.yaml": recipe("approval").text})
    output = hosts.admin("registry release apply pay -repository=pay -m Two 2>&1 || test $? = 4")
    assert "a=" not in served(hosts, "pay?profile=prod&format=properties")
    token = hosts.token_for("approver", 'key "approvals/pay" { policy = "write" }')
    number = re.findall(r"release approve (\d+)", output)[0]
    hosts.admin(f"registry release approve -token={token} {number}")
    wait_until(lambda: served(hosts, "pay?profile=prod&format=properties") == "a=2", "a=2")


def test_a_team_releases_only_the_applications_of_its_manifest(hosts: Installation) -> None:
    token = hosts.token_for("team", recipe("team-releases").text)
    files = {"registry.yaml": 'applications: ["pay-*"]', "application.yml": "a: 1"}
    release(hosts, "team", files, f"-token={token}")
    assert served(hosts, "pay-out?format=properties") == "a=1"
    write(hosts, "team", {"registry.yaml": 'applications: ["pay-*", mail]'})
    apply = f"registry release apply team -repository=team -m More -token={token}"
    assert "Permission denied" in hosts.admin(f"! {apply} 2>&1")


def test_a_listed_application_is_no_profile_of_another(hosts: Installation) -> None:
    files = {"application.yml": "a: all", "shop-admin.yml": "a: admin"}
    files["registry.yaml"] = recipe("listed-applications").text
    release(hosts, "spring", files, "-take-over -now")
    assert "a=all" in served(hosts, "shop?profile=admin&format=properties")
    assert served(hosts, "shop-admin?format=properties") == "a=admin"


def test_a_manifest_with_every_key_is_released(hosts: Installation) -> None:
    rollout = recipe("rollout-defaults").replacing("billing", "web")
    files = {
        "registry.yaml": recipe("manifest").text + rollout.text,
        "src/web/appsettings.prod.json": '{"Retries": 5}',
        "settings.toml": "[prod]\npool = 7",
        "eu.json": "[1]",
        "rules.json": '{"type": "object"}',
    }
    release(hosts, "every-key", files, "-take-over -prune -now")
    values = served(hosts, "web?profile=prod&format=properties").split()
    assert {"Retries=5", "pool=7"} <= set(values)
    assert served(hosts, "web?profile=eu&file=routes.json") == "[1]"
