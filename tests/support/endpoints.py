"""The endpoints of the core and of all features, for tests of rules that hold for each of them."""

from registry.http import app
from registry.testing.serving import make_facade

_agent = make_facade()

TABLES = (*app.TABLES, *_agent.plugins.from_features("registry_endpoints", agent=_agent))
