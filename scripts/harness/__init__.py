"""What demonstrations, benchmarks and tests share: synthetic records, and starting and watching processes."""

import os

# Their nodes have only synthetic records. Variables, because earlier releases refuse unknown options in a file.
os.environ.setdefault("LEDGERD_TOKEN_FOR_READING", "false")
# Their only networks are the namespaces that they make.
os.environ.setdefault("LEDGERD_API_ALLOW_PLAINTEXT", "true")
os.environ.setdefault("LEDGER_AGENT_API_ALLOW_PLAINTEXT", "true")
