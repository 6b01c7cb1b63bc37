"""Proposes, describes and answers offers of agreements, for commands and web pages."""
