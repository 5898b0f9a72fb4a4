"""A released file gives the result of its clean form, or is refused with its line and the cause."""

import io
import json
import random
import shutil
import subprocess

import pytest
from dotenv import dotenv_values

from registry.appconfig.documents.parser import built_from
from registry.appconfig.files.tree_builder import build_tree, wanted_paths
from registry.errors import InvalidInput
from support.inputs.directories import values
from support.inputs.documents import file, written

CONFLICT = "a=1\n<<<<<<< HEAD\nb=1\n=======\nb=2\n>>>>>>> other\n"
GIT_CRYPT = b"\0GITCRYPT\0\xf3\x91"
VAULT = "$ANSIBLE_VAULT;1.1;AES256\n6638\n"
LFS = f"version https://git-lfs.github.com/spec/v1\noid sha256:{'a' * 64}\nsize 12\n"
PGP = "-----BEGIN PGP MESSAGE-----\n\nhQEMA\n-----END PGP MESSAGE-----\n"
ALIASES = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n},' * 9}]\n" for n in range(9))


def release(files: dict[str, str | bytes]):
    sent = {path: it.encode() if isinstance(it, str) else it for path, it in files.items()}
    wanted = wanted_paths([*sent], sent.get("registry.yaml"))
    return build_tree({path: sent[path] for path in wanted}, [*sent])


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
@pytest.mark.parametrize(
    ("suffix", "text"),
    [
        ("yaml", "a: café"),
        ("json", '{"a": "café"}'),
        ("toml", 'a = "café"'),
        ("properties", "a=café"),
        ("env", "a=café"),
        ("ini", "a=café"),
    ],
)
def test_a_byte_order_mark_names_the_encoding(encoding, suffix, text):
    mark = "\ufeff" * encoding.endswith("be")
    files = {
        f"web/default.{suffix}": f"{mark}{text}\r\n".encode(encoding),
        "registry.yaml": f"{mark}encoding: iso-8859-1\r\n".encode(encoding),
    }
    assert values(release(files), "web") == {"a": "café"}


