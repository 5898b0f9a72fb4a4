"""Intervals, aggregates, filters, and the two output formats of metrics."""

import gc
import math

import pytest

from registry.agent.telemetry.metrics import SERIES_MAX, Aggregate, Metrics
from registry.agent.telemetry.prometheus import render
from registry.values.telemetry.metric_specs import gauge, timer


class Clock:
    def __init__(self) -> None:
        self.now = 1_000_000_000.0

    def __call__(self) -> float:
        return self.now


def make(**options: object) -> tuple[Metrics, Clock]:
    clock = Clock()
    metrics = Metrics(clock=clock, **options)  # type: ignore[arg-type]
    metrics.collectors.clear()
    return metrics, clock


def test_an_aggregate_computes_extremes_mean_and_deviation() -> None:
    row = Aggregate()
    for value in (2, 4, 4, 4, 5, 5, 7, 9):
        row.add(value)
    assert (row.count, row.lowest, row.highest, row.mean) == (8, 2, 9, 5)
    assert math.isclose(row.deviation, math.sqrt(32 / 7))
    assert (row.quantile(0.5), row.quantile(0.99)) == (5, 9)
    assert Aggregate().deviation == 0
    assert math.isnan(Aggregate().quantile(0.5))


def test_the_summary_shows_the_last_complete_interval() -> None:
    metrics, clock = make()
    metrics.count("rpc.query", 3)
    metrics.timer("kvs.apply").add(1.5)
    clock.now += 10
    metrics.count("rpc.query", 100)
    shown = metrics.summary()
    assert shown["Timestamp"] == "2001-09-09 01:46:40 +0000 UTC"
    assert shown["Counters"] == [
        {
            "Name": "consul.rpc.query",
            "Count": 1,
            "Rate": 0.3,
            "Sum": 3,
            "Min": 3,
            "Max": 3,
            "Mean": 3.0,
            "Stddev": 0.0,
            "Labels": {},
        }
    ]
    assert [row["Name"] for row in shown["Samples"]] == ["consul.kvs.apply"]


def test_a_counter_continues_in_the_next_interval() -> None:
    metrics, clock = make(filters=("-consul.odd",))
    counter = metrics.counter("rpc.query")
    unwanted = metrics.counter("odd")
    for _ in range(2):
        counter.add(1)
        unwanted.add(1)
        clock.now += 10
    metrics.current()
    assert [(row["Name"], row["Sum"]) for row in metrics.summary()["Counters"]] == [
        ("consul.rpc.query", 1)
    ]


def test_a_timer_continues_in_the_next_interval() -> None:
    metrics, clock = make()
    timer = metrics.timer("raft.commitTime")
    for _ in range(3):
        timer.add(1)
        clock.now += 10
    timer.add(5)
    clock.now += 10
    assert [row["Sum"] for row in metrics.summary()["Samples"]] == [5]
    assert "consul_raft_commitTime_count 4\n" in render(metrics)
    assert "consul_raft_commitTime_sum 8\n" in render(metrics)


def test_gauges_contain_the_host_and_keep_their_value() -> None:
    metrics, clock = make(host="n1")
    metrics.gauge("runtime.alloc_bytes", 7)
    clock.now += 1000
    gauge = {"Name": "consul.n1.runtime.alloc_bytes", "Value": 7, "Labels": {}}
    assert metrics.summary()["Gauges"] == [gauge]


@pytest.mark.parametrize(
    ("filters", "default", "kept"),
    [
        ((), True, ["consul.a.x", "consul.a.y", "consul.b"]),
        (("-consul.a",), True, ["consul.b"]),
        (("-consul.a", "+consul.a.x"), True, ["consul.a.x", "consul.b"]),
        (("+consul.b",), False, ["consul.b"]),
        (("+consul.a", "-consul.a"), True, ["consul.b"]),
    ],
)
def test_filters(filters: tuple[str, ...], default: bool, kept: list[str]) -> None:
    metrics, clock = make(filters=filters, filter_default=default)
    for name in ("a.x", "a.y", "b"):
        metrics.timer(name).add(1)
    clock.now += 10
    assert [row["Name"] for row in metrics.summary()["Samples"]] == kept


