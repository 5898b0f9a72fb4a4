"""The first application in its second month: Node.js on two hosts, behind nginx without retries.

It takes releases under load. Then hosts come and go, a team gets access, and keys are deleted.
"""

import json
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from support.hosts.installation import SERVERS, Installation
from support.hosts.lab import Host
from support.platforms.client_packages import need
from tools.docs.blocks import recipe

pytestmark = pytest.mark.campaign

PACKAGES = {
    "a": ["rsync"],
    "b": ["rsync"],
    "c": ["rsync", "nginx-light"],
    "web-1": ["nodejs", "redis-server"],
}

#: The reader's application. It takes a second to start, and drops its requests on SIGTERM.
SHOP = """
const {CURRENCY, DB_PASSWORD} = process.env;
const server = require("http").createServer((_, out) => out.end(`${CURRENCY} ${DB_PASSWORD}`));
setTimeout(() => server.listen(8000), 1000);
"""
UPSTREAM = "/etc/nginx/conf.d/shop-upstream.conf"
GUNICORN = "gunicorn --bind=0.0.0.0:8000 shop:app"

#: Writes a line for each request through nginx, until the file `enough` exists.
LOAD = """
cd /srv
while [ ! -e enough ] && [ $SECONDS -lt 1200 ]; do
    echo "$(curl -s -m 10 -w ' %{http_code}' localhost:8080 | tr -d '\\r\\n')" >>answers
    sleep 0.02
done
"""

REDIS_UNIT = """
[Service]
User=redis
EnvironmentFile=/etc/cache.env
ExecStart=/usr/local/bin/registry appconfig exec cache -instance=cache -env=REDISCLI_AUTH \\
  -cache=off -- sh -c 'echo "requirepass $$REDISCLI_AUTH" >conf; exec redis-server ./conf'
RuntimeDirectory=cache
WorkingDirectory=/run/cache
KillMode=mixed
"""


@pytest.fixture(scope="module")
def tokens(hosts: Installation) -> dict[str, str]:
    hosts.desk.follow(recipe("first-tokens"))
    return {name: secret_of(hosts, name) for name in ("shop", "proxy")}


def secret_of(hosts: Installation, description: str) -> str:
    listed = json.loads(hosts.admin("registry acl token list -format=json"))
    (accessor,) = (each["AccessorID"] for each in listed if each["Description"] == description)
    token = json.loads(hosts.admin(f"registry acl token read -format=json -id={accessor}"))
    return str(token["SecretID"])


def join(hosts: Installation, host: Host, name: str) -> None:
    """Make a new machine the client agent `name`."""
    hosts.admin(f"registry init -add -client={name}={host.address}")
    hosts.desk.run(f"scp -p registry-cluster/hosts/{name}/* root@{host.name}:/etc/registry.d/")
    host.run("chown -R registry: /etc/registry.d && systemctl enable --now registry")
    hosts.admin("registry init -create-tokens")
    hosts.wait_for("registry catalog nodes", host.address)


def run_shop(host: Host, token: str) -> None:
    host.run("useradd --system shop")
    host.write("/srv/shop/shop.js", SHOP)
    host.follow(recipe("first-allow-scripts"))
    host.follow(recipe("first-service").replacing("SHOP_TOKEN", token))
    host.follow(recipe("first-unit").replacing(GUNICORN, "node shop.js"))
    host.follow(recipe("first-start").replacing("SHOP_TOKEN", token))


def wait_for_upstream(hosts: Installation, *instances: Host) -> None:
    addresses = f"grep -oE '[0-9.]+:[0-9]+' {UPSTREAM} | sort | xargs"
    expected = " ".join(f"{each.address}:8000" for each in instances)
    hosts["c"].wait_for(f'echo "<$({addresses})>"', f"<{expected}>")


@contextmanager
def load(hosts: Installation) -> Iterator[Counter[str]]:
    """Send requests through nginx during the block. Afterwards, the counter has their answers."""
    proxy = hosts["c"]
    proxy.write("/srv/load", LOAD)
    proxy.run("rm -f /srv/enough /srv/answers; systemd-run --unit=load --collect bash /srv/load")
    proxy.wait_for("cat /srv/answers", " 200")
    answers = Counter[str]()
    try:
        yield answers
    finally:
        proxy.run("touch /srv/enough")
        proxy.wait_for("! systemctl --quiet is-active load")
    answers.update(proxy.run("cat /srv/answers").splitlines())
    print(answers)
    assert {each.rpartition(" ")[2] for each in answers} == {"200"}


