"""Options, output, and how a program is built from its commands."""
