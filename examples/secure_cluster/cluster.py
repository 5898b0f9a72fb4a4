"""Run three servers with access control, TLS, a gossip key, an audit log and secret values.

    python examples/secure_cluster/cluster.py

The servers are at 127.0.0.11 to 127.0.0.13 (on macOS: `sudo ifconfig lo0 alias 127.0.0.11` and so
on). Their API is HTTPS on port 8501, and needs a client certificate and a token. The first run
writes all keys and one configuration file per server to `--data-dir`. Ctrl-C stops the servers.
"""

from __future__ import annotations

import argparse
import io
import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from contextlib import redirect_stdout
from pathlib import Path

from registry.cli.main import main as run_command
from registry.client import Client, Settings
from registry.errors import RegistryError

SERVERS = {"server1": "127.0.0.11", "server2": "127.0.0.12", "server3": "127.0.0.13"}
START_SECONDS_MAX = 90.0

#: The files that a client needs, by the variable that names them.
CLIENT_FILES = {
    "REGISTRY_CACERT": "consul-agent-ca.pem",
    "REGISTRY_CLIENT_CERT": "dc1-cli-consul-0.pem",
    "REGISTRY_CLIENT_KEY": "dc1-cli-consul-0-key.pem",
    "REGISTRY_HTTP_TOKEN_FILE": "management.token",
}


def registry(line: str) -> str:
    """Run a `registry` command and return its output."""
    with redirect_stdout(io.StringIO()) as output:
        if run_command(line.split()):
            raise SystemExit(f"failed: registry {line}")
    return output.getvalue().strip()


def write_files() -> None:
    """Write certificates, keys and the configuration of each server to the current directory."""
    registry("tls ca create")
    registry("tls cert create -cli")
    Path("secrets.keys").write_text(registry("keygen"))
    gossip_key, management = registry("keygen"), str(uuid.uuid4())
    for number, (name, address) in enumerate(SERVERS.items()):
        registry(f"tls cert create -server -additional-ipaddress={address}")
        config = {
            "node_name": name,
            "server": True,
            "bootstrap_expect": len(SERVERS),
            "data_dir": name,
            "bind_addr": address,
            "client_addr": address,
            "retry_join": list(SERVERS.values()),
            "retry_interval": "1s",
            "performance": {"raft_multiplier": 1},
            "ports": {"http": -1, "https": 8501},
            "encrypt": gossip_key,
            "tls": {
                "defaults": {
                    "ca_file": "consul-agent-ca.pem",
                    "cert_file": f"dc1-server-consul-{number}.pem",
                    "key_file": f"dc1-server-consul-{number}-key.pem",
                    "verify_incoming": True,
                    "verify_outgoing": True,
                    "verify_server_hostname": True,
                }
            },
            "auto_encrypt": {"allow_tls": True},
            "acl": {
                "enabled": True,
                "default_policy": "deny",
                "enable_token_persistence": True,
                "tokens": {"initial_management": management},
            },
            "audit": {"enabled": True, "sink": {"file": {"path": f"{name}/audit.json"}}},
            "secrets": {"key_file": "secrets.keys"},
        }
        Path(f"{name}.json").write_text(json.dumps(config, indent=2))
    Path("management.token").write_text(management)


def start(name: str) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-m", "registry", "agent", f"-config-file={name}.json"]
    with open(f"{name}.log", "ab") as log:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def prepare(name: str, server: subprocess.Popen[bytes]) -> None:
    """Wait until the server works, and give it a token that may write only its own node."""
    client = Client(Settings(address=f"https://{SERVERS[name]}:8501"))
    deadline = time.monotonic() + START_SECONDS_MAX
    while True:
        try:
            client.get("/v1/acl/token/self", timeout=10)
            break
        except RegistryError as error:
            if server.poll() is not None or time.monotonic() > deadline:
                raise SystemExit(f"{error}; see {Path.cwd() / name}.log") from None
            time.sleep(0.1)
    if not Path(name, "acl-tokens.json").exists():
        identity = {"NodeIdentities": [{"NodeName": name, "Datacenter": "dc1"}]}
        token = client.put("/v1/acl/token", body=json.dumps(identity).encode()).json()
        client.put("/v1/agent/token/agent", body=json.dumps({"Token": token["SecretID"]}).encode())


def main() -> None:
    parser = argparse.ArgumentParser(description="Run three protected servers on this machine.")
    parser.add_argument("--data-dir", type=Path, help="keep keys, data and logs here")
    data_dir = parser.parse_args().data_dir or Path(tempfile.mkdtemp(prefix="registry-secure-"))
    os.umask(0o077)
    data_dir.mkdir(parents=True, exist_ok=True)
    os.chdir(data_dir)
    if not Path("management.token").exists():
        write_files()
    variables = {name: str(Path(file).resolve()) for name, file in CLIENT_FILES.items()}
    variables["REGISTRY_HTTP_ADDR"] = f"https://{SERVERS['server1']}:8501"
    os.environ.update(variables)
    exports = (f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())
    Path("env.sh").write_text("".join(exports))
    servers = {name: start(name) for name in SERVERS}
    try:
        for name, server in servers.items():
            prepare(name, server)
        print(
            f"The cluster is up; keys, data and logs are in {Path.cwd()}. Try, with Ctrl-C to end:"
        )
        print(f"  . {Path.cwd()}/env.sh\n  registry members")
        print("  registry kv put -secret app/password hunter2")
        print(f"  tail {Path.cwd()}/server1/audit*.json", flush=True)
        signal.pause()
    except KeyboardInterrupt:
        pass
    finally:
        for server in servers.values():
            server.terminate()
        for server in servers.values():
            server.wait()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main()
