"""Spring's layout. The expected orders are those of Spring Cloud Config Server 4.1."""

import itertools
import re

import pytest

from registry.errors import InvalidInput
from support.inputs.directories import empty, order, outline, read, served, values


def test_precedence():
    paths = """application.yaml application.yml application.properties shop.yml
        shop/application.yml shop/shop.yml application-prod.yml shop-prod.yml shop/shop-prod.yml
        application-dev.yml shop-dev.yml shop-dev.properties shop/application-dev.yml"""
    found = read(empty(f"{paths} shop-default.yml cart.yml"))
    assert order(found, "shop", "prod", "dev") == paths.split()
    assert order(found, "shop") == [*paths.split()[:6], "shop-default.yml"]
    assert order(found, "cart", "other") == [*paths.split()[:3], "cart.yml"]


@pytest.mark.parametrize(
    ("paths", "expected"),
    [
        ("vets-service.yml api-gateway.yml README.md compose.yml", "api-gateway vets-service"),
        ("config-client-dev.properties", "config-client:dev"),
        ("a.yml a-eu.yml application-eu.yml", "a:eu"),
        ("a-dev.yml a-st.yml b-dev.yml b-st.yml", "a:dev:st b:dev:st"),
        ("a.yml a-prod.yml a-prod-db.yml a-db.yml", "a:db:prod:prod-db"),
        ("a.yml a-api.yml a-api-prod.yml", "a a-api:prod"),
        ("a/a.yml a/a-aws-dev.yml b/application-eu.yml", "a:aws-dev b:eu"),
    ],
)
def test_hyphens(paths, expected):
    assert outline(read(empty(paths))) == expected


@pytest.mark.parametrize(
    "paths", ["a.yml a-x.yml", "a.yml a-x-dev.yml", "application-service.yml vets-service.yml"]
)
def test_each_answer_to_the_question_about_a_name_works(paths):
    with pytest.raises(InvalidInput, match="may belong to") as raised:
        read(empty(paths))
    first, second = re.findall("`(.*?)`", str(raised.value))
    assert outline(read(empty(paths), first)) != outline(read(empty(paths), second))


def test_a_file_may_name_its_application():
    assert outline(read({"a.yml": "", "a-x.yml": "spring.application.name: a-x"})) == "a a-x"
    assert outline(read({"application.yml": "spring.application.name: a"})) == "a"


def test_applications_without_files_get_the_common_ones():
    with pytest.raises(InvalidInput, match="`applications: "):
        read(empty("application.yml"))
    assert order(read(empty("application.yml"), "applications: [a]"), "a") == ["application.yml"]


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
    if expected is None:
        with pytest.raises(InvalidInput, match=r"web\.yml: .* is no profile expression"):
            read(files)
        return
    found = read(files)
    sets = [each for size in range(4) for each in itertools.combinations("abc", size)]
    assert ["".join(it) or "-" for it in sets if values(found, "web", *it)["x"]] == expected.split()


def test_documents_override_in_the_order_of_their_file():
    found = read({"web.yml": "spring.profiles: a\nx: a\n---\nspring.profiles: b\nx: b"})
    assert values(found, "web", "b", "a")["x"] == "b"


def test_a_result_has_no_condition():
    found = read({"web.yml": "spring: {x: 1, config: {activate.on-profile: [a, b]}}"})
    assert values(found, "web", "a") == {"spring": {"x": 1}}


def test_groups_and_included_profiles():
    base = "spring.profiles: {include: log, group: {prod: [db, mq], db: prod}}"
    found = read({"a.yml": base, **empty("a-log.yml a-db.yml a-mq.yml a-prod.yml")})
    layers = found.contents["a"].select(["prod"])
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
    layers = read({"a.yml": "spring.profiles: qa | prod"}).contents["a"].layers
    assert [each.profile for each in layers] == ["qa", "prod"]


def test_whole_files():
    found = read(empty("a.yml logback.xml logback-dev.xml logback-prod.xml logback-eu.xml"))
    assert served(found, "a", "logback.xml", "qa") == "logback.xml"
    assert served(found, "a", "logback.xml", "eu") == "logback-eu.xml"
    assert served(found, "a", "logback.xml", "dev", "prod") == "logback-dev.xml"
    assert served(found, "a", "logback-prod.xml", "dev") is None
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


def test_a_whole_file_belongs_to_the_application_that_its_path_names():
    own = "b-dev.yml b.env b.key.pem b-prod.json b/logback.xml"
    found = read(empty(f"a.yml all.xml {own}"))
    assert {each.path for each in found.contents["a"].files} == {"a.yml", "all.xml"}
    assert {each.path for each in found.contents["b"].files} == {"all.xml", *own.split()}


@pytest.mark.parametrize(
    "paths", ["application.yml config/application.yml config/a.yml", "a-dev-eu.yml a-prod-eu.yml"]
)
def test_an_unclear_application_is_not_guessed(paths):
    with pytest.raises(InvalidInput, match="profile"):
        read(empty(paths))


@pytest.mark.parametrize(
    ("files", "warning"),
    [
        ({"a-x.yml": "", "registry.yaml": "{applications: [a, a-x], profiles: [x]}"}, "not both"),
        ({"b.yml": "", "a-keystore.p12": ""}, "can read a-keystore.p12"),
        ({"logback.xml": "${a}"}, "logback.xml keeps"),
        ({".env": "F=${A}", "registry.yaml": "files: [{path: .env, app: a}]"}, ".env keeps"),
    ],
)
def test_surprises_get_a_warning(files, warning):
    assert warning in str(read(empty("application.yml a.yml") | files).warnings)
