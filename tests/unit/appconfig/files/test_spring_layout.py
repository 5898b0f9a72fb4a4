"""Spring's layout. The expected orders are those of Spring Cloud Config Server 4.1."""

import itertools
import json

import pytest

from registry.appconfig.documents.configuration import merge
from registry.appconfig.documents.sources import Source
from registry.appconfig.documents.writer import property_sources
from support.inputs.directories import empty, order, read, served, values


def test_precedence():
    paths = """application.yaml application.yml application.properties shop.yml
        shop/application.yml shop/shop.yml application-prod.yml shop-prod.yml shop/shop-prod.yml
        application-dev.yml shop-dev.yml shop-dev.properties shop/application-dev.yml"""
    found = read(empty(f"{paths} shop-default.yml cart.yml"))
    assert order(found, "shop", "prod", "dev") == paths.split()
    assert order(found, "shop") == [*paths.split()[:6], "shop-default.yml"]
    assert order(found, "cart", "other") == [*paths.split()[:3], "cart.yml"]


def test_a_name_with_a_hyphen_is_both_an_application_and_a_profile():
    found = read(empty("web.yml web-aws.yml web-aws-eu.yml load-test.yml"))
    assert order(found, "web") == ["web.yml"]
    assert order(found, "web", "aws") == ["web.yml", "web-aws.yml"]
    assert order(found, "web", "aws-eu") == ["web.yml", "web-aws-eu.yml"]
    assert order(found, "web-aws", "eu") == ["web-aws.yml", "web-aws-eu.yml"]
    assert order(found, "load-test") == order(found, "load", "test") == ["load-test.yml"]


def test_each_name_gets_the_common_files_unless_the_manifest_lists_names():
    files = empty("application.yml web.yml")
    found = read(files)
    assert (found.tree.claims, found.tree.applications) == (("*",), ())
    assert order(found, "mail") == order(found, "application") == ["application.yml"]
    found = read(files, "applications: [mail, 'team-*']")
    assert (found.tree.claims, found.tree.applications) == (("mail", "team-*"), ("mail",))
    assert order(found, "mail") == order(found, "team-a") == ["application.yml"]
    assert order(found, "web") == []


def test_only_a_file_that_a_name_could_select_changes_its_content():
    files = empty("application.yml web.yml mail.yml mail/mail.yml")
    before = read(files).tree.content_of("web")
    others = {"mail.yml": "a: 1", "README.md": "a", "web2.yml": "[", "mail/logback.xml": ""}
    manifest = "rollout: {applications: {mail: {bake: 1m}}}"
    assert read(files | others, manifest).tree.content_of("web") == before
    assert read(files | {"web-eu.yml": ""}).tree.content_of("web") != before


def test_a_broken_file_stops_only_the_names_that_could_select_it():
    tree = read({"web.yml": "", "web-aws.yml": "a: [hunter2", "mail.yml": ""}).tree
    assert tree.stopped_names == ("web", "web-aws")
    (error,) = tree.content_of("web").errors
    assert error.startswith("web-aws.yml: ")
    assert "hunter2" not in error
    assert tree.content_of("web").errors_for(["aws"]) == [error]
    assert tree.content_of("web").errors_for([]) == tree.content_of("mail").errors == []
    assert read({"application.yml": "[", "web.yml": ""}).tree.stopped_names == ("*",)


@pytest.mark.parametrize("proof", [{"application.yml": ""}, {"mail.yml": "spring: {a: 1}"}])
def test_other_files_never_get_a_repository_refused(proof):
    junk = """package.json pom.xml compose.yml values.yaml 说明.yml a:b.txt a,b.yml a/schema.json
        a/src/main/resources/application.yml a/src/main/java/A.java k8s/a.yaml chart/Chart.yaml"""
    many = {f"data/{number}.sql": "" for number in range(3000)}
    found = read(dict.fromkeys(junk.split(), "{{") | many | {"a\n.yml": "", "web.yml": ""} | proof)
    assert order(found, "web")[-1] == "web.yml"
    assert not found.tree.content_of("web").errors


def test_imports():
    files = empty("application.yml web-prod.yml lib/db-prod.yml lib/pool.yml lib/mq.properties")
    files["lib/db.yml"] = "spring.config.import: [pool.yml, db.yml, ../application.yml]"
    files["web.yml"] = (
        "spring.config.import: optional:lib/db.yml, optional:lib/none.yml\n---\n"
        "spring.config: {activate.on-profile: eu, import: ./lib/mq.properties}"
    )
    found = read(files)
    base = ["application.yml", "web.yml", "lib/db.yml", "lib/pool.yml"]
    assert order(found, "web") == base
    assert order(found, "web", "eu") == [*base, "web.yml", "lib/mq.properties"]
    assert order(found, "web", "prod") == [*base, "web-prod.yml", "lib/db-prod.yml"]
    assert [each.path for each in found.tree.content_of("mail").files] == ["application.yml"]
    assert "'optional:lib/none.yml' is not followed" in found.warnings[0]
    assert read(files | {"lib/pool.yml": "["}).tree.stopped_names == ("web",)


