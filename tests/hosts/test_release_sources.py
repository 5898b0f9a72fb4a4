"""The servers fetch releases from git and from Vault, within the limits of their unit."""

import json
import re
import shlex

import pytest

from support.hosts.certificates import serve_as
from support.hosts.installation import SERVERS, Installation
from support.hosts.programs import from_conda
from tools.docs.blocks import Block, recipe

pytestmark = pytest.mark.campaign

PACKAGES = dict.fromkeys(SERVERS, ("git",))

FORGE = """server {
    listen 443 ssl;
    ssl_certificate /etc/tls/cert.pem;
    ssl_certificate_key /etc/tls/key.pem;
    auth_basic git;
    auth_basic_user_file /etc/nginx/users;
    location / {
        include fastcgi_params;
        fastcgi_param SCRIPT_FILENAME /usr/lib/git-core/git-http-backend;
        fastcgi_param GIT_PROJECT_ROOT /srv;
        fastcgi_param PATH_INFO $uri;
        fastcgi_pass unix:/run/fcgiwrap.socket;
    }
}"""


def secret_from(hosts: Installation, block: Block, label: str) -> str:
    """Follow a block that creates a token, and return the secret that it has printed."""
    hosts.desk.follow(block)
    screen = (hosts.lab.directory / "terminals/desk/terminal.log").read_text()
    return str(re.findall(rf"(?m)^{label} +(\S+)", screen)[-1])


def commit(hosts: Installation, text: str) -> None:
    hosts.desk.run(f"""cd clone; mkdir -p config/shop-{{jobs,web}}
        echo {shlex.quote(text)} | tee config/shop-{{jobs,web}}/default.yaml
        git add .; git -c user.name=Ada -c user.email=ada@example.com commit -m Change""")


def as_on_the_forge(block: Block) -> Block:
    return (
        block.replacing("5f0c21aa", "…")
        .replacing("git.example.com", "forge")
        .replacing("web", "shop-web")
    )


@pytest.fixture(scope="module")
def git_token(hosts: Installation) -> str:
    """The token of a repository, which the host `forge` serves and the desk has cloned."""
    forge = hosts.lab.boot("forge", ["git", "nginx-light", "fcgiwrap"])
    serve_as(hosts, forge)
    forge.write("/etc/nginx/conf.d/git.conf", FORGE)
    forge.write("/etc/nginx/users", "git:{PLAIN}s3cret\n")
    forge.run("""git init --bare -b main /srv/shop/config.git
        git config --system safe.directory '*'
        touch /srv/shop/config.git/git-daemon-export-ok; systemctl restart nginx""")
    for server in hosts.servers:
        server.write("/usr/local/share/ca-certificates/forge.crt", forge.run("cat /etc/tls/ca.pem"))
        server.run("update-ca-certificates")
    hosts.desk.run("git clone root@forge:/srv/shop/config.git clone; git -C clone checkout -B main")
    commit(hosts, "pool: 1")
    hosts.desk.run("git -C clone push -u origin main")
    hosts.desk.terminal.run("cd clone", [])
    return secret_from(hosts, recipe("git-token"), "SecretID:")


def test_a_repository_is_released_over_https(hosts: Installation, git_token: str) -> None:
    settings = (
        recipe("git").replacing("git.example.com", "forge").replacing("GIT-PASSWORD", "s3cret")
    )
    hosts.configure(hosts.servers, settings.replacing("ACL-TOKEN", git_token))
    hosts.wait_for("registry appconfig render shop-web", '"pool":1')


def test_a_pipeline_waits_for_commits_that_are_fetched_over_ssh(
    hosts: Installation, git_token: str
) -> None:
    repository = {
        "url": "ssh://ops@forge/srv/shop/config.git",
        "name": "forge/shop/config/config",
        "path": "config",
        "token": git_token,
        "interval_s": 1,
        "ssh_key_file": "/etc/registry.d/git.key",
        "known_hosts_file": "/etc/registry.d/known_hosts",
    }
    settings = json.dumps({"plugins": {"settings": {"git": {"repositories": [repository]}}}})
    hosts.desk.run("ssh-keygen -qt ed25519 -N '' -f git.key")
    hosts.desk.run("ssh ops@forge 'mkdir .ssh; cat >.ssh/authorized_keys' <git.key.pub")
    for server in hosts.servers:
        server.write(
            "/etc/registry.d/git.key", hosts.desk.run("cat git.key") + "\n", "600", "registry"
        )
        server.write("/etc/registry.d/with-git.json", settings, "600", "registry")
        server.run("ssh-keyscan forge >/etc/registry.d/known_hosts; systemctl reload registry")
    commit(hosts, "pool: 2")
    hosts.desk.follow(as_on_the_forge(recipe("git-wait")).replacing("jobs", "shop-jobs"))
    assert '"pool":2' in hosts.admin("registry appconfig render shop-web")

    commit(hosts, "pool: 3\nname: a: b")
    hosts.admin(
        "cd clone; git push; ! registry release wait -commit=$(git rev-parse HEAD) -timeout=30s"
    )
    hosts.desk.follow(as_on_the_forge(recipe("git-status")))


def test_a_password_from_vault_is_released_and_rotated(hosts: Installation) -> None:
    desk = hosts.desk
    desk.run(f"ln -s {from_conda('vault', '2.0.1')} bin/vault; mkdir vault")
    variables = "VAULT_ADDR=https://desk:8200 VAULT_CACERT=~/vault/vault-ca.pem"
    desk.terminal.run(f"export {variables} DBUS_SESSION_BUS_ADDRESS=/dev/null NEW=second", [])
    options = "-dev-tls-cert-dir=$HOME/vault -dev-tls-san=desk -dev-listen-address=10.0.0.254:8200"
    desk.terminal.run(f"vault server -dev-tls {options} >~/vault/log 2>&1 &", [])
    desk.wait_for(f"{variables} vault kv put -mount=secret web/prod db.password=first")

    settings = recipe("vault").replacing("vault.example.com", "desk")
    settings = settings.replacing("VAULT-TOKEN", secret_from(hosts, recipe("vault-token"), "token"))
    settings = settings.replacing(
        "ACL-TOKEN", secret_from(hosts, recipe("vault-path-token"), "SecretID:")
    )
    hosts.admin("mkdir -p files/web; echo 'pool: 1' | tee files/web/{default,prod}.yaml")
    hosts.admin("registry release apply files -m First")
    for server in hosts.servers:
        server.write("/etc/registry.d/vault-ca.pem", desk.run("cat vault/vault-ca.pem"))
    hosts.configure(hosts.servers, settings)
    password = "registry appconfig exec web -profile=prod -env=DB_PASSWORD -- printenv DB_PASSWORD"
    hosts.wait_for(password, "first")

    latest = max(map(int, re.findall(r"(?m)^\d+", hosts.admin("registry release list"))))
    desk.follow(recipe("vault-rotate").replacing("7", str(latest + 1)))
    assert hosts.admin(password) == "second"
