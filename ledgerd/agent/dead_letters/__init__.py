"""Dead letters: documents that could not become records, kept until the operator or the retention policy decides."""