@pytest.mark.parametrize("key", ["spring.config.activate.on-profile", "spring.profiles"])
@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("a", "a ab ac abc"),
        ("default", "-"),
        ("'!a'", "- b c bc"),
        ("[a, b]", "a b ab ac bc abc"),
        ("a, !b", "- a c ab ac abc"),
        ("a & (b | !c)", "a ab abc"),
        ("'!(a | b & c)'", None),
        ("'!(a | (b & c))'", "- b c"),
        ("a &", None),
        ("(a", None),
        ("a) | (b", None),
    ],
)
def test_documents_are_chosen_by_profile(key, expression, expected):
    files = {"web.yml": f"x: 0\n---\n{key}: {expression}\nx: 1"}
    found = read(files)
    if expected is None:
        assert "is no profile expression" in found.tree.content_of("web").errors[0]
        return
    sets = [each for size in range(4) for each in itertools.combinations("abc", size)]
    assert ["".join(it) or "-" for it in sets if values(found, "web", *it)["x"]] == expected.split()


def test_documents_override_in_the_order_of_their_file():
    found = read({"web.yml": "spring.profiles: a\nx: a\n---\nspring.profiles: b\nx: b"})
    assert values(found, "web", "b", "a")["x"] == "b"


def test_a_result_has_no_condition():
    found = read({"web.yml": "spring: {x: 1, config: {activate.on-profile: [a, b]}}"})
    assert values(found, "web", "a") == {"spring": {"x": 1}}


def test_the_client_gets_each_document_with_all_its_values():
    condition = "spring.config.activate.on-profile"
    web = f"{condition}: dev\nx: 2\n---\n{condition}: prod\nx: 3"
    found = read({"application.yml": "x: 1\ny: [a, b]", "web.yml": web, "web-prod.yml": ""})
    layers = found.tree.content_of("web").select(["prod"])
    sources = [Source(origin=it.path, document=found.documents[it.digest]) for it in layers]
    merged = merge([*sources, Source(origin="override", name="y[1]", value='"c"')])
    entries = json.loads(property_sources(merged))
    assert [(it["path"], it["document"], it["values"]) for it in entries] == [
        ("application.yml", None, {"x": 1, "y[0]": "a", "y[1]": "b"}),
        ("web.yml", 1, {condition: "prod", "x": 3}),
        ("", None, {"y[0]": "a", "y[1]": "c"}),
    ]


def test_the_order_of_imports_decides_before_that_of_profiles():
    files = empty("db.yml db-eu.yml mq.yml mq-prod.yml log.yml log-prod.yml tls.yml")
    files["web.yml"] = "spring.config.import: db.yml, mq.yml"
    files["web-eu.yml"] = "spring.config.import: log.yml, tls.yml, db.yml"
    expected = "web db mq web-eu log log-prod tls db-eu mq-prod"
    assert order(read(files), "web", "prod", "eu") == [f"{it}.yml" for it in expected.split()]


def test_groups_and_included_profiles():
    base = "spring.profiles: {include: log, group: {prod: [db, mq], db: prod}}"
    found = read({"a.yml": base, **empty("a-log.yml a-db.yml a-mq.yml a-prod.yml")})
    layers = found.tree.content_of("a").select(["prod"])
    assert order(found, "a", "prod") == ["a.yml", "a-prod.yml", "a-db.yml", "a-mq.yml", "a-log.yml"]
    assert [each.profile for each in layers] == ["", "prod", "prod", "prod", ""]
    assert order(found, "a") == ["a.yml", "a-log.yml"]


@pytest.mark.parametrize(
    "text",
    [
        "spring.profiles: prod",
        "spring.profiles: '!dev'",
        "spring.profiles.include: dev",
        "spring.profiles.group.prod: dev",
    ],
)
def test_the_file_of_a_profile_cannot_reach_another(text):
    found = read({"a.yml": "", "a-dev.yml": text})
    assert order(found, "a", "prod") == order(found, "a") == ["a.yml"]


def test_each_alternative_needs_the_permission_of_its_profile():
    layers = read({"a.yml": "spring.profiles: qa | prod"}).tree.content_of("a").layers
    assert [each.profile for each in layers] == ["qa", "prod"]


def test_whole_files():
    found = read(empty("a.yml logback.xml logback-dev.xml logback-prod.xml logback-eu.xml"))
    assert served(found, "a", "logback.xml", "qa") == "logback.xml"
    assert served(found, "a", "logback.xml", "eu") == "logback-eu.xml"
    assert served(found, "a", "logback.xml", "dev", "prod") == "logback-dev.xml"
    assert served(found, "a", "logback.xml", "default", "prod") == "logback.xml"
    assert served(found, "*", "a.yml") == "a.yml"
    assert served(found, "a", "a.yml") is served(found, "a", "") is None