def test_the_encoding_of_the_manifest_is_not_for_formats_that_demand_unicode():
    files = {"web/default.yaml": "a: é", "web/b.json": '{"b": "é"}', "web/c.toml": 'c = "é"'}
    files |= {"web/d.properties": b"d=\xe9", "registry.yaml": "encoding: iso-8859-1"}
    assert values(release(files), "web", "b", "c", "d") == dict.fromkeys("abcd", "é")


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        ("prod.properties", "a=café\n".encode() + b"# \xa9", r"save it as UTF-8 \(at line 2"),
        ("prod.properties", CONFLICT, r"merge conflict.*line 2"),
        ("prod.properties", "a=1\n=======\na=2", r"merge conflict.*line 2"),
        ("prod.yaml", CONFLICT.replace("\n", "\r\n"), r"merge conflict.*line 2"),
        ("nginx.conf", CONFLICT, r"merge conflict.*line 2"),
        ("prod.properties", GIT_CRYPT, "git-crypt unlock"),
        ("tls.key", GIT_CRYPT, "git-crypt unlock"),
        ("prod.properties", VAULT, "ansible-vault decrypt"),
        ("prod.env", VAULT, "ansible-vault decrypt"),
        ("prod.properties", PGP, "encrypted"),
        ("prod.properties", "-----BEGIN AGE ENCRYPTED FILE-----\nYWdl\n", "encrypted"),
        ("prod.properties", "U2FsdGVkX1+vupppZksvRf5pq5g5XjFR\n", "encrypted"),
        ("prod.properties", LFS, "git lfs pull"),
        ("geo.mmdb", LFS, "git lfs pull"),
        ("prod.properties", r"{\rtf1\ansi a=1}", "plain text"),
        ("prod.properties", b"a=1\n" + "b=2\r\n".encode("utf-16-le"), "PowerShell.*line 2"),
        ("prod.properties", "a=1\r\n".encode("utf-16") + b"bb=2\r\n", "PowerShell.*line 2"),
        ("prod.properties", "a=1\r\n".encode("utf-16") + b"b=2\n", "PowerShell.*line 2"),
        ("prod.properties", "a=1\n\ufeffb=2", r"U\+FEFF.*line 2"),
        ("prod.env", "OPTS=-Xms1g\\\n-Xmx2g", "does not continue a line.*line 1"),
        ("prod.env", "OPTS=-Xms1g\\\n-XX:+UseG1GC", "does not continue a line.*line 1"),
        ("prod.env", "OPTS=a \\\n  b=c", "does not continue a line.*line 1"),
        ("prod.env", "A=1\nKEY=`one\ntwo`", "backticks.*line 2"),
        ("prod.env", "URLS=\nhttps://a", "expected NAME=value.*line 2"),
        ("prod.yaml", "db:\n\xa0\xa0host: a", "no-break space.*line 2"),
        ("prod.yaml", "db:\n  host:\xa0a", "no-break space.*line 2"),
        ("prod.yaml", "a: 1\nb:\xa01\nc: 2", "line 2 has .*no-break space"),
        ("prod.yaml", "db:\n  -\xa0a", "no-break space.*line 2"),
        ("prod.yaml", "a: 1\npo\u200bol: 2", r"U\+200B.*line 2"),
        ("prod.json", '{"a": [{\n"pool\xa0": 2}]}', r"U\+00A0.*line 2"),
        ("prod.json", '{"db": {"a": 1},\n"b": {"db": 1},\n"db": {}}', "repeated.*line 3"),
        ("schema.json", '{"required": ["a"],\n"required": []}', "repeated.*line 2"),
        ("prod.json", r'{"a": "C:\data"}', r"line 1.*backslash in a string as \\\\"),
        ("prod.json", '{"a": 1\n"b": 2}', "line 2.*a comma"),
        ("prod.toml", r'a = "C:\data"', "line 1.*backslash"),
        ("prod.toml", "a = [1 2]", "line 1.*a comma"),
        ("prod.toml", "a = 1\na = 2\n", "line 2.*repeated"),
        ("prod.yaml", "db:\n\thost: a", "tab.*line 2"),
        pytest.param("prod.yaml", ALIASES, "over 200000 values", id="aliases"),
        pytest.param("prod.json", f'{{"a": [{"{}," * 200_001}1]}}', "over 200000", id="dump"),
        ("Default.yaml", "a: 1", "close to web/default.yaml"),
        ("Schema.json", "{}", "close to web/schema.json"),
        ("default.yaml.txt", "a: 1", "close to web/default.yaml"),
        ("prod.env.TXT", "a=1", "close to web/prod.env"),
        ("default.ymal", "a: 1", "close to web/default.yaml"),
        ("default.yaml.yml", "a: 1", "close to web/default.yaml"),
        ("schema.json.json", "{}", "close to web/schema.json"),
        ("prod.yaml ", "a: 1", "close to web/prod.yaml"),
        ("defaults.yaml", "a: 1", "close to web/default.yaml"),
        ("shema.json", "{}", "close to web/schema.json"),
    ],
)
def test_an_unclear_file_stops_its_application_only(name, content, cause):
    tree = release({"mail/default.yaml": "a: 1", f"web/{name}": content}).tree
    assert tree.stopped_names == ("web",)
    with pytest.raises(InvalidInput, match=f"^web/{name}: .*{cause}"):
        raise InvalidInput(*tree.content_of("web").errors)


@pytest.mark.parametrize(
    ("name", "content", "expected"),
    [
        ("default.env", "DIR=C:\\data\\\nINHERITED\nB=1", {"DIR": "C:\\data\\", "B": "1"}),
        ("default.YAML", "a: |\n  <<<<<<< x\n  \xa0b", {"a": "<<<<<<< x\n\xa0b"}),
        ("default.yaml", "می\u200cرود: 5\xa0€", {"می\u200cرود": "5\xa0€"}),
        ("default.json", r'{"//": 1, "//": 2, "a\u200b": 3}', {"//": 2, "a\u200b": 3}),
        (
            "default.toml",
            'a = {\n  b = "\\e",\n}\nc = 07:30',
            {"a": {"b": "\x1b"}, "c": "07:30:00"},
        ),
    ],
)
def test_a_file_that_only_looks_alike_is_read(name, content, expected):
    others = dict.fromkeys(("web/notes.txt", "web/default.conf", "web/php.ini.txt"), "x")
    found = release({f"web/{name}": content, **others})
    assert (found.tree.stopped_names, values(found, "web")) == ((), expected)


def test_a_whole_file_may_be_encrypted_for_its_program_or_be_rich_text():
    files = {"web/default.yaml": "", "web/keys.asc": PGP, "web/terms.rtf": r"{\rtf1 a}"}
    assert release(files).tree.stopped_names == ()


def test_the_layout_of_spring_may_import_a_file_of_defaults():
    files = {"web.yml": "spring.config.import: lib/defaults.yml", "lib/defaults.yml": "a: 1"}
    assert values(release(files), "web")["a"] == 1


def test_an_ini_file_counts_in_any_case_of_its_extension():
    assert values(release({"web/default.INI": "a=1"}), "web") == {"a": "1"}


