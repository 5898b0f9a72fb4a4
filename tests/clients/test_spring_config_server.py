"""A real Spring client ends up with the same values as from the real Spring Cloud Config Server.

The repositories and the files in the client's jar are generated. Each document sets a random
quarter of the names to its own title, so the result shows the order of the documents.
"""

import json
import random
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

import httpx
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from support.access.guarded import ROOT, GuardedThread, guarded_thread
from support.platforms.client_packages import install, need
from support.plugins.packages import PLUGINS
from support.runs.seeds import seed_from

pytestmark = pytest.mark.slow

REPOSITORIES = 15
STARTS = 5
APPS = ("web", "web-aws", "mail", "load-test")
PROFILES = ("prod", "aws", "eu", "db", "test", "prod-eu")
CONDITIONS = (*PROFILES, "default", "!prod", "prod & eu", "aws | db", "eu, test", "prod & !aws")
IMPORTED = ("common.yml", "lib/db.yml", "lib/mq.properties")
NAMES = [f"v{number}" for number in range(40)]
KEY = "the key"
PASSWORD = "s3 cr3t"
TEMPLATE = r"${v0} ${v1:none} ${no:${v2}} ${no} \${v3} ${no:} ${password} {${url}} ${no:{a}} ${"

Files = Mapping[str, str]


class Spring(NamedTuple):
    """The process of `spring-config/Comparison.java`. Its server serves `root / "repository"`."""

    process: subprocess.Popen[str]
    root: Path
    url: str

    def write(self, folder: str, files: Files) -> None:
        shutil.rmtree(self.root / folder, ignore_errors=True)
        for path, text in files.items():
            (file := self.root / folder / path).parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)

    def encrypt(self, text: str) -> str:
        url = f"{self.url}/encrypt"
        headers = {"Content-Type": "text/plain"}
        answer = httpx.post(url, content=text, headers=headers, timeout=60, trust_env=False)
        return "{cipher}" + answer.raise_for_status().text

    def client(self, url: str, jar: Files, *arguments: str) -> Any:
        """The active profiles and the values of a client that has started, or its error."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        own = {"application.properties": f"spring.config.import=configserver:{url}"}
        self.write("jar", {**jar, **own})
        settings = "--spring.cloud.config.enabled=true", f"--spring.cloud.config.token={ROOT}"
        start = {"jar": str(self.root / "jar"), "arguments": [*settings, *arguments]}
        print(json.dumps(start), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline().replace(url, "URL"))


@contextmanager
def running_spring(root: Path, *arguments: str) -> Iterator[Spring]:
    built = install("spring-config", "*", [need("mvn"), "--batch-mode", "--quiet", "compile"])
    settings = {
        "server.address": "127.0.0.1",
        "server.port": 0,
        "logging.level.root": "error",
        "spring.main.banner-mode": "off",
        "spring.profiles.active": "native",
        "spring.cloud.config.server.native.search-locations": (
            f"file:{root}/repository/,file:{root}/repository/{{application}}/"
        ),
    }
    command = [need("java"), "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]
    command += [f"{built}/target/classes:{built}/target/dependency/*", "shop.Comparison"]
    command += [*(f"--{name}={value}" for name, value in settings.items()), *arguments]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, encoding="utf-8", cwd=root) as process:
        try:
            assert process.stdout is not None
            yield Spring(process, root, f"http://127.0.0.1:{int(process.stdout.readline())}")
        finally:
            process.kill()


@pytest.fixture(autouse=True)
def _plugin_from_the_source_tree(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(PLUGINS / "registry-spring-config")


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[GuardedThread]:
    (tmp_path / "key").write_text(KEY)
    settings = {"spring-config": {"keys": {"default": {"file": str(tmp_path / "key")}}}}
    arguments = "-dev", "-hcl", json.dumps({"plugins": {"settings": settings}})
    plugins = {"spring-config": import_module("registry_spring_config")}
    with guarded_thread(tmp_path, "n1", *arguments, plugins=plugins) as running:
        yield running


def file_text(rng: random.Random, path: str, documents: Sequence[Mapping[str, str]]) -> str:
    """Each document has these settings, and its title as the value of some names."""
    line, separator = ("{}={}\n", "#---\n") if path.endswith("ties") else ("{}: '{}'\n", "---\n")
    texts = []
    for number, settings in enumerate(documents):
        values = dict.fromkeys(rng.sample(NAMES, len(NAMES) // 4), f"{path} {number}")
        texts.append("".join(line.format(*each) for each in {**values, **settings}.items()))
    return separator.join(texts)


def random_documents(rng: random.Random) -> list[dict[str, str]]:
    conditions = rng.sample(CONDITIONS, rng.choice([0, 0, 1, 3]))
    return [{}, *({"spring.config.activate.on-profile": each} for each in conditions)]


def random_repository(rng: random.Random, *, is_plain: bool) -> dict[str, str]:
    """A plain repository has no groups and no imports."""
    files = {}
    for _ in range(rng.randint(4, 30)):
        name = rng.choice(["application", *APPS])
        profile = rng.choice(["", "", "", *PROFILES])
        stem = f"{name}-{profile}" if profile else name
        folder = f"{rng.choice(APPS) if name == 'application' else name}/" * (rng.random() < 0.2)
        path = f"{folder}{stem}.{rng.choice(['yml', 'yml', 'yaml', 'properties'])}"
        documents = random_documents(rng)
        if not is_plain and not profile and name != "web-aws" and rng.random() < 0.3:
            group, *members = rng.sample(PROFILES, 3)
            documents[0][f"spring.profiles.group.{group}"] = ",".join(members)
        if not is_plain and rng.random() < 0.15:
            imports = (f"optional:{'../' * bool(folder)}{it}" for it in rng.sample(IMPORTED, 2))
            rng.choice(documents)["spring.config.import"] = ",".join(imports)
        files[path] = file_text(rng, path, documents)
    for path in IMPORTED:
        for each in path, path.replace(".", f"-{rng.choice(PROFILES)}."):
            files[each] = file_text(rng, each, [{}])
    return files


def random_jar(rng: random.Random) -> dict[str, str]:
    paths = ["application.yml", *(f"application-{it}.yml" for it in rng.sample(PROFILES, 3))]
    return {path: file_text(rng, f"jar {path}", [{}]) for path in paths}


def random_arguments(rng: random.Random, *, is_plain: bool) -> list[str]:
    """With several applications, groups and imports may differ: see the plugin's README."""
    apps = [rng.choice([*APPS, "no-file"])]
    if is_plain and rng.random() < 0.7:
        apps = rng.sample(["web", "mail", "load-test", "no-file"], 2)
    profiles = rng.sample(PROFILES, rng.choice([0, 1, 1, 2, 3]))
    active = [f"--spring.profiles.active={','.join(profiles)}"] if profiles else []
    return [f"--spring.cloud.config.name={','.join(apps)}", *active]


