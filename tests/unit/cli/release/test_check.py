"""`release check`, which needs no agent."""

import json

import pytest

from support.inputs.working_copies import commit, git, write_files

FILES = {
    "config/web/default.yaml": "price: 19.90\npool: 5",
    "config/web/prod.yaml": "pool: 20",
    "config/web/schema.json": '{"properties": {"pool": {"maximum": 50}}}',
    "config/jobs/default.json": '{"n": 1}',
}


@pytest.fixture
def check(cli, tmp_path):
    write_files(tmp_path, FILES)
    return lambda *flags: cli("release", "check", "config", *flags)


def test_valid_files_pass_and_ignored_ones_are_left_out(check, tmp_path):
    write_files(tmp_path, {".gitignore": "local.yaml", "config/web/local.yaml": "["})
    result = check()
    assert result.status == 0
    assert "secrets, overrides and holds" in result.out
    assert "git ignores them: web/local.yaml" in result.err


def test_every_error_is_listed(check, tmp_path):
    profiles = {f"config/web/p{number}.yaml": "pool: 51" for number in range(12)}
    broken = {"config/jobs/default.json": '{\n"n" 1}', "config/jobs/eu.yaml": "a: 1\nb: ]"}
    write_files(tmp_path, profiles | broken)
    result = check()
    lines = result.err.splitlines()
    assert (result.status, result.out, len(lines)) == (1, "", 14)
    assert lines[0].startswith("Error! jobs: jobs/default.json: ")
    assert all("line 2" in line for line in lines[:2])
    assert all("web/schema.json: at /pool" in line for line in lines[2:])


def test_a_broken_shared_file_hides_no_other_broken_file(check, tmp_path):
    write_files(tmp_path, {"config/_shared/default.yaml": "a: [", "config/web/prod.yaml": "a: ["})
    report = json.loads(check("-format=json").out)
    shared, own = (error["Text"] for error in report["Errors"])
    assert not report["Valid"]
    assert "_shared/default.yaml" in shared
    assert own.startswith("web/prod.yaml")


def test_the_changes_since_a_commit_are_those_of_a_plan(check, registry, tmp_path):
    commit(tmp_path, {})
    git(tmp_path, "mv config/web config/checked")
    git(tmp_path, "rm -r config/jobs")
    commit(tmp_path, {})
    assert registry("release", "apply", "config", "-repository=checked").status == 0
    write_files(tmp_path, {"config/checked/default.yaml": "price: 20.50\npool: 5"})
    plan = registry("release", "plan", "config", "-repository=checked", "-format=json").out
    report = check("-since=HEAD", "-format=json").out
    assert "20.50" in report
    for field in "Changes", "Files":
        assert json.loads(report)[field] == json.loads(plan)[field]
    assert "~ price: 19.90 -> 20.50" in check("-since=HEAD").out
    assert "jobs has no files any more" in check("-since=HEAD^").err


def test_a_tracked_file_that_matches_gitignore_is_not_new(check, tmp_path):
    commit(tmp_path, {})
    commit(tmp_path, {"config/.gitignore": "prod.yaml"})
    assert "No changes since HEAD" in check("-since=HEAD").out


@pytest.mark.parametrize("before", [{"README": ""}, {"config/registry.yaml": "["}])
def test_a_commit_without_usable_files_makes_all_new(cli, tmp_path, before):
    commit(tmp_path, before)
    write_files(tmp_path, FILES | {"config/registry.yaml": ""})
    result = cli("release", "check", "config", "-since=HEAD")
    assert result.status == 0
    assert "+ pool: 20" in result.out


def test_markdown_keeps_values_in_their_code_block(check, tmp_path):
    commit(tmp_path, {})
    write_files(tmp_path, {"config/jobs/default.json": r'{"\n```\n# a": "````<img> @all"}'})
    lines = check("-since=HEAD", "-format=markdown").out.splitlines()
    start, end = (at for at, line in enumerate(lines) if line.startswith("```"))
    assert (lines[start], lines[end]) == ("`````text", "`````")
    assert "<img> @all" in "".join(lines[start:end])


def test_bad_arguments_get_one_line(check, cli, tmp_path):
    assert "not in a git repository" in check("-since=main").err
    commit(tmp_path, {})
    for result in check("-since=--all"), check("-since="), cli("release", "check", "absent"):
        assert (result.status, result.err.count("\n")) == (1, 1)


@pytest.mark.parametrize("path", ["web/default.yaml", "application.yml", "registry.yaml"])
def test_validate_names_the_command(cli, tmp_path, path):
    write_files(tmp_path, {f"config/{path}": "a: 1"})
    result = cli("validate", "config")
    assert result.status == 1
    assert "registry release check config" in result.err
    assert "data_dir" not in result.out + result.err


def test_validate_does_not_name_it_for_the_files_of_an_agent(cli, tmp_path):
    write_files(
        tmp_path, {"config/agent.json": '{"server": true}', "config/old/default.json": "{}"}
    )
    result = cli("validate", "config")
    assert "data_dir" in result.err
    assert "release check" not in result.err
