"""Our layout, the manifest, and hostile directories."""

import pytest

from registry.errors import InvalidInput
from support.inputs.directories import empty, order, outline, read, served, values


def test_our_layout():
    found = read(
        empty("""_shared/default.yaml web/default.yaml web/eu.toml web/schema.json web/php.ini
        web/eu/php.ini web/README.md web/.env proxy/nginx.conf scripts/run.sh .github/ci.yml""")
    )
    assert found.meanings == {
        "_shared/default.yaml": "each application here: yaml",
        "proxy/nginx.conf": "proxy: served whole as nginx.conf",
        "web/default.yaml": "web: yaml",
        "web/eu.toml": "web, profile eu: toml",
        "web/eu/php.ini": "web, profile eu: served whole as php.ini",
        "web/php.ini": "web: served whole as php.ini; to merge it as a profile, list php under "
        "`profiles` in registry.yaml",
        "web/schema.json": "web: schema",
    }
    assert served(found, "web", "php.ini", "eu") == "web/eu/php.ini"
    assert found.warnings[0].startswith("left out: web/.env. ")


def test_shared_files_lie_below_those_of_each_application():
    paths = "_shared/default.yaml _shared/prod.yaml web/default.yaml web/prod.yaml"
    others = "_shared/schema.json web/schema.json _shared/a-prod.conf _shared/b.conf web/a.conf"
    found = read(empty(f"{paths} {others}"))
    assert found.tree.claims == ("web",)
    assert order(found, "web", "prod") == paths.split()
    assert order(found, "mail") == order(found, "_shared") == []
    assert [each.path for each in found.tree.content_of("web").schemas] == others.split()[:2]
    assert served(found, "web", "a.conf", "prod") == "web/a.conf"
    assert served(found, "web", "b.conf", "prod") == "_shared/b.conf"


@pytest.mark.parametrize(
    ("files", "error"),
    [
        ({"web/prod.yaml": "a: ["}, "web/prod.yaml: "),
        (empty("web/prod.yaml web/prod.json"), "have the same name"),
        (empty("web/a,b.yaml"), "web/a,b.yaml: 'a,b' is not a valid name"),
        ({"web/a.yml": "x: 1\n---\nspring.profiles: " + "&".join(["(a|b)"] * 7)}, "over 64 sets"),
        ({"web/a.yml": "x: 1\n---\nspring.profiles: " + "(" * 2000}, "too long"),
    ],
)
def test_a_broken_file_stops_only_its_application(files, error):
    tree = read(empty("mail/default.yaml") | files).tree
    assert tree.stopped_names == ("web",)
    assert error in tree.content_of("web").errors[0]


def test_an_import_claims_nothing():
    manifest = (
        "files: [{path: a.yml, app: a, dialect: spring}, {path: b.yml, app: a, format: whole}]"
    )
    found = read({"a.yml": "spring.config.import: b.yml", "b.yml": ""}, manifest)
    assert found.tree.claims == ("a",)
    assert served(found, "a", "b.yml") == "b.yml"


def test_a_rule_for_another_application_changes_nothing():
    rules = "{path: a.yml, app: a}, {path: a2.yml, app: a}"
    files = empty("a.yml a2.yml b.yml")
    before = read(files, f"files: [{rules}]").tree
    after = read(files, f"files: [{{path: b.yml, app: b}}, {rules}]").tree
    assert before.content_of("a") == after.content_of("a")


@pytest.mark.parametrize(
    ("paths", "expected"),
    [
        ("web/eu.yaml mail/default.yaml", "mail web:eu"),
        ("web/schema.json", "web"),
        ("config/default.yaml config/application.yaml", "config:application"),
    ],
)
def test_folders_need_no_manifest(paths, expected):
    assert outline(read(empty(paths))) == expected


@pytest.mark.parametrize(
    ("paths", "error"),
    [
        ("README.md", "no application found"),
        ("default.yaml prod.yaml", "release init"),
        ("settings.toml web/default.toml", "release init"),
        ("dev/web.yaml", "release init"),
        ("_shared/default.yaml", "names no application"),
        ("web/default.yaml web/a web/a/b", "both a file and a directory"),
    ],
)
def test_refused_directories(paths, error):
    with pytest.raises(InvalidInput, match=error):
        read(empty(paths))


@pytest.mark.parametrize(
    "path",
    [
        "../a",
        "/a",
        "a//b",
        "a/./b",
        "a/.. /b",
        ".GIT/config",
        "a\\b",
        "C:a",
        "a\tb",
        "\x1b",
        "é" * 128,
    ],
)
def test_hostile_paths(path):
    with pytest.raises(InvalidInput, match="is not a valid path") as raised:
        read({path: ""}, "files: [{path: '**', app: web}]")
    assert str(raised.value).isprintable()


@pytest.mark.parametrize("value", ["ENC(AQB)", "ENC[AES256_GCM,data:AQB]"])
def test_encrypted_values_are_named(value):
    [warning] = read({"web/default.yaml": f"db: {{password: '{value}'}}"}).warnings
    assert warning.startswith("web/default.yaml: the encrypted text of db.password ")
    assert "AQB" not in warning


