# Single checks that do not apply. Every other check of their scenarios must pass.
server:
  # It wants an answer to prompts/list, which server-stateless forbids without prompts: findings/mcp-conformance-needs-prompts.sh.
  - caching:sep-2549-prompts-list-caching-hints
  # They call the suite's own sample tools, such as test_missing_capability.
  - server-stateless:sep-2575-server-rejects-undeclared-capability
  - server-stateless:sep-2575-missing-capability-http-400
  - server-stateless:sep-2575-http-server-no-independent-requests-on-stream
  - server-stateless:sep-2575-server-no-log-without-loglevel