@pytest.mark.parametrize("rule", ["-consul.raft", "-consul.box.raft"])
def test_a_new_filter_hides_a_gauge_by_its_name_with_or_without_the_host(rule: str) -> None:
    metrics, _ = make(host="box")
    metrics.gauge("raft.last_index", 1)
    metrics.gauge("version", 1)
    metrics.set_filters((rule,), True)
    assert [row["Name"] for row in metrics.summary()["Gauges"]] == ["consul.box.version"]


def test_prometheus_gets_a_gauge_with_and_without_the_host() -> None:
    metrics, _ = make(host="box-1")
    metrics.gauge("server.isLeader", 1)
    values = [line for line in render(metrics).splitlines() if not line.startswith("#")]
    assert values == ["consul_box_1_server_isLeader 1", "consul_server_isLeader 1"]


def test_only_prometheus_shows_an_unknown_gauge_and_a_declared_series() -> None:
    metrics, _ = make()
    metrics.gauge("autopilot.healthy", math.nan)
    metrics.declare(["raft.apply"], ["kvs.apply"])
    assert not any(metrics.summary()[kind] for kind in ("Gauges", "Counters", "Samples"))
    lines = {"consul_autopilot_healthy NaN", "consul_raft_apply 0", "consul_kvs_apply_count 0"}
    assert lines <= set(render(metrics).splitlines())


def test_the_number_of_series_is_bounded() -> None:
    metrics, _ = make()
    for number in range(SERIES_MAX + 1):
        metrics.count("a", label=str(number))
    assert len(metrics.current().counters) == SERIES_MAX


def test_prometheus_text() -> None:
    metrics, _ = make()
    metrics.describe([gauge("raft.last_index", "index", "The last entry.")])
    metrics.describe([timer("http.METHOD.PATH", "A request.")])
    metrics.gauge("raft.last_index", 5)
    metrics.count("client.rpc", 2)
    metrics.timer("http.GET.v1.kv._", service='a"b').add(1.5)
    assert render(metrics) == (
        "# HELP consul_raft_last_index The last entry. Unit: index.\n"
        "# TYPE consul_raft_last_index gauge\n"
        "consul_raft_last_index 5\n"
        "# TYPE consul_client_rpc counter\n"
        "consul_client_rpc 2\n"
        "# HELP consul_http_GET_v1_kv__ A request. Unit: ms.\n"
        "# TYPE consul_http_GET_v1_kv__ summary\n"
        'consul_http_GET_v1_kv__{service="a\\"b",quantile="0.5"} 1.5\n'
        'consul_http_GET_v1_kv__{service="a\\"b",quantile="0.9"} 1.5\n'
        'consul_http_GET_v1_kv__{service="a\\"b",quantile="0.99"} 1.5\n'
        'consul_http_GET_v1_kv___sum{service="a\\"b"} 1.5\n'
        'consul_http_GET_v1_kv___count{service="a\\"b"} 1\n'
    )


def test_a_gauge_has_its_help_with_any_prefix_and_host() -> None:
    metrics = Metrics(prefix="own", host="web-1")
    metrics.describe([timer("http.METHOD.PATH", "A request."), gauge("http.size", "B", "A size.")])
    metrics.gauge("http.size", 1)
    for name in ("own_http_size", "own_web_1_http_size"):
        assert f"# HELP {name} A size. Unit: B.\n" in render(metrics)


def test_quantiles_cover_the_last_two_intervals() -> None:
    metrics, clock = make()
    metrics.timer("kvs.apply").add(7)
    clock.now += 10
    assert 'consul_kvs_apply{quantile="0.5"} 7\n' in render(metrics)
    metrics.timer("kvs.apply").add(3)
    clock.now += 10
    assert 'consul_kvs_apply{quantile="0.99"} 3\n' in render(metrics)
    clock.now += 1000
    assert 'consul_kvs_apply{quantile="0.5"} NaN\n' in render(metrics)
    assert "consul_kvs_apply_sum 10\nconsul_kvs_apply_count 2\n" in render(metrics)


def test_runtime_gauges_are_updated_when_metrics_are_read() -> None:
    gauges = {row["Name"]: row["Value"] for row in Metrics().summary()["Gauges"]}
    assert gauges["consul.runtime.alloc_bytes"] > 1_000_000
    assert gauges["consul.runtime.num_goroutines"] >= 1
    assert gauges["consul.runtime.malloc_count"] > gauges["consul.runtime.free_count"]
    gc.collect()
    gauges = {row["Name"]: row["Value"] for row in Metrics().summary()["Gauges"]}
    assert gauges["consul.runtime.total_gc_pause_ns"] > 0
