"""Builds the optional modules in ``ledger.compiled``. Everything else about the package is in ``pyproject.toml``."""

import os
import shutil
import sys
from pathlib import Path

from Cython.Build import cythonize
from Cython.Compiler.Errors import PyrexError as CythonError
from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.errors import BaseError, CCompilerError

sys.path.insert(0, str(Path(__file__).parent))

from ledger import compiled, view_generator

DIRECTIVES = {
    # A result that needs more than 64 bits raises OverflowError, and division rounds as in Python.
    "overflowcheck": True,
    "overflowcheck.fold": False,
    "cdivision": False,
    # A field of a missing part of a record raises AttributeError.
    "nonecheck": True,
    # Types come from the .pxd files, and local variables get those of their values.
    "annotation_typing": False,
    "infer_types": True,
    # Nothing inspects or pickles these modules, and they compile faster without.
    "binding": False,
    "auto_pickle": False,
}


class BuildCompiled(build_ext):
    """Builds all modules or none, always from the source, and then notes which source that was."""

    def run(self) -> None:
        """Build the modules; only warn if that fails, e.g. without a compiler."""
        directories = [Path(self.build_lib, "ledger/compiled"), *([compiled.DIRECTORY] if self.inplace else [])]
        for directory in directories:
            for path in [directory / compiled.STAMP, *directory.glob("*.so")]:
                path.unlink(missing_ok=True)
        digest = compiled.source_digest()
        self.force = True
        self.parallel = os.process_cpu_count()
        # The modules contain the paths of these files, so a random or absolute one would make every build differ.
        self.build_temp = "build/compiled"
        shutil.rmtree(self.build_temp, ignore_errors=True)
        Path(self.build_temp).mkdir(parents=True)
        try:
            super().run()
        except (BaseError, CCompilerError, CythonError) as error:
            self.warn(f"the rules stay uncompiled, so records take longer to check: {error}")
            self.extensions = []
            return
        for directory in directories:
            (directory / compiled.STAMP).write_text(digest)

    def build_extensions(self) -> None:
        """Generate the views, translate all modules to C, and compile that."""
        # This fails at once without a compiler or headers.
        probe = Path(self.build_temp, "probe.c")
        probe.write_text("#include <Python.h>\n#include <openssl/evp.h>\n")
        self.compiler.compile([str(probe)], output_dir=self.build_temp)
        Path(self.build_temp, "view_declarations.pxi").write_text(view_generator.generate_declarations())
        Path(self.build_temp, "view_readers.pxi").write_text(view_generator.generate_readers())
        translated = cythonize(
            self.extensions,
            build_dir=self.build_temp,
            include_path=[".", self.build_temp],
            compiler_directives=DIRECTIVES,
            quiet=True,
        )
        for extension, result in zip(self.extensions, translated, strict=True):
            extension.sources = result.sources
        super().build_extensions()


setup(
    cmdclass={"build_ext": BuildCompiled},
    ext_modules=[
        Extension(
            f"ledger.compiled.{name}",
            [source],
            libraries=["crypto"] if name == "hashes" else [],
            # The Python modules are no faster with -O2, which takes three times as long to build.
            extra_compile_args=["-O2" if source.endswith(".pyx") else "-Og", "-g0", "-w"],
        )
        for name, source in compiled.SOURCES.items()
    ],
)