def test_a_client_gets_the_same_as_from_springs_server(
    agent: GuardedThread, tmp_path: Path
) -> None:
    rng = random.Random(seed_from("REGISTRY_SPRING_SEED"))
    url = f"http://{agent.address}/spring-config"
    with (
        running_spring(tmp_path, f"--encrypt.key={KEY}") as spring,
        httpx.Client(headers={"X-Config-Token": ROOT}, timeout=60, trust_env=False) as http,
    ):
        secrets = {"password": spring.encrypt(PASSWORD), "bad": "{cipher}00", "url": "//${v4:h}/"}
        for number in range(REPOSITORIES):
            is_plain = number % 3 == 0
            files = random_repository(rng, is_plain=is_plain) | {"logback.xml": TEMPLATE}
            files["application.yaml"] = file_text(rng, "application.yaml", [secrets])
            spring.write("repository", files)
            agent.ok("PUT release/apply", body={"Files": files, "Now": True})
            for _ in range(STARTS):
                jar = random_jar(rng)
                arguments = random_arguments(rng, is_plain=is_plain)
                expected = spring.client(spring.url, jar, *arguments)
                assert expected["values"]["password"] == PASSWORD
                assert spring.client(url, jar, *arguments) == expected, (arguments, files, jar)
            for path in "no-file/default/main/logback.xml", "web/prod,eu/main/logback.xml":
                assert http.get(f"{url}/{path}").text == http.get(f"{spring.url}/{path}").text


def test_an_rsa_key_as_pem_decrypts_what_springs_server_encrypts(tmp_path: Path) -> None:
    pem = rsa.generate_private_key(65537, 2048).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    (tmp_path / "key").write_bytes(pem)
    key = import_module("registry_spring_config.ciphers").Key(file=str(tmp_path / "key"))
    with running_spring(tmp_path, f"--encrypt.key={pem.decode()}") as spring:
        assert key.decrypt(spring.encrypt(PASSWORD)) == PASSWORD


def test_a_key_store_decrypts_what_springs_server_encrypts(tmp_path: Path) -> None:
    store = tmp_path / "server.jks"
    password = tmp_path / "password"
    password.write_text("letmein\n")
    options = f"-alias a -keyalg RSA -keysize 2048 -dname CN=a -storepass letmein -keystore {store}"
    subprocess.run([need("keytool"), "-genkeypair", *options.split()], check=True, timeout=120)
    key = import_module("registry_spring_config.ciphers").Key(
        file=str(store), password_file=str(password), algorithm="oaep", strong=True, salt="beef"
    )
    settings = (
        f"key-store.location=file:{store} key-store.password=letmein key-store.alias=a "
        "rsa.algorithm=OAEP rsa.strong=true rsa.salt=beef"
    )
    with running_spring(tmp_path, *(f"--encrypt.{each}" for each in settings.split())) as spring:
        assert key.decrypt(spring.encrypt("{key:a}" + PASSWORD)) == PASSWORD
