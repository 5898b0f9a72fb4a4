"""The metrics of a plugin arrive among the agent's, and are bounded."""

import asyncio
import math
from collections.abc import Callable

import pytest

from registry.agent.telemetry.metrics import Metrics
from registry.agent.telemetry.prometheus import render
from registry.plugins.metrics import SAMPLES_MAX, SERIES_MAX, BufferedMetrics


async def exported(record: Callable[[BufferedMetrics], object]) -> list[str]:
    """Let a thread record values. Returns the lines about plugins that Prometheus then reads."""
    metrics = Metrics()
    await asyncio.to_thread(record, BufferedMetrics("my-plugin", metrics))
    await asyncio.sleep(0)  # in Python 3.14, awaiting a finished thread gives the loop no turn
    return [line for line in render(metrics).splitlines() if line.startswith("consul_plugin")]


async def test_values_have_the_prefix_of_the_plugin() -> None:
    def record(metrics: BufferedMetrics) -> None:
        metrics.count("sent", to="a", by="b")
        metrics.count("sent", 2, by="b", to="a")
        metrics.gauge("queue.length", 5)
        metrics.gauge("queue.length", 7)
        metrics.sample("took", 10)
        metrics.sample("took", 30)

    assert {
        'consul_plugins_my_plugin_sent{by="b",to="a"} 3',
        "consul_plugins_my_plugin_queue_length 7",
        "consul_plugins_my_plugin_took_sum 40",
        "consul_plugins_my_plugin_took_count 2",
    } <= set(await exported(record))


async def test_a_description_becomes_one_help_line() -> None:
    metrics = Metrics()
    buffered = BufferedMetrics("my-plugin", metrics)
    buffered.describe("sent", "messages", "Sent to\nC:\\chat.")
    buffered.count("sent")
    buffered.count("other")
    await asyncio.sleep(0)
    assert [line for line in render(metrics).splitlines() if "HELP consul_plugins" in line] == [
        r"# HELP consul_plugins_my_plugin_sent Sent to\nC:\\chat. Unit: messages."
    ]


async def test_series_beyond_the_limit_are_dropped_and_counted() -> None:
    def record(metrics: BufferedMetrics) -> None:
        for number in [*range(SERIES_MAX + 10), 0]:
            metrics.count("seen", user=str(number))

    lines = await exported(record)
    assert len(lines) == SERIES_MAX + 1
    assert 'consul_plugins_my_plugin_seen{user="0"} 2' in lines
    assert 'consul_plugin_metrics_dropped{plugin="my-plugin"} 10' in lines


async def test_samples_do_not_pile_up_while_the_agent_is_busy() -> None:
    metrics = Metrics()
    buffered = BufferedMetrics("mine", metrics)
    for _ in range(SAMPLES_MAX + 3):
        buffered.sample("took", 1)
    await asyncio.sleep(0)
    assert f"consul_plugins_mine_took_count {SAMPLES_MAX}\n" in render(metrics)
    assert 'consul_plugin_metrics_dropped{plugin="mine"} 3\n' in render(metrics)


async def test_the_value_of_a_label_is_cut_and_can_be_encoded() -> None:
    lines = await exported(lambda metrics: metrics.count("seen", key="\udc80" + "x" * 500))
    assert lines == [f'consul_plugins_my_plugin_seen{{key="?{"x" * 127}"}} 1']


MISUSES: dict[str, Callable[[BufferedMetrics], None]] = {
    "is not lower-case": lambda metrics: metrics.count("a b"),
    "cannot have a label 'name'": lambda metrics: metrics.count("a", name="x"),
    "more than 8 labels": lambda metrics: metrics.count("a", **dict.fromkeys("abcdefghi", "")),
    "cannot grow by -1": lambda metrics: metrics.count("a", -1),
    "cannot be inf": lambda metrics: metrics.gauge("a", math.inf),
    "cannot be nan": lambda metrics: metrics.sample("a", math.nan),
    "is a counter, not a gauge": lambda metrics: metrics.gauge("sent.total", 1),
}


@pytest.mark.parametrize("text", MISUSES)
async def test_a_mistake_raises_in_the_plugin(text: str) -> None:
    metrics = BufferedMetrics("mine", Metrics())
    metrics.count("sent_total")
    with pytest.raises(ValueError, match=text):
        MISUSES[text](metrics)
