"""The protobuf messages that the bridge reads and writes, with only the fields that it uses.

Only numbers and types reach the wire. So the fields of an instance are named as in the HTTP API,
and the library fills them from its JSON.
"""

from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, struct_pb2

#: A field is written NUMBER:NAME:TYPE, and TYPE defaults to string. `*` marks a list, and `%` a
#: map.
_MESSAGES: Final = {
    "Transfer": "1:id",
    "Transferred": "1:success:bool",
    "Subscribe": "1:topic:int64 2:name 3:token 4:index:uint64 5:datacenter 6:namespace"
    " 7:partition 8:peer 10:subject:Subject",
    "Subject": "1:name 2:namespace 3:partition 4:peer",
    "Event": "1:index:uint64 2:ends_snapshot:bool 3:resets:bool 4:batch:Batch 10:change:Change",
    "Batch": "1:events:*bytes",
    "Change": "1:removes:bool 2:instance:Instance",
    "Instance": "1:Node:Node 2:Service:Service 3:Checks:*Check",
    "Node": "1:ID 2:Node 3:Address 4:Datacenter 5:TaggedAddresses:%string 6:Meta:%string"
    " 7:Indexes:Indexes 10:Locality:Locality",
    "Service": "1:Kind 2:ID 3:Service 4:Tags:*string 5:Address 6:Meta:%string 7:Port:int64"
    " 8:Weights:Weights 9:EnableTagOverride:bool 11:Proxy:Proxy 12:Connect:Connect"
    " 14:Indexes:Indexes 15:TaggedAddresses:%Address 17:SocketPath 19:Locality:Locality"
    " 20:Ports:*Port",
    "Check": "1:Node 2:CheckID 3:Name 4:Status 5:Notes 6:Output 7:ServiceID 8:ServiceName"
    " 9:ServiceTags:*string 10:Definition:Definition 11:Indexes:Indexes 12:Type",
    "Definition": "1:HTTP 2:TLSSkipVerify:bool 3:Header:%Texts 4:Method 5:TCP 6:Interval:Duration"
    " 7:Timeout:Duration 8:DeregisterCriticalServiceAfter:Duration 9:OutputMaxSize:int64"
    " 10:ScriptArgs:*string 11:DockerContainerID 12:Shell 13:GRPC 14:GRPCUseTLS:bool 15:AliasNode"
    " 16:AliasService 17:TTL:Duration 18:Body 19:TLSServerName 20:H2PING 21:H2PingUseTLS:bool"
    " 22:DisableRedirects:bool 23:UDP 24:OSService 25:TCPUseTLS:bool 26:SessionName",
    "Indexes": "1:create:uint64 2:modify:uint64",
    "Duration": "1:seconds:int64 2:nanos:int64",
    "Texts": "1:texts:*string",
    "Locality": "1:Region 2:Zone",
    "Weights": "1:Passing:int64 2:Warning:int64",
    "Address": "1:Address 2:Port:int64",
    "Port": "1:Port:int64 2:Name 3:Default:bool",
    "Connect": "1:Native:bool",
    "Proxy": "1:DestinationServiceName 2:DestinationServiceID 3:LocalServiceAddress"
    " 4:LocalServicePort:int64 5:Config:google.protobuf.Struct 6:Upstreams:*Upstream"
    " 7:MeshGateway:Gateway 8:Expose:Expose 9:Mode 10:TransparentProxy:Transparent"
    " 11:LocalServiceSocketPath",
    "Upstream": "1:DestinationType 2:DestinationNamespace 3:DestinationName 4:Datacenter"
    " 5:LocalBindAddress 6:LocalBindPort:int64 7:Config:google.protobuf.Struct"
    " 8:MeshGateway:Gateway",
    "Gateway": "1:Mode",
    "Expose": "1:Checks:bool 2:Paths:*Path",
    "Path": "1:ListenerPort:int64 2:Path 3:LocalPathPort:int64 4:Protocol 5:ParsedFromCheck:bool",
    "Transparent": "1:OutboundListenerPort:int64 2:DialedDirectly:bool",
}


def _add_field(message: Any, number: str, name: str, kind: str = "string") -> None:
    label = "LABEL_REPEATED" if kind[0] in "*%" else "LABEL_OPTIONAL"
    if kind[0] == "%":  # a map is a list of pairs
        pair = message.nested_type.add(name=f"{name}Entry", options={"map_entry": True})
        _add_field(pair, "1", "key")
        _add_field(pair, "2", "value", kind[1:])
        kind = pair.name
    kind = kind.removeprefix("*")
    typed = {"type": f"TYPE_{kind.upper()}"} if kind.islower() else {"type_name": kind}
    message.field.add(name=name, number=int(number), label=label, **typed)


def _classes(*names: str) -> list[Any]:
    file = descriptor_pb2.FileDescriptorProto(
        name="bridge", syntax="proto3", dependency=[struct_pb2.DESCRIPTOR.name]
    )
    for name, fields in _MESSAGES.items():
        message = file.message_type.add(name=name)
        for field in fields.split():
            _add_field(message, *field.split(":"))
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(struct_pb2.DESCRIPTOR.serialized_pb)
    pool.Add(file)
    return [message_factory.GetMessageClass(pool.FindMessageTypeByName(name)) for name in names]


Subscribe, Event, Transfer, Transferred = _classes("Subscribe", "Event", "Transfer", "Transferred")


def event(**fields: Any) -> bytes:
    return bytes(Event(**fields).SerializeToString())
