"""The routes and jobs for incoming calls: the intake, imports, questions about sources, and rejected calls."""
