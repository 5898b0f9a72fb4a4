"""Staging and production as the manual teaches them: the tokens, and the example's pipeline."""

import json
import os
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from importlib import import_module
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml
from registry_agent_client import SyncRegistry

from registry.cli.main import main
from registry.testing.process import wait_until
from support.access.guarded import ROOT, GuardedThread, guarded_agent, guarded_thread
from support.leaks.cluster import new_key, write_keys
from support.platforms.git_host import PASSWORD, GitHost, git_host
from support.plugins.packages import REPOSITORY
from tools.docs.manual import DOCS

EXAMPLE = REPOSITORY / "examples/environments"
DEFAULT = "config/web/default.yaml"


def rules_on(page: Path, words: str) -> str:
    """Return the page's only block of HCL that has these words."""
    (found,) = (it for it in re.findall(r"(?s)```hcl\n(.*?)```", page.read_text()) if words in it)
    return str(found)


@pytest.mark.parametrize(
    ("page", "app"),
    [
        ("registry/docs/config-server.md", "web"),
        ("plugins/registry-spring-config/README.md", "shop"),
    ],
)
async def test_the_token_for_staging_cannot_read_the_secret_of_production(
    tmp_path: Path, page: str, app: str
) -> None:
    rules = rules_on(REPOSITORY / page, 'secrets = "read"').replace("prod", "staging")
    key_file = write_keys(tmp_path / "keys", new_key())
    async with guarded_agent(secrets={"key_file": key_file}) as agent:
        await agent.ok("PUT release/apply", body={"Files": {f"{app}/default.yaml": "pool: 1"}})
        for profile in "staging", "prod":
            secret = {"Name": "password", "Value": f"secret-of-{profile}", "Secret": True}
            scope = {"Application": app, "Profile": profile}
            await agent.ok("PUT release/apply", body={"Set": [scope | secret], "Force": True})
        token = (await agent.issue(rules)).secret
        for line in (
            f"GET appconfig/{app}?profile=%s",
            f"GET kv/_appconfig/{app}/%s/-/keys/password?raw",
        ):
            assert "secret-of-staging" in (await agent.send(line % "staging", token)).text
            for profiles in "prod", "staging,prod":
                assert "secret-of-prod" in (await agent.send(line % profiles)).text
                assert await agent.status(line % profiles, token) == 403


class Cluster(NamedTuple):
    server: GuardedThread
    wait_token: str
    #: The ids of the instances whose check has ever failed.
    harmed: set[str]

    def running(self) -> list[int | None]:
        """Return the release of each healthy instance."""
        instances = self.server.ok("GET release/status/web")["Instances"]
        return [each.get("Release") for each in instances if each["Health"] == "passing"]


@contextmanager
def chat(messages: list[str]) -> Iterator[str]:
    """Yield a URL for `registry-notify`, and collect the texts that are sent to it."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            messages.append(json.loads(body)["message"])
            self.send_response_only(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"json://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()


@contextmanager
def instance(cluster: Cluster, name: str, profile: str) -> Iterator[None]:
    """Run an instance of `web` with the guide's token. Its check fails while `pool` is 0."""

    def is_well() -> bool:
        if not (pool := settings.value["pool"]):
            cluster.harmed.add(name)
        return bool(pool)

    rules = rules_on(DOCS / "config-server.md", 'secrets = "read"').replace("prod", profile)
    with SyncRegistry(cluster.server.address, token=cluster.server.issue(rules).secret) as client:
        settings = client.config("web", profile=profile, instance=name)
        with client.service("web", id=name, ttl="3s", check=is_well):
            yield


def start(
    stack: ExitStack, host: GitHost, chat_url: str, name: str, profiles: list[str]
) -> Cluster:
    """Start a server with the example's settings, and an instance for each of `profiles`."""
    settings = (EXAMPLE / f"{name}.hcl").read_text()
    for placeholder, value in {
        "https://git.example.com/shop/config.git": host.url,
        "slack://T0000/B0000/XXXX": chat_url,
        "GIT-PASSWORD": PASSWORD,
        '"RELEASE-TOKEN"': f'"{ROOT}", interval_s = 1',
    }.items():
        settings = settings.replace(placeholder, value)
    arguments = ("-server", "-bootstrap", f"-datacenter={name}", f"-hcl={settings}")
    plugins = {each: import_module(f"registry_{each}") for each in ("git", "notify")}
    server = stack.enter_context(
        guarded_thread(host.bare.parent, name, *arguments, plugins=plugins)
    )
    wait_token = server.issue(rules_on(DOCS / "environments.md", "key_prefix")).secret
    cluster = Cluster(server, wait_token, set())
    wait_until(lambda: bool(server.ok("GET release/list")), f"the first release in {name}")
    for number, profile in enumerate(profiles, 1):
        stack.enter_context(instance(cluster, f"web-{number}", profile))
    wait_until(lambda: cluster.running() == [1] * len(profiles), f"the instances in {name}")
    return cluster


