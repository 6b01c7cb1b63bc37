"""Examines running nodes and agents by their public API, and reports problems.

``gather.py`` sends the requests; everything else has no I/O.

Source: docs/operate/runbook.md, "Run the doctor".
"""
