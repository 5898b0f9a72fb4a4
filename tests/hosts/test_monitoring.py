"""`monitoring.md`, and the plugins that tell a chat and ask Prometheus."""

import shlex

import pytest

from support.hosts.installation import Installation
from support.hosts.lab import Host
from support.hosts.programs import from_conda
from tools.docs.blocks import recipe
from tools.releases.requirements import REPOSITORY

pytestmark = pytest.mark.campaign

PACKAGES = {"web-1": ["haproxy", "nginx-light", "prometheus"]}

CHAT = """log_format bodies escape=none $request_body;
server {
    listen 8090;
    location / { access_log /var/log/nginx/chat bodies; proxy_pass http://127.0.0.1:8090/ok; }
    location /ok { return 200; }
}"""
#: A program that counts one request each second, with the status in its setting `code`.
WEB = r"""cat >/tmp/$1.conf <<END
daemon off; pid /tmp/$1.pid; events {}
http { server { listen $1; return 200 'http_requests_total{code="$CODE"} \$msec\n'; } }
END
exec nginx -c /tmp/$1.conf"""


def query(host: Host, expression: str, result: str) -> None:
    host.wait_for(f"promtool query instant http://localhost:9090 {shlex.quote(expression)}", result)


def test_prometheus_scrapes_all_agents(hosts: Installation) -> None:
    web = hosts["web-1"]
    hosts.desk.terminal.run(f"clone={shlex.quote(str(REPOSITORY))}", [])
    hosts.desk.follow(recipe("prometheus-credentials"))
    hosts.configure([web], recipe("scraped-client"))
    hosts.desk.follow(recipe("client-authority"))
    hosts.desk.terminal.run("sed -i 's/^      # /      /; /old names/d' prometheus.yml", [])
    hosts.desk.terminal.run("scp * root@web-1:/etc/prometheus/", [])
    web.run("chown -R prometheus /etc/prometheus; systemctl restart prometheus")
    query(web, 'sum(up{job="registry"})', "=> 4 @")
    query(web, 'count({__name__=~"consul_.*", role="client"}) > bool 10', "=> 1 @")
    rules = "curl -s localhost:9090/api/v1/rules"
    web.wait_for(f"{rules} | grep RegistryNoLeader | grep -Ev '\"(unknown|err|pending|firing)\"'")


def test_a_chat_hears_of_a_service_that_is_down(hosts: Installation) -> None:
    web = hosts["web-1"]
    web.write("/etc/nginx/conf.d/chat.conf", CHAT)
    web.run("systemctl restart nginx")
    chat = recipe("notify").replacing("slack://T0000/B0000/XXXX", "json://web-1:8090")
    hosts.configure(hosts.servers, chat)
    token = hosts.token("-service-identity=payments")
    check = 'check { tcp = "localhost:80", interval = "1s" }'
    web.write(
        "/etc/registry.d/payments.hcl",
        f'service {{ name = "payments", token = "{token}", {check} }}',
    )
    web.run("systemctl reload registry")
    hosts.wait_for("registry watch -type=checks -service=payments", '"passing"')
    web.run("rm /etc/nginx/sites-enabled/default; systemctl restart nginx")
    web.wait_for("cat /var/log/nginx/chat", "dc1: payments is down")


def test_prometheus_finds_the_instances_and_judges_their_release(hosts: Installation) -> None:
    official = from_conda("prometheus", "2.34.0")  # Debian's build lacks consul_sd_configs
    web = hosts["web-1"]
    reader = hosts.token_for(
        "discovery", 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }'
    )
    job = recipe("prometheus-discovery").replacing("ACL-TOKEN", reader)
    web.run("systemctl stop prometheus; cat >/usr/bin/prometheus", official.read_bytes())
    # Debian's build has such paths as its defaults.
    paths = "--config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/tmp/metrics"
    web.write("/etc/default/prometheus", f'ARGS="{paths}"\n')
    web.write("/etc/prometheus/prometheus.yml", "global: {scrape_interval: 5s}\n" + job.text)
    hosts.configure(
        hosts.servers, recipe("prometheus-judge").replacing("prometheus.example.net", "web-1")
    )

    hosts.admin("mkdir -p config/web; echo 'code: 200' >config/web/default.yaml")
    hosts.admin("registry release apply config -m Change")
    token = hosts.token_for(
        "web", 'service "web" { policy = "write" }\nkey_prefix "config/web/" { policy = "read" }'
    )
    web.write("/opt/web.sh", WEB)
    for port in (8081, 8082):
        web.run(f"""export REGISTRY_HTTP_TOKEN={token}
            registry services register -name=web -id=web-{port} -port={port} -tag=metrics
            systemd-run -E REGISTRY_HTTP_TOKEN registry appconfig exec web -cache=off \\
                -env=CODE -instance=web-{port} -- sh /opt/web.sh {port}""")
    web.run("systemctl start prometheus")
    query(web, 'count(rate(http_requests_total{job="web"}[1m]))', "=> 2 @")

    hosts.admin("echo 'code: 500' >config/web/default.yaml")
    assert "the error rate is" in hosts.admin(
        "! timeout 150 registry release apply config -m Change 2>&1"
    )