def run_pipeline(
    host: GitHost, clusters: dict[str, Cluster], commit: str, attempt: int = 1
) -> tuple[str, int]:
    """Run the jobs of `clusters` as a runner would. Return the last job, and its exit status."""
    jobs = yaml.safe_load((EXAMPLE / "pipeline.yml").read_text())["jobs"]
    assert jobs["production"]["needs"] == "staging"
    for name, cluster in clusters.items():
        job = jobs[name]
        assert job["environment"] == name
        variables = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "GITHUB_SHA": commit,
            "GITHUB_RUN_ATTEMPT": str(attempt),
            "REGISTRY_HTTP_ADDR": cluster.server.address,
            "REGISTRY_HTTP_TOKEN": cluster.wait_token,
        }
        command = ["bash", "-ec", "\n".join(step.get("run", "") for step in job["steps"])]
        if status := subprocess.call(
            command, cwd=host.checkout(commit), env=variables, timeout=120
        ):
            return name, status
    return name, 0


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.imghdr. is deprecated")  # Apprise imports it
def test_a_commit_gets_only_as_far_as_it_works(tmp_path: Path) -> None:
    def wait_for_message(*words: str) -> None:
        wait_until(lambda: any(all(it in text for it in words) for text in said), lambda: str(said))

    said: list[str] = []
    with ExitStack() as stack:
        host = stack.enter_context(git_host(tmp_path))
        host.push({"config/registry.yaml": "rollout: {bake: 1s, grace: 1s}", DEFAULT: "pool: 1"})
        host.git("branch", "production")
        chat_url = stack.enter_context(chat(said))
        staging = start(stack, host, chat_url, "staging", ["staging"])
        production = start(stack, host, chat_url, "production", ["prod", "prod"])
        clusters = {"staging": staging, "production": production}

        good = host.push({DEFAULT: "pool: 2"})
        assert run_pipeline(host, clusters, good) == ("production", 0)
        assert production.running() == [2, 2]

        fatal = host.push({DEFAULT: "pool: 0"})
        assert run_pipeline(host, clusters, fatal) == ("staging", 3)
        assert (host.git("rev-parse", "production"), production.harmed) == (good, set())
        wait_for_message("staging: ", fatal[:8], "Ada", "web-1")

        fatal = host.push({DEFAULT: "pool: 2", "config/web/prod.yaml": "pool: 0"})
        assert run_pipeline(host, clusters, fatal) == ("production", 3)
        wait_until(lambda: production.running() == [2, 2], "the former release")
        (canary,) = production.harmed
        wait_for_message("production: ", fatal[:8], "Ada", canary)


@pytest.mark.essential
@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.imghdr. is deprecated")
def test_a_repeated_job_moves_production_only_to_the_newest_files(tmp_path: Path) -> None:
    def release(cluster: Cluster, line: str) -> None:
        flags = f"-http-addr={cluster.server.address}", f"-token={ROOT}"
        verb, *words = line.split()
        assert main(["release", verb, *flags, *words]) == 0

    with ExitStack() as stack:
        host = stack.enter_context(git_host(tmp_path))
        first = host.push({DEFAULT: "price: 10"})
        host.git("branch", "production")
        chat_url = stack.enter_context(chat([]))
        staging = {"staging": start(stack, host, chat_url, "staging", [])}
        production = {"production": start(stack, host, chat_url, "production", [])}
        both = staging | production

        wrong = host.push({DEFAULT: "price: 1"})
        assert run_pipeline(host, staging, wrong) == ("staging", 0)  # the next job is cancelled
        release(both["staging"], "rollback web")
        other_team = host.push({"config/jobs/default.yaml": "workers: 2"})
        assert run_pipeline(host, both, other_team) == ("staging", 3)
        revert = host.push({DEFAULT: "price: 10"})
        assert run_pipeline(host, staging, revert) == ("staging", 0)
        release(both["staging"], "resume web")
        assert run_pipeline(host, both, other_team, attempt=2)[1] != 0
        assert run_pipeline(host, production, wrong, attempt=2) == ("production", 4)
        assert host.git("rev-parse", "production") == first

        # A first attempt goes on, or a busy branch would never reach production.
        policy = host.push({"config/registry.yaml": "rollout: {approval: true}"})
        assert run_pipeline(host, production, revert) == ("production", 0)

        # This job was stopped while it waited for an approval.
        host.git("branch", "--force", "production", policy)
        host.push({"README.md": "A commit outside the directory."})
        server = both["production"].server
        wait_until(lambda: len(server.ok("GET release/list")) == 3, "the release")
        approver = server.issue('key_prefix "" { policy = "write" }').secret
        flags = f"-http-addr={server.address}", f"-token={approver}"
        assert main(["release", "approve", *flags, "3"]) == 0
        assert run_pipeline(host, production, policy, attempt=2) == ("production", 0)