def test_search_paths():
    paths = "common/application.yml env/prod/a.yml common/a-prod.yml"
    found = read(empty(f"{paths} env/dev/a-prod.yml"), "search_paths: [common, 'env/{profile}']")
    assert order(found, "a", "prod") == paths.split()


def test_properties_have_the_encoding_of_spring():
    files = {"a.properties": "x=é"}
    assert values(read(files), "a") == {"x": "Ã©"}
    assert "`encoding: utf-8`" in read(files).warnings[0]
    assert values(read(files, "encoding: utf-8"), "a") == {"x": "é"}


def test_names_in_capitals_are_not_spellings_of_each_other():
    found = read({"application.yml": "DB_URL: 1", "a.yml": "DBURL: 2"})
    assert values(found, "a") == {"DB_URL": 1, "DBURL": 2}


def test_whole_files_in_folders():
    found = read(empty("a.yml x.xml sql/init.sql sql/init-eu.sql b/b.yml b/x.xml b/y.xml"))
    assert (
        served(found, "a", "sql/init.sql") == served(found, "*", "sql/init.sql") == "sql/init.sql"
    )
    assert served(found, "a", "sql/init.sql", "eu") == "sql/init-eu.sql"
    assert served(found, "b", "x.xml") == "x.xml"
    assert served(found, "b", "y.xml") == served(found, "*", "b/y.xml") == "b/y.xml"
    assert served(found, "a", "y.xml") is None


@pytest.mark.parametrize(
    ("files", "warning"),
    [
        ({"config/a.yml": ""}, "no application gets the values of config/a.yml"),
        ({"b.yml": "", "a-keystore.p12": ""}, "can read a-keystore.p12"),
        ({".env": "F=${A}", "registry.yaml": "files: [{path: .env, app: a}]"}, "${A} is served"),
    ],
)
def test_surprises_get_a_warning(files, warning):
    assert warning in str(read(empty("application.yml a.yml") | files).warnings)


def paths_of(found, app):
    """Every file that the application can get, with any profile, whole or in an export."""
    return {each.path for each in found.tree.content_of(app).files}


@pytest.mark.parametrize(
    "manifest",
    [
        "applications: [shop, shop-admin]",
        "applications: ['*', shop-admin]",
        "applications: [shop, 'shop-admin*']",
        "rollout: {applications: {shop-admin: {bake: 1m}}}",
    ],
)
def test_the_file_of_a_listed_application_is_no_profile_of_another(manifest):
    shared = empty("application.yml application-admin.yml logback.xml shop-public.pem")
    own = empty("shop.yml shop-prod.yml shop-adm.yml shop/shop-admin.yml")
    other = empty("shop-admin.yml shop-admin-prod.properties shop-admin.json old/shop-admin.yml")
    found = read(shared | own | other, manifest)
    assert paths_of(found, "shop") == {*shared, *own}
    assert paths_of(found, "shop-admin") == {*shared, *other}


@pytest.mark.parametrize(
    ("app", "path", "manifest"),
    [
        ("application-api", "application-api.yml", ""),
        ("shop-admin", "conf/shop-admin.yml", "search_paths: [conf]"),
        ("shop-admin", "prod/shop-admin.yml", "search_paths: ['{profile}']"),
        ("mail", "mail/application.yml", "search_paths: ['{profile}', '{application}']"),
        ("shop-admin", "shop-admin-prod.yml", "files: [{path: '{app}-{profile}.yml'}]"),
        ("shop_ui", "shop_ui.yml", "files: [{path: '{app}.yml'}, {path: '{app}_{profile}.yml'}]"),
    ],
)
def test_no_pattern_makes_a_listed_application_a_profile(app, path, manifest):
    found = read(empty(f"shop.yml {path}"), f"applications: [shop, {app}]\n{manifest}")
    assert path in paths_of(found, app) - paths_of(found, "shop")


def test_an_import_brings_the_file_of_a_listed_application_only_by_its_name():
    files = empty("shop.yml shop-prod.yml shop-admin.yml shop-admin-prod.yml") | {
        "mail.yml": "spring.config.import: shop.yml",
        "audit.yml": "spring.config.import: shop-admin.yml",
    }
    found = read(files, "applications: [shop, shop-admin, mail, audit]")
    assert paths_of(found, "mail") == {"mail.yml", "shop.yml", "shop-prod.yml"}
    assert paths_of(found, "audit") == {"audit.yml", "shop-admin.yml", "shop-admin-prod.yml"}


def test_a_pattern_takes_no_profile_from_the_application_that_it_starts_with():
    found = read(empty("shop.yml shop-prod.yml"), "applications: [shop, 'shop-*']")
    assert order(found, "shop", "prod") == ["shop.yml", "shop-prod.yml"]


def test_a_folder_that_a_rule_names_keeps_its_files_to_itself():
    manifest = "files: [{path: web/web.yml, app: web, format: whole}]"
    tree = read(empty("application.yml web/web.yml web/conf/a.xml"), manifest).tree
    assert "web/conf/a.xml" in tree.content_of("web").digests
    assert "web/conf/a.xml" not in tree.content_of("jobs").digests