def test_the_application_runs_on_two_hosts(hosts: Installation, tokens: dict[str, str]) -> None:
    hosts.desk.write("config/registry.yaml", "rollout: {bake: 2s}")  # only to save time
    hosts.desk.follow(recipe("first-release"))
    run_shop(hosts["web-1"], tokens["shop"])
    proxy = hosts["c"]
    proxy.write("/etc/nginx/conf.d/no-retries.conf", "proxy_next_upstream off;")
    proxy.write("/etc/shop-upstream.j2", recipe("nginx-template").text)
    proxy.follow(recipe("first-watch-unit"))
    proxy.follow(recipe("first-watch").replacing("PROXY_TOKEN", tokens["proxy"]))
    join(hosts, hosts.add_host("web-2", ["nodejs"]), "web-2")
    run_shop(hosts["web-2"], tokens["shop"])
    hosts.desk.follow(recipe("first-two"))
    wait_for_upstream(hosts, hosts["web-1"], hosts["web-2"])


def test_five_releases_and_a_new_password_fail_no_request(hosts: Installation) -> None:
    currencies = "USD", "CHF", "GBP", "SEK", "JPY"
    with load(hosts) as answers:
        for each in currencies:
            hosts.admin(f"sed -i -E 's/currency: \\w+/currency: {each}/' config/shop/default.yaml")
            hosts.admin("registry release apply config -m Why")
        hosts.desk.follow(recipe("first-rotate"))
    served = {f"{each} s3cret! 200" for each in ("EUR", *currencies)} | {"JPY n3w-s3cret! 200"}
    assert answers.keys() == served


def test_a_restart_of_the_unit_fails_no_request(hosts: Installation) -> None:
    with load(hosts):
        for name in ("web-1", "web-2"):
            hosts[name].run("systemctl restart shop")
            hosts.desk.follow(recipe("first-two"))
            wait_for_upstream(hosts, hosts["web-1"], hosts["web-2"])


def test_the_proxy_outlasts_all_servers_and_its_token(hosts: Installation, tokens) -> None:
    proxy = hosts["c"]
    before = proxy.run(f"cat {UPSTREAM}")
    with load(hosts):
        for server in hosts.servers:
            server.run("systemctl stop registry")
        proxy.wait_for("journalctl -u shop-upstream", "the files stay as they are")
        for server in hosts.servers:
            server.run("systemctl start registry")
        proxy.wait_for("journalctl -u shop-upstream", "following changes again")
        hosts.wait_until_green()
        read = f"registry acl token read -self -format=json -token={tokens['proxy']}"
        hosts.admin(f"registry acl token delete -id={json.loads(hosts.admin(read))['AccessorID']}")
        proxy.wait_for("journalctl -u shop-upstream", "ACL not found")
    assert proxy.run(f"cat {UPSTREAM}") == before
    create = "registry acl token create -templated-policy=builtin/dns"
    hosts.admin(f"{create} -secret={tokens['proxy']}")


def test_a_check_gets_the_rotated_password(hosts: Installation) -> None:
    web = hosts["web-1"]
    rules = """
        key_prefix "config/cache/default/" { policy = "read", secrets = "read" }
        service "cache" { policy = "write" }"""
    token = hosts.token_for("cache", rules)
    hosts.desk.write("config/cache/default.yaml", "owner: shop")
    hosts.admin("registry release apply config -m Why")
    hosts.admin("registry release set cache -secret rediscli.auth=first-password")
    web.write("/etc/cache.env", f"REGISTRY_HTTP_TOKEN={token}", "600")
    web.write("/etc/systemd/system/cache.service", REDIS_UNIT)
    web.run("systemctl disable --now redis-server; systemctl start cache")
    web.follow(recipe("secret-check-token").replacing("CACHE_TOKEN", token))
    web.follow(recipe("secret-check").replacing("CACHE_TOKEN", token))
    hosts.wait_for("registry watch -type=service -service=cache -passingonly=true", "PONG")

    hosts.admin("registry release set cache -secret rediscli.auth=second-password")
    assert web.run("REDISCLI_AUTH=second-password redis-cli ping") == "PONG"
    (report,) = json.loads(hosts.admin("registry release status -format=json cache"))["Instances"]
    assert (report["Follows"], report["Health"]) == (True, "passing")
    found = web.attempt("grep -rlF second-password /etc /var/lib/registry /var/log")
    assert not found.stdout

    # The check must outlast an outage of the servers. Two of its runs would make it critical.
    for server in hosts.servers:
        server.run("systemctl stop registry")
    web.run("REDISCLI_AUTH=second-password redis-cli config resetstat")
    ask = f"curl -s -H 'X-Consul-Token: {token}' localhost:8500/v1/agent/health/service/id/cache"
    pings = "REDISCLI_AUTH=second-password redis-cli info commandstats | grep 'ping:calls=[2-9]'"
    web.wait_for(f"{pings} || {ask}?format=text | grep warning")
    print(web.run(ask))
    assert web.run(f"{ask}?format=text") != "critical"
    for server in hosts.servers:
        server.run("systemctl start registry")
    hosts.wait_until_green()


