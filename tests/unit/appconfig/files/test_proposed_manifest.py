"""The manifests that `release init` proposes for the trees of other tools."""

import pytest

from registry.appconfig.files.proposed_manifest import is_telling, propose_manifest
from registry.errors import InvalidInput
from support.inputs.directories import empty, order, outline, read, values


def proposal_for(files, framework=""):
    telling = {path: text.encode() for path, text in files.items() if is_telling(path)}
    return propose_manifest([*files], telling, framework)


def proposed(files, framework=""):
    return read(files, proposal_for(files, framework)[0])


TREES = {
    "folders of profiles": ("dev/web.json prod/web.json", "web:dev:prod"),
    "spring boot": ("web/src/main/resources/application-eu.yml web/pom.xml", "web:eu"),
    "dotnet": (
        "src/A.Api/appsettings.json src/B/appsettings.json src/B/appsettings.Eu.json",
        "A.Api B:Eu",
    ),
    "helm": (
        "a/Chart.yaml a/values.yaml a/values-eu.yaml a/values.schema.json a/charts/b/values.yaml",
        "a:eu",
    ),
    "helm, with files of tools": (
        "ct.yaml c/a/Chart.yaml c/a/values.yaml c/a/examples/b/values.yaml",
        "a",
    ),
    "helm, with values beside it": ("a/Chart.yaml a/values.yaml values-prod.yaml", "a:prod"),
    "helm, with values elsewhere": (
        "c/a/Chart.yaml c/a/values.yaml deploy/values.prod.yaml envs/eu/values.yaml",
        "a:eu:prod",
    ),
    "nginx": ("nginx.conf mime.types conf.d/a.conf sites/a.conf", "nginx"),
    "go": ("go.mod config/config-eu.yml docker/metrics/scrape-local.yml", "app:eu"),
    "go, by profile": ("go.mod config/dev.yml config/local.yml", "app:dev:local"),
    "go-zero": ("user/api/etc/user-api.yaml user/rpc/etc/user.yaml", "user user-api"),
    "env": (".env .env.production .env.example .env.local", "app:production"),
    "env, by service": ("a/.env a/.env.eu b/.env", "a:eu b"),
    "rails": ("settings.yml settings/production.yml", "app:production"),
    "node": (
        "package.json config/default.json config/eu.yml config/custom-environment-variables.json",
        "app:eu",
    ),
}
#: The frameworks of the trees that have no typical file.
NAMED = {
    "folders of profiles": "plain",
    "go": "viper",
    "go, by profile": "viper",
    "go-zero": "plain",
    "rails": "rails",
}


@pytest.mark.parametrize("kind", TREES)
def test_a_foreign_tree_is_not_guessed_but_gets_a_manifest(kind):
    paths, expected = TREES[kind]
    with pytest.raises(InvalidInput, match=r"registry\.yaml"):
        read(empty(paths))
    assert outline(proposed(empty(paths), NAMED.get(kind, ""))) == expected


@pytest.mark.parametrize(
    ("paths", "framework"),
    [
        ("api/default.yaml web/eu.yaml", ""),
        ("application.yml a/a.yml k8s/b.yml", ""),
        ("a.yml a-dev.yml", "spring"),
        ("a/nginx.conf", "folders"),
    ],
)
def test_a_known_layout_keeps_its_meaning(paths, framework):
    assert proposed(empty(paths), framework).tree.places == read(empty(paths)).tree.places


@pytest.mark.parametrize(
    "paths",
    [
        "global.yml web/prod.json web/db/host",
        "web/web.properties jobs/application.yml",
        "git2consul.json web.properties",
        "main.go cmd/run.go",
    ],
)
def test_without_a_typical_file_the_user_must_name_the_framework(paths):
    with pytest.raises(InvalidInput, match="of no framework: set -framework"):
        proposed(empty(paths))


def test_the_summary_has_the_reason_the_applications_and_the_unused_files():
    files = empty("a/Chart.yaml a/values.yaml b/Chart.yaml b/values-eu.yaml values-prod.yaml")
    assert proposal_for(files)[1] == [
        "Took the directory for helm, because it has 'a/Chart.yaml'.",
        "a gets a/values.yaml",
        "b gets b/values-eu.yaml (profile eu)",
        "No application gets the values of a/Chart.yaml, b/Chart.yaml, values-prod.yaml",
    ]


