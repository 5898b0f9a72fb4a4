"""The benchmark's report, from made-up figures, and its choice of rows and peer."""

from pathlib import Path
from xml.etree import ElementTree

import msgspec
import pytest

from benchmarks import picture, programs, tables
from benchmarks.__main__ import main
from benchmarks.goals import GOALS
from benchmarks.results import (
    Cost,
    Figures,
    Results,
    RowResult,
    ScaleResult,
    Setting,
    Spread,
    WideRow,
)
from benchmarks.rows import NAMES
from benchmarks.wide.jobs import FIRST

SETTING = Setting("registry 9", "Consul v8", "2 cores", ["yaml"], ["history"])
BROKEN = Figures(cpu_us=1, error="<500>")


def row(ours: list[float], peer: list[float]) -> RowResult:
    return RowResult([Figures(each) for each in ours], [Figures(each) for each in peer])


def results_of(setting: Setting = SETTING, /, **rows: RowResult) -> Results:
    return Results(setting, ["2030-01-01"], [2], rows)


def saved(results: Results, directory: Path) -> str:
    directory.mkdir()
    (directory / "results.json").write_bytes(msgspec.json.encode(results))
    return str(directory)


LINES = {
    "medians": ("dns_a_3", row([9, 10, 99], [1, 20, 21]), "2.00 | required: 2, met | 10.0 / 20.0"),
    "just missed": ("dns_a_3", row([1000], [1999]), "1.99 | required: 2, MISSED"),
    "a loss": ("put_10kb", row([40], [10]), "**0.25** | aim: 1, MISSED"),
    "no goal": ("put_cas", row([10], [30]), "3.00 |  |"),
    "one failed round": (
        "client_renew",
        RowResult([Figures(1), BROKEN, Figures(1)], [Figures(5)] * 3),
        "**FAILED** | required: 1, MISSED",
    ),
    "only has to pass": ("outage_cached_dns", row([20], [10]), "**0.50** | required: pass, met"),
    "in time": (
        "release_5000",
        RowResult([Figures(2, p99_ms=2000)], [Figures(1)]),
        "**0.50** | required: 2 s, met",
    ),
    "late": (
        "release_5000",
        RowResult([Figures(1, p99_ms=2001)], [Figures(2)]),
        "2.00 | required: 2 s, MISSED",
    ),
    "failed peer": ("put_cas", RowResult([Figures(1)], [Figures(error="x")]), "– (peer failed)"),
}


@pytest.mark.parametrize(("name", "figures", "cells"), LINES.values(), ids=LINES)
def test_a_line_of_the_table(name: str, figures: RowResult, cells: str) -> None:
    assert f"| `{name}` | {cells}" in tables.markdown(results_of(**{name: figures}))


def test_goals_name_rows_and_names_are_unique() -> None:
    assert GOALS.keys() <= set(NAMES)
    assert len(set(NAMES)) == len(NAMES)


def test_partial_runs_become_one_report(tmp_path: Path) -> None:
    first = results_of(dns_a_3=row([1] * 2, [8] * 2))
    first.scale = ScaleResult(2000, 100, spreads=[Spread("web", 2000, 7, [10, 20, 1500], 4, 5)])
    second = results_of(put_cas=row([2], [1]), dns_a_3=row([5], [5]))
    parts = saved(first, tmp_path / "a"), saved(second, tmp_path / "b")
    assert main(["--merge", *parts, f"--out={tmp_path}"]) == 0
    report = " ".join((tmp_path / "results.md").read_text().split())
    for text in (
        "registry 9 beside Consul v8",
        "plugins loaded: yaml. Hidden by REGISTRY_IGNORE_PLUGINS: history.",
        "The geometric mean beside Consul v8 is 2.00",
        "needs more CPU time in 1 of 2 rows: put_cas (0.50).",
        "| 1.0 / 8.0 | | | | 3 |",
        "| 2.0 / 1.0 | | | | 1 |",
        "| web | 2,000 | 7 | 3 | 20.0 | 1,500 | MISSED |",
    ):
        assert text in report
    failed = saved(results_of(put_cas=RowResult([BROKEN], [BROKEN])), tmp_path / "c")
    assert main(["--merge", failed, *parts, f"--out={tmp_path}"]) == 1  # a repeat hides no failure


