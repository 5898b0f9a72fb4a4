"""`provider=aws`: the running EC2 instances or ECS tasks with a tag."""

import json
import os
from collections.abc import Iterator
from contextlib import closing
from typing import Any

from registry.hooks import DiscoveryFailed

from .common import (
    TIMEOUT_S,
    Arguments,
    fails_with,
    metadata,
    pages,
    unknown_arguments,
    validate_installed,
)

ARGUMENTS = (
    *("tag_key", "tag_value", "region", "addr_type", "service", "ecs_cluster", "ecs_family"),
    *("access_key_id", "secret_access_key", "session_token", "endpoint"),
)
#: The valid values of some arguments. The first is the default, and replaces an unknown value, as
#: in Consul.
CHOICES = {"service": ("ec2", "ecs"), "addr_type": ("private_v4", "public_v4", "public_v6")}


def validate(arguments: Arguments) -> list[str]:
    validate_installed("aws", "boto3", "boto3")
    if not {"tag_key", "tag_value"} <= arguments.keys():
        raise DiscoveryFailed("give tag_key and tag_value")
    warnings = unknown_arguments(arguments, ARGUMENTS)
    for name, choices in CHOICES.items():
        if arguments.get(name, choices[0]) not in choices:
            warnings.append(f"{name} is none of {', '.join(choices)}, so {choices[0]} is used")
    if arguments.get("service") != "ecs":
        names = [name for name in ("ecs_cluster", "ecs_family") if name in arguments]
        warnings += [f"{name} has no effect without service=ecs" for name in names]
    elif arguments.get("addr_type", "").startswith("public"):
        warnings.append("addr_type has no effect with service=ecs: private_v4 is used")
    if ("access_key_id" in arguments) != ("secret_access_key" in arguments):
        warnings.append("access_key_id and secret_access_key have an effect only together")
    return warnings


def discover(arguments: Arguments) -> list[str]:
    service = "ec2"
    find = _instances
    permissions = "ec2:DescribeInstances"
    if arguments.get("service") == "ecs":
        service = "ecs"
        find = _tasks
        permissions = "ecs:ListClusters, ListTasks and DescribeTasks"
    with (
        fails_with(f"check the network, the credentials, and that they allow {permissions}"),
        closing(_client(service, arguments)) as client,
    ):
        return [address for address in find(client, arguments) if address]


def _client(service: str, arguments: Arguments) -> Any:
    import boto3
    from botocore.config import Config

    session = boto3.Session()
    if {"access_key_id", "secret_access_key"} <= arguments.keys():
        keys = ("access_key_id", "secret_access_key", "session_token")
        session = boto3.Session(**{f"aws_{key}": arguments.get(key) for key in keys})
    region = (
        arguments.get("region")
        or _own_region()
        or os.environ.get("AWS_REGION")
        or session.region_name
    )
    if not region:
        raise DiscoveryFailed("the metadata of this machine names no region; give region")
    # Turn off the library's retries, since the agent retries the join itself.
    config = Config(
        connect_timeout=TIMEOUT_S, read_timeout=TIMEOUT_S, retries={"total_max_attempts": 1}
    )
    return session.client(service, region, endpoint_url=arguments.get("endpoint"), config=config)


def _own_region() -> str:
    """The region of this ECS task or EC2 instance, or ""."""
    if (url := os.environ.get("ECS_CONTAINER_METADATA_URI_V4")) and (
        task := metadata(f"{url}/task", {})
    ):
        return str(json.loads(task)["TaskARN"].split(":")[3])
    if os.environ.get("AWS_EC2_METADATA_DISABLED", "").lower() == "true":
        return ""
    url = os.environ.get("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://169.254.169.254").rstrip("/")
    lifetime = {"X-aws-ec2-metadata-token-ttl-seconds": "60"}
    token = metadata(f"{url}/latest/api/token", lifetime, "PUT")
    headers = {"X-aws-ec2-metadata-token": token} if token else {}
    document = metadata(f"{url}/latest/dynamic/instance-identity/document", headers)
    return str(json.loads(document)["region"]) if document else ""


def _pages(call: Any, token_name: str, **parameters: Any) -> Iterator[Any]:
    return pages(
        lambda token: call(**parameters, **({token_name: token} if token else {})),
        lambda page: page.get(token_name),
    )


def _instances(ec2: Any, arguments: Arguments, /) -> Iterator[str | None]:
    filters = [
        {"Name": f"tag:{arguments['tag_key']}", "Values": [arguments["tag_value"]]},
        {"Name": "instance-state-name", "Values": ["running"]},
    ]
    for page in _pages(ec2.describe_instances, "NextToken", Filters=filters, MaxResults=1000):
        for reservation in page["Reservations"]:
            for instance in reservation["Instances"]:
                yield from _addresses(instance, arguments.get("addr_type"))


def _addresses(instance: Any, addr_type: str | None) -> list[str | None]:
    if addr_type == "public_v6":
        interfaces = instance.get("NetworkInterfaces", ())
        return [each["Ipv6Address"] for one in interfaces for each in one.get("Ipv6Addresses", ())]
    return [instance.get("PublicIpAddress" if addr_type == "public_v4" else "PrivateIpAddress")]


def _tasks(ecs: Any, arguments: Arguments, /) -> Iterator[str | None]:
    tag = {"key": arguments["tag_key"], "value": arguments["tag_value"]}
    family = {"family": arguments["ecs_family"]} if "ecs_family" in arguments else {}
    for cluster in _clusters(ecs, arguments):
        # A page has at most 100 tasks, which is also the limit of `describe_tasks`.
        for page in _pages(ecs.list_tasks, "nextToken", cluster=cluster, **family):
            if arns := page["taskArns"]:
                tasks = ecs.describe_tasks(cluster=cluster, tasks=arns, include=["TAGS"])["tasks"]
                for task in tasks:
                    if task["desiredStatus"] == "RUNNING" and tag in task.get("tags", ()):
                        yield _task_address(task)


def _clusters(ecs: Any, arguments: Arguments) -> list[str]:
    if cluster := arguments.get("ecs_cluster"):
        return [cluster]
    return [arn for page in _pages(ecs.list_clusters, "nextToken") for arn in page["clusterArns"]]


def _task_address(task: Any) -> str | None:
    details = (each for one in task.get("attachments", ()) for each in one.get("details", ()))
    return next((each["value"] for each in details if each["name"] == "privateIPv4Address"), None)