@pytest.mark.parametrize(
    ("files", "error"),
    [
        ({f"a{n}/x.conf": "" for n in range(1001)}, "over 1000 applications"),
        ({"a.yml": "---\nx: 1\n" * 2000}, "a: over 2000 files and layers"),
        ({f"{it}/{n}.xml": "" for n in range(180) for it in (n, "_shared")}, "over 30000 files"),
        ({f"a{n}.yml": f"spring.config.import: a{n + 1}.yml" for n in range(20)}, "deeper"),
        ({"a.yml": f"spring.profiles.include: {list(range(201))}"}, "over 200 profiles"),
    ],
)
def test_limits(files, error):
    with pytest.raises(InvalidInput, match=error):
        read(files)


@pytest.mark.parametrize(
    ("manifest", "error"),
    [
        ("reference: true", "unknown field `reference`.*The manifest has"),
        ("files: [{path: a, apps: b}]", "unknown field `apps`.*A rule has"),
        ("files:\n- path: {app}/a", "line 2: .*Quote"),
        ("files: [{path: '{env}'}]", "is unknown"),
        ("files: [{path: a, dialect: x}]", "'x' is not a valid dialect"),
        ("files: [{path: '{app}', app: a}]", "use either"),
        ("files: [{path: '*', app: a, format: schema}]", "are the schema"),
        ("ignore: [a]\nignore: [b]", "repeated"),
        ("applications: [a/b]", "is not a valid name"),
        ("files: [{path: a, name: ../b}]", "is not a valid path"),
        ("- a", "Expected `object`"),
    ],
)
def test_refused_manifests(manifest, error):
    with pytest.raises(InvalidInput, match=error):
        read(empty("a.yml b.yml"), manifest)


def test_only_one_of_several_documents_is_chosen_by_profile():
    text = "spring.profiles: eu\nx: 2"
    found = read({"a/default.yaml": text, "b/default.yaml": f"x: 1\n---\n{text}"})
    assert [values(found, *each)["x"] for each in (["a"], ["b"], ["b", "eu"])] == [2, 1, 2]


def test_a_manifest_adds_to_a_layout():
    manifest = """
        profiles: [no]
        ignore: [old/]
        files: [{path: '{app}/routes.json', format: whole}]"""
    found = read(
        empty("_shared/default.yaml web/routes.json web/a-no.conf old/default.yaml"), manifest
    )
    assert outline(found) == "web:no"
    assert served(found, "web", "routes.json") == "web/routes.json"
    assert not found.warnings


def test_later_rules_override_and_the_most_literal_one_takes_a_file():
    manifest = """files:
        - {path: all, format: yaml}
        - {path: '{profile}.json', app: [a, b]}
        - {path: local.json, app: a}"""
    found = read(empty("all default.json eu.json prod.json local.json"), manifest)
    expected = ["all", "default.json", "prod.json", "eu.json"]
    assert order(found, "b", "prod", "eu") == expected
    assert order(found, "a", "prod", "eu") == [*expected, "local.json"]


def test_each_reading_of_a_pattern_counts_unless_the_manifest_lists_one():
    files = empty("my-web.toml my-web-prod.toml")
    manifest = "files: [{path: '{app}.toml'}, {path: '{app}-{profile}.toml'}]"
    assert order(read(files, manifest), "my-web", "prod") == [*files]
    assert order(read(files, manifest), "my", "web") == ["my-web.toml"]
    assert outline(read(files, f"{manifest}\napplications: [my-web]")) == "my-web:prod"


@pytest.mark.parametrize(
    ("path", "text", "warning"),
    [
        ("web/prod.yml", "a: <%= 1 %>", "<% … %> is served as it is"),
        ("mail/default.ini", "[DEFAULT]", "do not inherit"),
        ("web/prompt.md", "", "left out: web/prompt.md."),
        ("web/.htpasswd", "", "left out: web/.htpasswd."),
        ("nginx.conf", "", "left out: nginx.conf."),
    ],
)
def test_what_is_not_evaluated_or_left_out_is_named(path, text, warning):
    (found,) = read({**empty("web/default.yml web/README.md web/.gitkeep"), path: text}).warnings
    assert warning in found


@pytest.mark.parametrize(
    ("pattern", "name"),
    [("**", "etc/a/x.conf"), ("etc/**/*.conf", "a/x.conf"), ("**/x.conf", "x.conf")],
)
def test_a_tree_of_whole_files_keeps_its_folders(pattern, name):
    found = read(empty("etc/a/x.conf"), f"files: [{{path: '{pattern}', app: web}}]")
    assert served(found, "web", name) == "etc/a/x.conf"


def test_a_file_of_spring_that_no_claimed_name_selects_is_left_out():
    files = {"billing.yml": "spring.config.import: db.yml", "db.yml": "a: 1", "ledger.yml": "x: 3"}
    found = read(files, "applications: [billing]")
    assert found.meanings["ledger.yml"].startswith("left out")
    assert "ledger.yml" not in found.tree.parsed  # so a plan shows none of its values
    assert (found.meanings["db.yml"], values(found, "billing")["a"]) == ("imported", 1)
    assert found.warnings[0].startswith("left out: ledger.yml. See `applications`")
