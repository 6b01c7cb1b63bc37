"""What demonstrations, benchmarks and tests share: synthetic records, and starting and watching processes."""

import os

# Their nodes have only synthetic records. A variable, because earlier releases refuse unknown options in a file.
# Tests of what users do remove it with the fixture token_for_reading.
os.environ.setdefault("LEDGERD_TOKEN_FOR_READING", "false")
