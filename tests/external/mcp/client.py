"""Connects with the installed version of `mcp`, lists the tools, makes the given calls, and prints what it got as JSON."""
import asyncio, contextlib, json, sys
from importlib.metadata import version

import mcp
from mcp.client.streamable_http import streamable_http_client

url, key, calls = sys.argv[1], sys.argv[2], json.loads(sys.argv[3])
headers = {"Authorization": f"Bearer {key}"}


@contextlib.asynccontextmanager
async def connect_2():
    import httpx2

    async with httpx2.AsyncClient(headers=headers, timeout=30) as http:
        async with mcp.Client(streamable_http_client(url, http_client=http)) as client:
            yield client, client.protocol_version


@contextlib.asynccontextmanager
async def connect_1():
    import httpx

    async with httpx.AsyncClient(headers=headers, timeout=30) as http:
        async with streamable_http_client(url, http_client=http) as (read, write, _), mcp.ClientSession(read, write) as client:
            yield client, (await client.initialize()).protocolVersion


async def main():
    async with connect_1() if version("mcp").startswith("1.") else connect_2() as (client, protocol):
        tools = [tool.name for tool in (await client.list_tools()).tools]
        results = [(await client.call_tool(**call)).model_dump(mode="json", by_alias=True, exclude_none=True) for call in calls]
    print(json.dumps({"protocol": protocol, "tools": tools, "results": results}))


asyncio.run(main())
