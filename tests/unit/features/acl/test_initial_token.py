"""The token from `acl.tokens.initial_management`."""

from support.access.guarded import Guarded


async def test_the_token_has_the_description_of_consul(agent: Guarded) -> None:
    text = "Initial Management Token"
    assert (await agent.ok("GET acl/token/self"))["Description"] == text
    assert [each["Name"] for each in await agent.ok("GET acl/list")] == [text]
