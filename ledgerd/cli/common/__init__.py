"""What several commands share: options, output, and how a program is built from its commands."""
