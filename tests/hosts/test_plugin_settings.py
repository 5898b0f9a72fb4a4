"""The settings of the plugins for Eureka, Spring and Docker, and the choice among plugins."""

import json
import re

import pytest

from support.hosts.installation import Installation
from support.hosts.lab import Host
from tools.docs.blocks import recipe

pytestmark = pytest.mark.campaign

PACKAGES = {"web-1": ["docker.io", "busybox-static", "jq", "bind9-dnsutils"]}
DIG = "dig +short @127.0.0.1 -p 8600"

#: From the `/encrypt` of Spring's server, with this `encrypt.key` and the salt `cafe`.
KEY, PLAIN = "clé 1", "s3 cr3t"
ENCRYPTED = "{cipher}52055c15a1e410048eb0c151a89463ccbf2455c784aa5387a165853df490b271"


def test_a_client_of_eureka_is_found_by_dns_and_at_another_agent(hosts: Installation) -> None:
    web = hosts["web-1"]
    hosts.configure([hosts["a"], web], recipe("eureka"))
    token = hosts.token("-service-identity=shop")
    url = f"http://any:{token}@localhost:8500/eureka/apps"
    instance = {"instanceId": "shop-1", "app": "SHOP", "hostName": "shop-1", "status": "UP"}
    instance |= {"ipAddr": "10.0.0.77", "vipAddress": "shop"}
    more = {"port": {"$": 8080, "@enabled": "true"}, "dataCenterInfo": {"name": "MyOwn"}}
    body = json.dumps({"instance": instance | more})
    web.run(f"curl -sS --fail-with-body --json '{body}' {url}/SHOP")
    web.wait_for(f"{DIG} shop.service.consul", "10.0.0.77")
    hosts["a"].wait_for(f"curl -s {url}", "<ipAddr>10.0.0.77</ipAddr>")


def test_a_client_of_spring_gets_a_decrypted_value_and_is_refreshed(hosts: Installation) -> None:
    web = hosts["web-1"]
    web.write("/etc/registry/shop.key", KEY, "600", "registry")
    hosts.configure([web], recipe("spring-key").replacing('.key"', '.key", "salt": "cafe"'))
    hosts.configure(hosts.servers, recipe("spring-refresh").replacing("10.1.0.0", "10.0.0.0"))
    hosts.admin(f"""mkdir spring; echo "password: '{ENCRYPTED}'" >spring/application.yml
        echo 'applications: [shop]' >spring/registry.yaml
        registry release apply spring -repository=shop -m First""")
    token = hosts.token_for("spring", recipe("spring-policy").text)
    fetch = "curl -sH 'X-Config-Token: {}' localhost:8500/spring-config/{}shop/prod"
    web.wait_for(fetch.format(token, ""), PLAIN)

    token = hosts.token("-policy-name=spring -service-identity=shop")
    web.run(f"""systemd-run --unit=shop /opt/registry-current/bin/python -m http.server 8081
        registry services register -token={token} -name=shop -id=shop-2 -port=8081 \
            -meta=config-refresh=/actuator/refresh""")
    web.wait_for(fetch.format(token, "instance=shop-2/"), PLAIN)
    hosts.wait_for("registry release status shop", "shop-2")
    hosts.admin("registry release set shop colour=red -now")
    web.wait_for("journalctl -u shop", "POST /actuator/refresh")


def start_docker(host: Host) -> None:
    """Fit Docker to a host that is itself a container, and make an image with a web server."""
    daemon = {"storage-driver": "vfs", "iptables": False}
    host.write("/etc/docker/daemon.json", json.dumps(daemon))
    # The hosts lack a capability that Docker gives to containers by default.
    wrapper = '[ "$1" != run ] || set -- run --cap-drop=MKNOD "${@:2}"; exec /usr/bin/docker "$@"'
    host.write("/usr/local/bin/docker", f"#!/bin/bash\n{wrapper}\n", "755")
    host.run("""mkdir /run/proc; mount -t proc proc /run/proc
        mount --bind /run/proc/sys/net /proc/sys/net; umount /run/proc
        systemctl reset-failed; systemctl restart docker.socket docker; usermod -aG docker ops
        mkdir /image; cp /bin/busybox /image; echo hello >/image/index.html
        tar -cC /image . | docker import -c 'CMD ["/busybox", "httpd", "-f"]' - nginx""")
    host.log_out()


def test_a_container_is_listed_and_fails_and_registrators_entries_go(hosts: Installation) -> None:
    web = hosts["web-1"]
    start_docker(web)
    token = hosts.token("-service-identity=web")
    tokens = {"acl": {"tokens": {"config_file_service_registration": token}}}
    web.write("/etc/registry.d/tokens.json", json.dumps(tokens), "600", "registry")
    hosts.configure([web], recipe("docker-plugin"))
    hosts.wait_for("registry status || :", "cannot follow Docker")
    web.follow(recipe("docker-group"))
    web.follow(recipe("labelled-container").replacing("host1", web.name))
    web.terminal.run(f"export REGISTRY_HTTP_TOKEN={token}", [])
    web.follow(recipe("killed-container"))
    web.wait_for(f'test -z "$({DIG} web.service.consul)"')

    web.run(f"""docker run -d --name registrator nginx
        registry services register -token={token} -name=web -id=web-1:old:80""")
    web.follow(recipe("list-registrator"))
    web.terminal.run("sed -i /:shop:/d old-ids", [])  # the plugin already runs here
    web.follow(recipe("deregister-registrator"))
    listed = web.run(f"curl -sH 'X-Consul-Token: {token}' localhost:8500/v1/agent/services")
    assert [name for name in json.loads(listed) if name.startswith("web")] == ["web-1:shop:80"]


def test_only_the_chosen_plugins_are_loaded(hosts: Installation) -> None:
    server = hosts["a"]
    hosts.configure([server], recipe("choose-plugins"))
    listed = hosts.wait_for("registry plugins list -http-addr=https://10.0.0.1:8501")
    loaded = re.findall(r"(?m)^(\S+)(?!.*disabled)", listed)
    assert loaded == ["Plugin", "eureka", "backup", "notify"], listed
