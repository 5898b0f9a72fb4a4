"""A self-check that tests a server's DNS by looking up `consul.service`."""

import dns.message
import dns.name

from registry.agent.caller import Caller
from registry.errors import RegistryError
from registry.features.dns.answerer import Answerer
from registry.features.dns.messages import DnsRequest
from registry.values.findings import Finding


async def dns_answers(caller: Caller) -> list[Finding]:
    """Return a finding if DNS fails. An empty answer is fine: ACLs may hide the service."""
    agent = caller.agent
    if not agent.config.listen_addresses("dns"):
        return []
    answerer = Answerer(agent, caller)
    tokens = agent.acl.tokens
    name = dns.name.from_text("consul.service", answerer.rules.domains[0])
    packet = dns.message.make_query(name, "A", id=0).to_wire()
    request = answerer.answer(packet, ("127.0.0.1", 0), over_tcp=False)
    assert isinstance(request, DnsRequest)  # a new answerer has no cached reply
    try:
        # Skip the lookup while ACL usage is recorded: it would count as a use of the DNS token.
        if not agent.config.acl.is_recording:
            await answerer.probe(request)
        await Caller.of(agent, tokens.dns).permissions()
    except RegistryError as error:
        text = f"DNS on {agent.node_name} answers SERVFAIL: {error}."
        remedy = (
            "Check that its token exists (acl.tokens.dns, else default), and that there is a "
            "leader."
        )
        return [Finding(severity="critical", text=text, remedy=remedy)]
    return []
