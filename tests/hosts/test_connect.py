"""`connect.md` and the tokens of `config-server.md`, with Celery, gunicorn and nginx in units."""

import json

import pytest

from support.hosts.installation import Installation
from support.hosts.lab import Host
from tools.docs.blocks import Block, recipe
from tools.docs.terminal import steps_of

pytestmark = pytest.mark.campaign

PACKAGES = {"web-1": ["gunicorn", "nginx-light", "celery", "python3-redis", "redis-server"]}

#: The reader's programs. Each one shows the variables that it has got.
PROGRAMS = {
    "server": "#!/bin/sh\nexec gunicorn --bind=0.0.0.0:8080 server:app\n",
    "server.py": """
import os
def app(environ, respond):
    respond("200 OK", [])
    return [repr(dict(os.environ)).encode()]
""",
    "web.py": """
import os, celery
app = celery.Celery(broker="redis://", backend="redis://")
@app.task
def pool():
    return os.environ["DB_POOL"]
""",
    "one-job": '#!/bin/sh\necho "$DB_POOL" >>jobs; sleep 0.5\n',
}

SHORT_ROLLOUTS = "rollout: {bake: 5s}"
NGINX = "events {{}} pid /run/nginx.pid; http {{ server {{ listen 80; return 200 {}; }} }}"


@pytest.fixture(scope="module")
def web(hosts: Installation) -> Host:
    for name, text in PROGRAMS.items():
        hosts["web-1"].write(f"/srv/{name}", text, "755")
    return hosts["web-1"]


@pytest.fixture(scope="module")
def ci_token(hosts: Installation) -> str:
    hosts.desk.write("config/web/prod.yaml", "db: {pool: 20}")
    hosts.desk.write("config/registry.yaml", SHORT_ROLLOUTS)
    hosts.desk.write("config/jobs/default.yaml", "retries: 3")
    token = hosts.token_for("ci", recipe("ci-policy").text)
    hosts.admin(f"registry release apply -m Why -token={token} config")
    hosts.admin("registry release set web -profile=prod -secret db.password=hunter2")
    return token


def token_of(hosts: Installation, application: str, service: str) -> str:
    """Return a token with the page's policy, under the reader's own names."""
    rules = recipe("application-policy").replacing("config/web/", f"config/{application}/")
    return hosts.token_for(service, rules.replacing('"web"', f'"{service}"').text)


def start(host: Host, block: Block, token: str) -> None:
    """Run the block's command in the unit `reader`, in place of the former command."""
    (step,) = steps_of(block)
    host.write("/srv/start", f"exec {step.command}\n")
    options = (
        f"--unit=reader --collect -p KillMode=mixed -p User=root -E REGISTRY_HTTP_TOKEN={token}"
    )
    host.run(f"systemctl stop reader || true; cd /srv; systemd-run -d {options} bash start")


def test_a_server_registers_and_gets_a_release_from_ci(
    hosts: Installation, web: Host, ci_token: str
) -> None:
    start(web, recipe("exec-register"), token_of(hosts, "web", "web"))
    hosts.wait_for("registry health web", "1 of 1 healthy")
    assert "'DB_PASSWORD': 'hunter2'" in web.run("curl -fsS localhost:8080")
    hosts.desk.write("config/web/prod.yaml", "db: {pool: 30}")
    hosts.admin(f"registry release apply -m Why -token={ci_token} config")
    assert "'DB_POOL': '30'" in web.run("curl -fsS localhost:8080")


@pytest.mark.usefixtures("ci_token")
def test_workers_have_a_service_of_their_own(hosts: Installation, web: Host) -> None:
    token = token_of(hosts, "web", "web-worker")
    start(web, recipe("exec-worker"), token)
    hosts.wait_for("registry health web-worker", "1 of 1 healthy")
    assert web.run("cd /srv; python3 -c 'import web; print(web.pool.delay().get(60))'") == "30"

    hosts.admin("registry release set web db.pool=5 -now")
    worker = "php artisan queue:work --max-jobs=1000"
    start(web, recipe("exec-loop").replacing(worker, "./one-job"), token)
    web.wait_for("grep -cx 5 /srv/jobs | awk '$1 >= 3 {print \"thrice\"}'", "thrice")
    hosts.wait_for("registry health web-worker", "1 of 1 healthy")


def test_a_password_is_escaped_for_its_url(hosts: Installation, web: Host) -> None:
    hosts.desk.write("shop/shop/default.yaml", recipe("expand-file").text)
    hosts.admin("registry release apply -m Why shop -repository=shop")
    hosts.admin("registry release set shop -secret 'db.password=p@ss/word'")
    start(web, recipe("exec-expand"), token_of(hosts, "shop", "shop"))
    web.wait_for("curl -fsS localhost:8080", "postgres://shop:p%40ss%2Fword@db1.example.com/shop")


def test_nginx_gets_its_file_by_a_reload_and_by_a_restart(hosts: Installation, web: Host) -> None:
    def release(text: str, status: int = 0) -> None:
        hosts.desk.write("proxy/proxy/nginx.conf", text)
        hosts.desk.terminal.run("registry release apply proxy -repository=proxy -m Why", [], status)

    token = token_of(hosts, "proxy", "proxy")
    hosts.desk.write("proxy/registry.yaml", SHORT_ROLLOUTS)
    release(NGINX.format("first"))
    start(web, recipe("render-nginx"), token)
    web.wait_for("curl -fsS localhost", "first")
    hosts.wait_for("registry health proxy", "1 of 1 healthy")
    release("no directive", status=3)
    release(NGINX.format("second"))
    web.wait_for("curl -fsS localhost", "second")

    web.run("systemctl stop nginx")
    start(web, recipe("exec-nginx"), token)
    web.wait_for("curl -fsS localhost", "second")
    hosts.wait_for("registry health proxy", "1 of 1 healthy")
    release(NGINX.format("third").replace("listen 80", "listen 8301"), status=3)
    web.wait_for("curl -fsS localhost", "second")


@pytest.mark.usefixtures("ci_token")
def test_a_watch_gets_the_merged_values(hosts: Installation, web: Host) -> None:
    hosts.desk.write("config/web/eu.yaml", "region: eu")
    hosts.admin("registry release apply -m Why config -now")
    watches = json.loads(recipe("watch-appconfig").text)
    rules = 'key_prefix "config/web/" { policy = "read", secrets = "read" }'
    watches["watches"][0]["token"] = hosts.token_for("watch", rules)
    handler = "#!/bin/sh\ncat >/var/lib/registry/web.json\n"
    web.write("/usr/local/bin/write-settings", handler, "755")
    web.write("/etc/registry.d/watch.json", json.dumps(watches))
    values = json.loads(web.wait_for("cat /var/lib/registry/web.json", "}"))
    assert (values["region"], values["db"]["password"]) == ("eu", "hunter2")
