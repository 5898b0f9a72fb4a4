"""Ansible deploys, changes and removes the service files of three teams, while DNS is asked."""

import json
import os
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import dns.message
import dns.query
import pytest

from registry.testing.process import AgentProcess, wait_until

pytestmark = [
    pytest.mark.campaign,
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not shutil.which("ansible-playbook"), reason="needs ansible-core"),
]

COPIED = [f"shop-{number}" for number in range(9)] + [f"mail-{number}" for number in range(8)]
RENDERED = [f"pay-{number}" for number in range(3)]

TEMPLATE = """{"service": {"name": "{{ item }}",
  "{{ 'prot' if item in typos else 'port' }}": {{ number }},
  "check": {"ttl": "1h", "status": "passing"}}}
"""

PLAYBOOK = """
- hosts: localhost
  gather_facts: false
  force_handlers: true
  tasks:
    - file: {path: "{{ directory }}/{{ item }}.json", state: absent}
      loop: "{{ removed }}"
      notify: reload
    - copy:
        content: "{{ lookup('template', 'service.j2') }}"
        dest: "{{ directory }}/{{ item }}.json"
      loop: "{{ copied | difference(removed) }}"
      notify: reload
    - template:
        src: service.j2
        dest: "{{ directory }}/{{ item }}.json"
        validate: "{{ registry }} validate -config-format=json %s"
      loop: "{{ rendered | difference(removed) }}"
      notify: reload
  handlers:
    - name: reload
      command: "{{ registry }} reload"
"""


def play(agent: AgentProcess, root: Path, port: int, typos: list[str], removed: list[str]) -> str:
    """Run the playbook, which must fail if and only if there are typos. Return its output."""
    variables = {
        "ansible_python_interpreter": sys.executable,
        "registry": f"{sys.executable} -m registry",
        "directory": str(agent.config_dir),
        "copied": COPIED,
        "rendered": RENDERED,
        "number": port,
        "typos": typos,
        "removed": removed,
    }
    environment = {
        "REGISTRY_HTTP_ADDR": agent.http_address,
        "ANSIBLE_HOME": str(root / "ansible"),
        "ANSIBLE_REMOTE_TEMP": str(root / "ansible"),
        "ANSIBLE_PIPELINING": "1",
        "LC_ALL": "C.UTF-8",
    }
    command = ["ansible-playbook", "-e", json.dumps(variables), str(root / "play.yaml")]
    done = subprocess.run(
        command, env=os.environ | environment, input="", capture_output=True, text=True, check=False
    )
    assert bool(done.returncode) == bool(typos), done.stdout + done.stderr
    return done.stdout


def port_in_dns(agent: AgentProcess, name: str) -> int | None:
    query = dns.message.make_query(f"{name}.service.consul", "SRV")
    answer = dns.query.udp(query, agent.address, 30, agent.ports["dns"]).answer
    return answer[0][0].port if answer else None


def test_a_service_that_stays_has_no_gap_in_dns(tmp_path: Path) -> None:
    (tmp_path / "play.yaml").write_text(PLAYBOOK)
    (tmp_path / "service.j2").write_text(TEMPLATE)
    typos = ["mail-0", "pay-0"]
    removed = ["shop-1", "mail-1", "pay-1"]
    staying = [name for name in COPIED + RENDERED if name not in removed]
    has_ended = threading.Event()

    def probe() -> int:
        rounds = 0
        while not has_ended.wait(0.1):
            assert [name for name in staying if not port_in_dns(agent, name)] == []
            rounds += 1
        return rounds

    with AgentProcess(tmp_path / "agent") as agent, ThreadPoolExecutor(1) as pool:
        play(agent, tmp_path, 1000, [], [])
        wait_until(lambda: all(port_in_dns(agent, it) for it in staying + removed), "all services")
        prober = pool.submit(probe)
        try:
            output = play(agent, tmp_path, 2000, typos, removed)
            wanted = (
                dict.fromkeys(staying, 2000) | dict.fromkeys(typos, 1000) | dict.fromkeys(removed)
            )
            wait_until(
                lambda: {it: port_in_dns(agent, it) for it in wanted} == wanted, "the change"
            )
        finally:
            has_ended.set()
        assert prober.result() > 0
        assert "failed to validate" in output
        assert "mail-0.json:" in agent.run("status", status=3)
