"""Adapters: a module for each platform, which reads its documents into a SourceCall or SourcePart."""