def test_the_manifest_overrules_a_suspicion():
    manifest = (
        "layout: folders\nprofiles: [Default]\nignore: [a.yaml.txt]\n"
        "files: [{path: web/vault.yml, app: web, format: whole}]"
    )
    files = {"web/Default.yaml": "a: 1", "web/a.yaml.txt": "", "web/vault.yml": VAULT}
    found = release(files | {"registry.yaml": manifest})
    assert (found.tree.stopped_names, values(found, "web", "Default")) == ((), {"a": 1})


@pytest.mark.parametrize(
    ("name", "stopped"), [("web.YML", "web"), ("web.yml.txt", "web"), ("Application.yml", "*")]
)
def test_a_misnamed_file_in_the_layout_of_spring(name, stopped):
    found = release({"mail.yml": "a: 1", name: "a: 1", "keys/a.key": GIT_CRYPT})
    assert found.tree.stopped_names == (stopped,)


@pytest.mark.parametrize("other", ["web/default.yaml", "application.yml"])
@pytest.mark.parametrize("name", ["registry.yml", "Registry.yaml", "registry.yaml.txt"])
def test_a_manifest_under_a_similar_name_is_refused(name, other):
    with pytest.raises(InvalidInput, match=f"{name} looks like a manifest"):
        release({other: "", name: "ignore: [local.yaml]"})


def test_an_application_may_be_named_registry():
    found = release({"application.yml": "", "registry.yml": "server: {port: 1}"})
    assert values(found, "registry") == {"server": {"port": 1}}


@pytest.mark.parametrize(
    ("manifest", "cause"),
    [
        (r"ignore: ['*\local.yaml']", "not a backslash"),
        ("ignore: ['local.y?ml']", "only wildcards"),
        ("ignore: [Local.yaml]", "'web/local.yaml' differs from it by case"),
        (r"files: [{path: 'web\local.yaml', app: a}]", "backslash"),
        ("ignore:\n\t- a", "line 2.*tab"),
        ("ignore: [a]\nignore: [b]", "repeated.*line 2"),
        pytest.param("ignore: " + "[" * 500, "nested deeper|invalid YAML", id="deep"),
    ],
)
def test_a_manifest_that_would_not_work_is_refused(manifest, cause):
    with pytest.raises(InvalidInput, match=f"^registry.yaml.*{cause}"):
        release({"web/default.yaml": "", "web/local.yaml": "", "registry.yaml": manifest})


@pytest.mark.parametrize(
    ("name", "content", "warning"),
    [
        ("default.ini", "[db]\nport = 5432 ; as usual", "value of 'port' (line 2). If it is a"),
        ("default.ini", 'name = "a"\r\n', "the quotes are served"),
        ("default.env", "A='$2a$x'\nURL=db://$HOST/a", "$HOST is served as it is"),
    ],
)
def test_the_plan_says_how_disputed_syntax_is_served(name, content, warning):
    (found,) = release({f"web/{name}": content}).warnings
    assert warning in found


def test_a_stored_env_file_is_read_as_before():
    assert built_from(b"A=\xe9\nB=${A}\\\n-Xmx2g", {"A": "2"}) == ["B"]


def random_values(alphabet: list[str]) -> dict[str, str]:
    rng = random.Random(1)
    return {f"V{n}": "".join(rng.choices(alphabet, k=rng.randint(0, 6))) for n in range(400)}


def as_env(variables: dict[str, str]) -> str:
    return written(file(json.dumps(variables), "json"), format="env")


def test_a_shell_and_we_read_back_any_env_output():
    variables = random_values([*"an '\"\\$`#{}!é\n=", "${V1}", "$(id)"])
    text = as_env(variables)
    names = " ".join(f'"${name}"' for name in variables)
    output = subprocess.check_output(["sh", "-ec", f"{text}printf '%s\\0' {names}"], text=True)
    assert output.split("\0")[:-1] == [*variables.values()]
    assert json.loads(written(file(text, "env"))) == variables


@pytest.mark.parametrize("alphabet", [[*"an '\"\\#!é\n=", "$ "], [*'an "$`#!é\n=']])
def test_python_dotenv_reads_back_the_env_output(alphabet):
    variables = random_values(alphabet)
    assert dotenv_values(stream=io.StringIO(as_env(variables))) == variables


@pytest.mark.skipif(not shutil.which("node"), reason="needs Node.js")
@pytest.mark.parametrize("alphabet", [[*"an '#!é\n=", "$ ", "\\d"], [*'an "$`#!é\n=', "\\n"]])
def test_node_reads_back_the_env_output(alphabet):
    variables = random_values(alphabet)
    script = "console.log(JSON.stringify(util.parseEnv(fs.readFileSync(0, 'utf8'))))"
    output = subprocess.check_output(["node", "-e", script], input=as_env(variables).encode())
    assert json.loads(output) == variables