def test_the_report_leads_with_medians_and_losses(tmp_path: Path) -> None:
    first = results_of(put_cas=row([2], [1]), acl_put=row([1], [3]), dns_a_3=row([1], [900]))
    first.skipped = {"etcd_put": "no etcd", "on_etcd_put": "no grpc"}
    second = results_of()
    second.etcd = {"etcd_put": row([4], [1])}
    second.etcd_version = "etcd 7"
    on_engine = Figures(10, cpu_us_by_agent={"s1": 7, "postgres": 3})
    second.engines = {"on_postgres_put": RowResult([on_engine], [Figures(5)])}
    parts = saved(first, tmp_path / "a"), saved(second, tmp_path / "b")
    assert main(["--merge", *parts, f"--out={tmp_path}"]) == 0
    text = " ".join((tmp_path / "results.md").read_text().split())
    assert text.startswith(
        "* Beside Consul v8, the median ratio is 3.00. "
        "The registry needs more CPU time in 1 of 3 rows: put_cas (0.50). "
        "* Beside etcd 7, the median ratio is 0.25. "
    )
    assert text.endswith("| `on_postgres_put` | **0.50** | 10.0 / 5.0 | | | 30% |")
    assert "| `etcd_put` | **0.25** |" in text
    assert "Skipped on_etcd_put: no grpc." in text
    assert "no etcd" not in text
    assert "put_cas" in (tmp_path / tables.PICTURE).read_text()


def test_the_page_gets_the_main_jobs_with_the_floor_and_the_wide_table(tmp_path: Path) -> None:
    results = results_of(get_200k=row([10, 20, 40], [9, 10, 12]))
    results.floor = {"bare_get": row([1], [100])}
    step = Figures(rate=100, p99_ms=9, cpu_us_by_agent={"s1": 1000, "s2 (leader)": 5200})
    results.sizing = {"sizing_raft": {1500: step}}
    page = tmp_path / "benchmarks.md"
    costs = {"ours": [Cost(1, 9), Cost(4, 9)], "peer": [Cost(2, 9), Cost(2, 9)]}
    results.wide = [WideRow("keys.tree", "HTTP", "5 keys", FIRST, costs)]
    titles = "The main jobs", "Each feature, at two sizes"
    page.write_text("".join(f"\n## {each}\n\nstale\n" for each in titles) + "\n## Next\n")
    part = saved(results, tmp_path / "a")
    assert main(["--merge", part, f"--out={tmp_path / 'c'}", f"--publish={page}"]) == 0
    jobs, _, wide = page.read_text().partition(titles[1])
    rest = (tmp_path / "c" / "results.md").read_text()
    assert "stale" not in jobs + wide
    assert "| a first read | 1 | 2.00 / 0.50 |" in wide
    assert "| `keys.tree` | HTTP | 1.0 / 4.0 |  | 4.0 | 2.0 / 2.0 | 2.00 / 0.50 |" in rest
    assert "| `keys` | 5 keys | 9 / 9 | 9 / 9 |" in rest
    assert wide.endswith("geometric mean is 1.00.\n\n## Next\n")
    assert "| Read one small key | `get_200k` | **0.50** | 0.30 to 0.90 | 20.0 / 10.0 |" in jobs
    assert "| `bare_get` | 100.00 | one round |" in jobs
    assert "the median ratio is 0.50" in rest  # the bare application does not count
    assert "| raft | 1,500 | 100 | 52% | 9.0 |" in rest


def test_runs_with_different_peers_are_not_merged(tmp_path: Path) -> None:
    other = results_of(msgspec.structs.replace(SETTING, peer="Consul v7"))
    parts = saved(results_of(), tmp_path / "a"), saved(other, tmp_path / "b")
    assert main(["--merge", *parts, f"--out={tmp_path}"]) == 2


def test_a_loss_is_as_long_as_the_inverse_win() -> None:
    failed = RowResult([BROKEN], [BROKEN])
    drawn = picture.svg(results_of(put_cas=row([8], [1]), acl_put=row([1], [8]), client_put=failed))
    boxes = ElementTree.fromstring(drawn).findall("{*}rect[@height='11']")
    (loss_x, loss), (win_x, win), (_, none) = (
        (float(box.attrib["x"]), float(box.attrib["width"])) for box in boxes
    )
    assert loss == win > none == 0
    assert loss_x + loss == pytest.approx(win_x)
    assert "FAILED" in drawn


def test_rows_are_chosen_by_patterns(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--list", "--only=required,put_c*", "--skip=*dns*,c*,pool_*,o*,get_*"]) == 0
    assert [line.split()[0] for line in capsys.readouterr().out.splitlines()] == [
        "list_folders",
        "put_cas",
        "release_5000",
        "lease_10000",
        "external_checks_2000",
    ]


def test_the_list_describes_each_row_and_job(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--list"]) == 0
    described = [line.split(maxsplit=1) for line in capsys.readouterr().out.splitlines()]
    assert [name for name, *text in described if not text] == []
    assert ["keys.tree.first", "HTTP, 1,000 keys, a first read"] in described


def test_without_consul_and_installer_the_error_says_what_to_do(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(programs.CONSUL_VARIABLE, raising=False)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(programs.MissingProgram, match="make bench VS="):
        programs.the_peer(None, tmp_path / "consul")
