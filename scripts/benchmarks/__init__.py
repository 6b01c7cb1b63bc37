"""What the project does in a second on this machine, beside what the machine can do. See docs/develop/benchmarks.md."""

from benchmarks import moved_modules

# Here, because the processes that a part spawns need it too.
moved_modules.install()
