"""What a template prints of a registration's text, and what its conditions see."""

import random

import pytest

from registry.cli.template.jinja_sandbox import Sandbox
from registry.cli.template.queries import Node
from registry.cli.template.untrusted_text import untrusted
from support.runs.seeds import seed_from

EVIL = "a;b c\n}"


def rendered(tmp_path, source, text=EVIL):
    sandbox = Sandbox(tmp_path)
    text = untrusted(text)
    nodes = [Node(text, text, {text: text}), Node("plain", "::1", {})]
    output = sandbox.from_string(source).render(text=text, nodes=nodes, value="x; y")
    return output, sandbox.replaced


PRINTED = {
    "{{ text }}": "a_b_c__",
    '{{ "s " ~ text ~ ";" }}': "s a_b_c__;",
    '{{ "s " + text + ";" }}': "s a_b_c__;",
    '{{ "s %s;" % text }}': "s a_b_c__;",
    '{{ "s %(t)s;" % {"t": text} }}': "s a_b_c__;",
    '{{ "s %s;" | format(text) }}': "s a_b_c__;",
    '{{ "s {};".format(text) }}': "s a_b_c__;",
    '{{ "s {n.name};".format(n=nodes[0]) }}': "s a_b_c__;",
    '{{ nodes | map(attribute="name") | join(", ") }}': "a_b_c__, plain",
    '{{ nodes | join("; ", attribute="address") }}': "a_b_c__; ::1",
    '{{ "; ".join(nodes | map(attribute="name")) }}': "a_b_c__; plain",
    '{{ nodes | map(attribute="name") | map("upper") | first }}': "A_B_C__",
    "{{ text | upper | trim }}": "A_B_C__",
    "{{ text.title() }}": "A_B_C__",
    '{{ text.split(" ")[0] }} {{ text.partition(";")[2] }}': "a_b b_c__",
    "{{ text[1:4] }} {{ text | last }} {{ text | reverse }}": "_b_ _ __c_b_a",
    "{% for sign in text %}{{ sign }}{% endfor %}": "a_b_c__",
    "{{ text * 2 }}": "a_b_c__a_b_c__",
    "{{ [text] }} {{ nodes[0].meta }}": "['a_b_c__'] {'a_b_c__': 'a_b_c__'}",
    "{{ nodes[0].meta.values() }}": "['a_b_c__']",
    "{% for k, v in nodes[0].meta | dictsort %}{{ k }} {{ v }};{% endfor %}": "a_b_c__ a_b_c__;",
    '{{ (nodes[0].meta.keys() - ["x"]) | join(" ") }}': "a_b_c__",
    '{{ [namespace(t=text)] | join(attribute="t") }}': "a_b_c__",
    '{{ "s {0.t};".format(namespace(t=text)) }}': "s a_b_c__;",
    "{% macro m(t) %}s {{ t }};{% endmacro %}{{ m(text) }}": "s a_b_c__;",
    "{% set s %}s {{ text }};{% endset %}{{ s }}": "s a_b_c__;",
    '{% set ns = namespace(s="s") %}{% set ns.s = ns.s ~ " " ~ text %}{{ ns.s }}': "s a_b_c__",
    '{{ missing | default(text) }} {{ value | replace("y", text) }}': "a_b_c__ x; a_b_c__",
}


@pytest.mark.parametrize(("source", "output"), PRINTED.items())
def test_only_the_registrations_characters_are_replaced(tmp_path, source, output):
    text, replaced = rendered(tmp_path, source)
    assert text == output
    assert replaced


@pytest.mark.parametrize(
    ("source", "output"),
    [
        ("{{ text | tojson }}", r'"a;b c\n}"'),
        ('{{ ("<" ~ text) | tojson + "<" }}', r'"\u003ca;b c\n}"<'),
        ("{{ nodes[0] | tojson | length > 50 }} {{ nodes[1].meta | tojson }}", "true {}"),
        ("{{ text | safe }}", EVIL),
        ("{{ text | urlencode }}", "a%3Bb%20c%0A%7D"),
        (r'{{ text == "a;b c\n}" }} {{ ("x" ~ text).endswith("}") }}', "true true"),
        ('{{ text.split(";")[0] }} {{ text | length }}', "a 7"),
        (r'{{ text | replace(";b c\n}", "-b") }}', "a-b"),
        ('{{ value }} {{ value | upper ~ "!" }} {{ none }}', "x; y X; Y! null"),
    ],
)
def test_conditions_and_explicit_filters_get_the_exact_text(tmp_path, source, output):
    assert rendered(tmp_path, source) == (output, set())


@pytest.mark.parametrize(
    ("source", "output"),
    [
        ("a\n  {% if true %}\n  b\n  {% endif %}\nc\n", "a\n  b\nc\n"),
        ("{% if true %} \t\r\nb\r\n  {% endif %} ", "b\n"),
        (" {% if\n true %} {# why #}\nb\n{# a\nnote #}\n\n{% endif %}\n", "b\n\n"),
        ("server a{% if true %} backup{% endif %}\nserver b\n", "server a backup\nserver b\n"),
        ("a {# note #}\nb", "a \nb"),
        ("a:\n  {% if true %}b: 1{% endif %}\n", "a:\n  b: 1\n"),
        ("{% for n in [1, 2] %}{{ n }}{% endfor %}\nb", "12\nb"),
        ("a\n{%- for n in [1, 2] %}\n {{ n }}\n{%- endfor %}\nb", "a\n 1\n 2\nb"),
        ("{% if true -%}\n\n{% if true %}\na{% endif %}{% endif %}", "a"),
        ("{% raw %}\n {% if %}\n{% endraw %}\nb", " {% if %}\nb"),
    ],
)
def test_only_a_line_with_nothing_but_tags_leaves_no_line(tmp_path, source, output):
    assert rendered(tmp_path, source)[0] == output


def test_ordinary_text_is_printed_as_it_is(tmp_path):
    text = "[fe80::1]:80/café@a=b_c-d.e"
    assert rendered(tmp_path, "{{ text }}", text) == (text, set())


def test_no_chain_of_filters_prints_an_unsafe_character_of_the_text(tmp_path):
    """Jinja's filters add none of these characters by themselves."""
    rng = random.Random(seed_from("REGISTRY_TEMPLATE_SEED"))
    sandbox = Sandbox(tmp_path)
    names = sorted(sandbox.filters.keys() - {"tojson", "safe", "e", "escape", "random"})
    steps = [f"(%s | {name})" for name in names]
    steps += ["[%s]", "(%s ~ 1)", "%s[1:]", "%s.lower()", "%s.split('b')", "{'k': %s}", "%s[0]"]
    results = 0
    for _ in range(600):
        expression = "text"
        for step in rng.choices(steps, k=rng.randint(1, 3)):
            expression = step % expression
        try:
            output = sandbox.compile_expression(expression)(text=untrusted("a$b `c^"))
            output = str(sandbox.finalize(output))
        except Exception:  # most filters take only some types
            continue
        results += 1
        assert not set(output) & set("$`^"), expression
    assert results > 200


@pytest.mark.parametrize(
    "source", ["{{ text.__class__.__mro__ }}", "{{ '{0.__class__}'.format(text) }}"]
)
def test_a_template_cannot_reach_python(tmp_path, source):
    with pytest.raises(Exception, match="unsafe"):
        rendered(tmp_path, source)
