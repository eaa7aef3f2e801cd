"""Tells schemathesis how bodies are written that are taken in lines."""

import json

import schemathesis


@schemathesis.serializer("application/x-ndjson")
def write(_: object, line: object) -> bytes:
    return json.dumps(line).encode()