@pytest.mark.parametrize(
    ("paths", "framework", "expected"),
    [
        ("A_GROUP/application-dev.yml A_GROUP/web-dev.yml", "", 2),
        ("dev/A_GROUP/web.yml prod/A_GROUP/web.yml", "", 1),
        ("auth/web-dev.yaml pay/my-pay-dev.yaml", "nacos", 1),
        ("config/application.yml config/web.yml", "spring", 2),
    ],
)
def test_springs_files_in_folders_get_search_paths(paths, framework, expected):
    with pytest.raises(InvalidInput, match="release init"):
        read(empty(paths))
    assert order(proposed(empty(paths), framework), "web", "dev") == paths.split()[:expected]


def test_a_named_framework_takes_only_its_own_files():
    files = empty("api/appsettings.json chart/Chart.yaml chart/values.yaml")
    with pytest.raises(InvalidInput, match=r"of dotnet .* and helm .*: set -framework"):
        proposed(files)
    assert outline(proposed(files, "helm")) == "chart"
    with pytest.raises(InvalidInput, match="no files of rails found"):
        proposed(files, "rails")
    with pytest.raises(InvalidInput, match="'ruby' is not a known framework: set -framework"):
        proposed(files, "ruby")


@pytest.mark.parametrize("framework", ["", "rails"])
def test_the_settings_of_rails_are_one_application(framework):
    stems = ["settings", "settings/production", "environments/production"]
    paths = [f"config/{stem}{suffix}" for suffix in (".yml", ".local.yml") for stem in stems]
    files = dict.fromkeys(["config/application.rb", "config/settings/test.yml", *paths], "")
    files |= {paths[0]: "db: {a: yes, b: [1]}", paths[1]: "db: {b: [2]}"}
    found = proposed(files, framework)
    assert outline(found) == "app:production:test"
    assert order(found, "app", "production") == paths
    assert values(found, "app", "production") == {"db": {"a": True, "b": [2]}}


def test_node_config_has_local_files_on_top():
    paths = "config/default.json config/eu.json config/local.json config/local-eu.json"
    found = proposed({"package.json": '{"name": "@acme/shop"}', **empty(paths)})
    assert order(found, "shop", "eu") == paths.split()


def test_dotnet_merges_in_its_dialect():
    found = proposed({"appsettings.json": '{"A": [1, 2]}', "appsettings.Eu.json": '{"a": [3]}'})
    assert values(found, "app", "Eu") == {"A": [3, 2]}


def test_dynaconf_replaces_what_is_not_marked():
    text = """
        [global]
        top = 1
        [default]
        a = {x = 1}
        b = {x = 1}
        c = {x = 1}
        d = [1]
        [PRODUCTION]
        top = 2
        A = {y = 2}
        b = {y = 2, dynaconf_merge = true}
        c__y = 2
        d = [2, "dynaconf_merge"]"""
    both = {"x": 1, "y": 2}
    expected = {"a": {"y": 2}, "b": both, "c": both, "d": [1, 2], "top": 1}
    assert values(proposed({"settings.toml": text}), "app", "production") == expected
    found = proposed({"settings.toml": f"dynaconf_merge = true{text}"})
    assert values(found, "app", "production") == expected | {"a": both}


def test_rails_has_shared_values_and_anchors():
    text = "shared: {a: yes}\ndefault: &d {b: 1}\ntest: {<<: *d}\nproduction: {c: 1}"
    found = proposed({"config/database.yml": text})
    assert values(found, "database", "test") == {"a": True, "b": 1}
    assert values(found, "database", "production") == {"a": True, "c": 1}


def test_dynaconf_unquotes_the_values_of_ini_files_and_we_evaluate_nothing():
    found = proposed(
        {"settings.ini": "[default]\na = 1\nb = 'x'\nc = @format {this.a}"}, "dynaconf"
    )
    assert values(found, "app") == {"a": "1", "b": "x", "c": "@format {this.a}"}
    assert found.warnings == ["settings.ini: @format is served as it is"]


def test_a_script_of_node_config_is_named_as_left_out():
    files = empty("package.json index.js config/default.json config/production.js")
    assert proposed(files).warnings[0].startswith("left out: config/production.js. ")


def test_each_folder_is_searched_but_the_resources_of_a_program():
    files = empty("c/order/a-dev.properties c/gate/b.yml app/src/main/resources/application.yml")
    assert proposal_for(files, "spring")[0].endswith("search_paths:\n  - c/gate\n  - c/order\n")


def test_the_summary_does_not_split_the_names_of_springs_files() -> None:
    paths = ["application.yml", "application-dev.yml", "api-gateway.yml", "web.yml"]
    assert propose_manifest(paths, {})[1][1:] == [
        "Each application gets application.yml, application-dev.yml (profile dev)",
        "web gets web.yml",
        "A client's name and profiles select among api-gateway.yml",
    ]