def test_a_host_is_replaced(hosts: Installation, tokens: dict[str, str]) -> None:
    former = secret_of(hosts, "Agent web-2")
    spare = hosts.add_host("spare", ["nodejs"])
    wait_for_upstream(hosts, hosts["web-1"], hosts["web-2"])
    with load(hosts):
        hosts["web-2"].run("systemctl disable --now shop; systemctl disable --now registry")
        hosts.desk.follow(recipe("remove-host"))
        join(hosts, spare, "web-2")
        run_shop(spare, tokens["shop"])
        wait_for_upstream(hosts, hosts["web-1"], spare)
    assert spare.run("curl -fsS localhost:8000") == "JPY n3w-s3cret!"
    assert "ACL not found" in hosts.admin(f"! registry acl token read -self -token={former} 2>&1")
    hosts.wait_until_green()


def test_a_host_is_removed(hosts: Installation) -> None:
    with load(hosts):
        hosts["spare"].run("systemctl disable --now shop; systemctl disable --now registry")
        hosts.desk.follow(recipe("remove-host"))
        wait_for_upstream(hosts, hosts["web-1"])
    assert "web-2" not in hosts.admin("registry members; registry acl token list")
    assert "web-2" not in hosts.desk.run("ls registry-cluster/hosts")
    hosts.wait_until_green()


def test_a_team_works_from_its_own_folder(hosts: Installation) -> None:
    rules = """
        key_prefix "config/shop/" { policy = "write" }
        service "shop" { policy = "read" }
        node_prefix "" { policy = "read" }"""
    token = hosts.token_for("shop-team", rules)
    hosts.desk.follow(recipe("add-user"))
    laptop = hosts.add_host("laptop")
    hosts.desk.run("scp -r registry-cluster/users/alice ops@laptop:")
    management = hosts.admin("cat registry-cluster/admin/management.token")
    assert not laptop.attempt(f"grep -rlF {management} /home/ops").stdout
    laptop.follow(recipe("user-session").replacing("ALICES_TOKEN", token))
    laptop.terminal.run("registry release set shop currency=NOK", [])
    laptop.terminal.run("registry kv put other-team/key 1", ["…Permission denied…"], 1)
    hosts["c"].wait_for("curl -fsS localhost:8080", "NOK")


def test_a_deleted_prefix_returns_from_a_fetched_backup(hosts: Installation) -> None:
    need("rsync")
    hosts.admin("registry kv put shop/currency EUR; registry kv put -flags=7 shop/limits/cart 50")
    before = hosts.admin("registry kv export shop/")
    hosts.configure(hosts.servers, recipe("backup-settings"))
    hosts.desk.follow(recipe("backup-status"))
    hosts.desk.follow(recipe("backup-fetch-script"))
    hosts.desk.follow(recipe("backup-fetch"))
    assert hosts.desk.run("stat -c %a backups backups/* | sort -u | xargs") == "600 700"
    hosts.admin("registry kv delete -recurse shop/; registry kv put today/order 1")
    hosts.desk.follow(recipe("backup-prefix"))
    assert hosts.admin("registry kv export shop/") == before
    assert hosts.admin("registry kv get today/order") == "1"

    for name in SERVERS:
        hosts[name].run("rm -f /var/lib/registry-backups/*")
    assert hosts.desk.run("sh fetch-backups; ls backups")
