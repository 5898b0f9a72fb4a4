import os

os.environ.update(DD_INSTRUMENTATION_TELEMETRY_ENABLED="0", DD_REMOTE_CONFIGURATION_ENABLED="0")

import ddtrace.auto  # noqa: F401 - it reads the environment, and patches what it knows
from ddtrace.trace import tracer

from . import _common


def use(_):
    with tracer.trace("a run"):
        pass


registry_check_types = _common.check_hook("with_ddtrace", use)
