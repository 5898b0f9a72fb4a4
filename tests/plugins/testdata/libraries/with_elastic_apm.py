import elasticapm

from . import _common

client = elasticapm.Client(service_name="plugin", cloud_provider="none", api_request_time="1s")
elasticapm.instrument()


def use(_):
    client.begin_transaction("check")
    client.end_transaction("a run", "success")


registry_check_types = _common.check_hook("with_elastic_apm", use)
