"""A real Prometheus with the files of examples/deploy/monitoring, at a faster pace."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import yaml

from registry.testing.ports import free_ports
from support.platforms.client_packages import need
from support.procedures.site import Site

_FOLDER = Path(__file__).resolve().parents[3] / "examples/deploy/monitoring"

#: What a minute of a rule's `for` takes here. Otherwise a short test could make no alert fire.
MINUTE_S = 10


class Prometheus:
    def __init__(self, site: Site) -> None:
        self._site = site
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        self.folder = site.root / "prometheus"

    def write_files(self) -> None:
        """It reads the targets and the certificates again when they change."""
        site = self._site
        client = self._site.client(self._site.any_server())
        self.folder.mkdir()
        policy = {"Name": "metrics", "Rules": (_FOLDER / "policy.hcl").read_text()}
        client.put("/v1/acl/policy", json_body=policy)
        token = client.put("/v1/acl/token", json_body={"Policies": [{"Name": "metrics"}]}).json()
        (self.folder / "registry.token").write_text(token["SecretID"])

        alerts = yaml.safe_load((_FOLDER / "alerts.yml").read_text())
        for rule in (rule for group in alerts["groups"] for rule in group["rules"]):
            rule["for"] = f"{int(rule.get('for', '0m').removesuffix('m')) * MINUTE_S}s"
        (self.folder / "alerts.yml").write_text(json.dumps(alerts))

        config = yaml.safe_load((_FOLDER / "prometheus.yml").read_text())
        config["global"] = {"scrape_interval": "2s", "evaluation_interval": "2s"}
        (job,) = config["scrape_configs"]
        del job["static_configs"]
        job["file_sd_configs"] = [{"files": ["targets.json"]}]
        variables = site.variables(site.any_server())
        names = {"ca_file": "CACERT", "cert_file": "CLIENT_CERT", "key_file": "CLIENT_KEY"}
        job["tls_config"] = {key: variables[f"REGISTRY_{name}"] for key, name in names.items()}
        (self.folder / "prometheus.yml").write_text(json.dumps(config))
        self.write_targets()

    def write_targets(self) -> None:
        targets = [f"{each.address}:8501" for each in self._site.servers]
        group = {"targets": targets, "labels": {"datacenter": "dc1", "role": "server"}}
        (self.folder / "targets.json").write_text(json.dumps([group]))

    def has_fired(self, severity: str) -> set[str]:
        """Return the alerts that have ever fired, each with its service or check."""
        query = f'max_over_time(ALERTS{{alertstate="firing", severity="{severity}"}}[1h])'
        answer = httpx.get(f"http://{self.address}/api/v1/query", params={"query": query})
        found = (each["metric"] for each in answer.raise_for_status().json()["data"]["result"])
        return {
            f"{it['alertname']} {it.get('service') or it.get('check', '')}".strip() for it in found
        }


@contextmanager
def running_prometheus(site: Site) -> Iterator[Prometheus]:
    prometheus = Prometheus(site)
    prometheus.write_files()
    command = [need("prometheus"), f"--web.listen-address={prometheus.address}"]
    command += ["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=warn"]
    with subprocess.Popen(command, cwd=prometheus.folder) as process:
        try:
            yield prometheus
        finally:
            process.kill()
