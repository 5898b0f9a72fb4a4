"""The endpoints of the core and of all features, for tests of rules that hold for each of them."""

from registry.http import app
from registry.http.extensions import http_hook
from registry.testing.api_server import make_facade

_agent = make_facade()

TABLES = app.tables_of(_agent.plugins.from_features(http_hook, _agent))
