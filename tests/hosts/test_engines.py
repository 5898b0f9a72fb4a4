"""`engines.md`, and the READMEs of its plugins, with Debian's PostgreSQL and etcd."""

import re

import pytest

from support.hosts.certificates import serve_as
from support.hosts.installation import Installation
from support.hosts.lab import Host
from tools.docs.blocks import recipe

pytestmark = pytest.mark.campaign

ETCD = """
ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379
ETCD_ADVERTISE_CLIENT_URLS=https://db:2379
ETCD_CERT_FILE=/etc/tls/cert.pem
ETCD_KEY_FILE=/etc/tls/key.pem
ETCD_QUOTA_BACKEND_BYTES=8000000
"""
AS_ROOT = (
    "export ETCDCTL_ENDPOINTS=https://db:2379 ETCDCTL_CACERT=/etc/tls/ca.pem ETCDCTL_USER=root:r"
)


@pytest.fixture(scope="module")
def db(hosts: Installation) -> Host:
    """A host with both databases. The role `registry` may not create tables."""
    db = hosts.lab.boot("db", ["postgresql", "etcd-server", "etcd-client"])
    serve_as(hosts, db)
    db.write("/etc/default/etcd", ETCD)
    db.run("""cd /etc/postgresql/*/main
        echo "listen_addresses = '*'" >>postgresql.conf
        echo 'host all all 10.0.0.0/24 scram-sha-256' >>pg_hba.conf
        systemctl restart 'postgresql@*' etcd""")
    sql(db, "CREATE USER registry PASSWORD 's3cret'; CREATE DATABASE registry;", "postgres")
    return db


def sql(db: Host, script: str, database: str = "registry") -> str:
    return db.run(
        f"cd /; runuser -u postgres -- psql -qAtv ON_ERROR_STOP=1 {database}", script.encode()
    )


def etcdctl(db: Host, arguments: str) -> str:
    return db.run(f"{AS_ROOT}; etcdctl {arguments}")


def on_servers(hosts: Installation, script: str) -> None:
    for server in hosts.servers:
        server.run(script)


def lose_all_disks(hosts: Installation) -> None:
    on_servers(
        hosts, "systemctl stop registry; rm -rf /var/lib/old; mv /var/lib/registry /var/lib/old"
    )


def test_a_new_cluster_keeps_its_log_in_postgres(hosts: Installation, db: Host) -> None:
    sql(db, recipe("postgres-tables").text)
    settings = recipe("postgres").replacing(
        "PASSWORD@db.example/registry?sslmode=verify-full", "s3cret@db/registry?sslmode=prefer"
    )
    lose_all_disks(hosts)
    for server in hosts.servers:
        server.write("/etc/registry.d/postgres.json", settings.text, "600", "registry")
        server.run("systemctl start registry")
    hosts["web-1"].run(
        "systemctl stop registry; rm -r /var/lib/registry; systemctl start --no-block registry"
    )
    hosts.desk.run("registry init -create-tokens")
    hosts.wait_until_green()
    hosts.admin("registry kv put kept since-postgres")
    assert sql(db, "SELECT count(*) > 0 FROM registry_batches") == "t"


def test_the_cluster_moves_to_etcd(hosts: Installation, db: Host) -> None:
    db.terminal.run(AS_ROOT, [])
    for command in ("user add root:r", "user grant-role root root", "auth enable"):
        etcdctl(db, command)
    db.follow(recipe("etcd-user").replacing("user add registry", "user add registry:s3cret"))
    for server in hosts.servers:
        server.write("/etc/registry.d/etcd-ca.pem", db.run("cat /etc/tls/ca.pem"))
    settings = recipe("etcd").replacing("etcd1.example", "db").replacing("PASSWORD", "s3cret")
    hosts.configure(hosts.servers, settings)
    hosts.wait_until_green()
    hosts.admin("registry operator migrate -to=etcd")

    old = sql(db, "SELECT name FROM registry_logs WHERE name <> 'names'")
    sql(db, recipe("postgres-delete-log").replacing("NAME", old).text)
    assert sql(db, "SELECT log FROM registry_batches UNION SELECT log FROM registry_items") == ""
    assert hosts.admin("registry kv get kept") == "since-postgres"


def test_writes_continue_when_a_full_etcd_has_room_again(hosts: Installation, db: Host) -> None:
    db.run(f"{AS_ROOT}; while head -c 1000000 /dev/zero | etcdctl put other; do :; done")
    hosts.wait_for("! registry kv put full 2>&1", "the log engine etcd is unavailable")
    assert any("etcd is out of space" in server.journal() for server in hosts.servers)
    (revision,) = re.findall(r'"Revision" : (\d+)', etcdctl(db, "endpoint status -w fields"))
    db.follow(recipe("etcd-make-room").replacing("REVISION", revision))
    hosts.wait_for("registry kv put room")


def test_the_cluster_moves_back_to_postgres(hosts: Installation, db: Host) -> None:
    hosts.wait_for("registry operator migrate -to=raft")
    hosts.wait_until_green()
    hosts.desk.follow(recipe("migrate"))

    keys = etcdctl(db, "get --prefix --keys-only /registry-log/")
    (name,) = re.findall(r"(?m)^/registry-log/(?!names/)(.*)/end$", keys)
    (key,) = re.findall(r"/names/items/(.*)", keys)
    db.follow(recipe("etcd-delete-log").replacing("NAME", name).replacing("KEY", key))
    assert "/items/" not in etcdctl(db, "get --prefix --keys-only /registry-log/")
    assert hosts.admin("registry kv get kept") == "since-postgres"


def test_servers_with_empty_disks_take_over(hosts: Installation) -> None:
    lose_all_disks(hosts)
    on_servers(hosts, "systemctl start registry")
    hosts.wait_for("registry kv get kept", "since-postgres")


def test_a_former_server_takes_over_by_hand(hosts: Installation) -> None:
    on_servers(hosts, "systemctl stop registry")
    a = hosts["a"]
    a.write("/etc/registry.d/recovery.hcl", 'acl { tokens { agent_recovery = "rescue" } }')
    a.run("rm -r /var/lib/registry; mv /var/lib/old /var/lib/registry; systemctl start registry")
    a.wait_for("journalctl -u registry", "other servers have taken over")
    a.terminal.run("export REGISTRY_HTTP_TOKEN=rescue", [])
    a.follow(recipe("take-over"))
    hosts.wait_for("registry kv put after && registry kv get kept", "since-postgres")
