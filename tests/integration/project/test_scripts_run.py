"""Every benchmark and script runs at a tiny size. Their measurements are not checked."""

import os
import shutil
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import msgspec
import pytest
from benchmarks.__main__ import PARTS, full_name
from benchmarks.report import Figure
from benchmarks.scale import SMOKE_VARIABLE
from harness.earlier_releases import RELEASES, python_of
from harness.kafka_broker import why_no_broker
from harness.wan.network import unavailable_reason
from harness.warm_start import run_program

from tests.kits.unpacking import install_release

ROOT = Path(__file__).parents[3]
SCRIPTS = ROOT / "scripts"
NEEDS = {"explorer": ["chromium"], "call_setup": ["kamailio"], "browser_calls": ["chromium", "kamailio", "rtpengine"]}
BENCHMARKS = [
    pytest.param(module, marks=[pytest.mark.system(*NEEDS[module])] if module in NEEDS else [])
    for modules in PARTS.values()
    for module in modules
    # ceilings runs with the command itself; peers downloads and compiles other programs.
    if module not in {"ceilings", "peers"}
]
ALL_BENCHMARKS = ", ".join(module for modules in PARTS.values() for module in modules)

pytestmark = [pytest.mark.xdist_group("scripts")]


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    return os.environ | {
        "PYTHONPATH": os.pathsep.join([str(SCRIPTS), str(ROOT)]),
        "TMPDIR": str(tmp_path_factory.mktemp("b")),
        SMOKE_VARIABLE: "1",
    }


def run(environment, *command):
    done = subprocess.run(command, env=environment, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def run_warm(environment, *arguments):
    """Run Python as a copy of a process that has imported the project, and likewise the programs that it starts."""
    done = run_program(*arguments, environment=environment, folder=ROOT, timeout=600)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_the_command_prints_and_saves_its_figures(environment, tmp_path):
    full_size = {name: value for name, value in environment.items() if name != SMOKE_VARIABLE}
    file = tmp_path / "figures.json"
    file.write_text('{"receipt_ms": 3, "runs": {"receipts": {"keys": ["receipt_ms"]}}}')
    output = run(full_size, SCRIPTS / "bench", "ceilings", "--published", "--smoke", "--json", file, "--merge")
    assert "P-256 verification" in output
    figures = msgspec.json.decode(file.read_bytes())
    assert figures["ceiling_p256_verify_per_s"] > 0
    assert figures["receipt_ms"] == 3
    assert figures["runs"]["ceilings"]["size"] == "smoke"


@pytest.mark.parametrize("module", BENCHMARKS)
def test_a_benchmark_runs(environment, module):
    if module == "wholesale_cgrates" and shutil.which("cgr-engine") is None:
        pytest.skip("cgr-engine is not installed")
    if module in {"workers", "several_services"} and (reason := why_no_broker()):
        pytest.skip(reason)
    if module in PARTS["wan"] and (reason := unavailable_reason()):
        pytest.skip(reason)
    output = run_warm(environment, "-m", "benchmarks", "--child", module)
    assert msgspec.json.decode(output, type=list[Figure])


@pytest.mark.parametrize(
    ("version", "modules"),
    [
        ("1.0.0", "audit_chain, calls, dense, four_nodes, memory, overload, single_posts, single_records, way"),
        ("68334170", "partners, settle_follow, settle_scale, settle_seen, start_page, wholesale, wholesale_partners"),
        ("1.4.0", ALL_BENCHMARKS),
        ("1.5.0", ALL_BENCHMARKS),
        ("1.6.0", ALL_BENCHMARKS),
        ("1.7.0", ALL_BENCHMARKS),
        ("1.8.0", ALL_BENCHMARKS),
        ("1.9.0", ALL_BENCHMARKS),
    ],
    ids=["first", "68334170", "1.4.0", "1.5.0", "1.6.0", "1.7.0", "1.8.0", "1.9.0"],
)
def test_benchmarks_can_be_imported_on_an_earlier_release(environment, tmp_path, version, modules):
    """If one cannot, add the module that has moved to benchmarks/moved_modules.py."""
    release = install_release(RELEASES[version], tmp_path)
    names = ", ".join(map(full_name, modules.split(", ")))
    code = f"import benchmarks.__main__, {names}, ledgerd; print(ledgerd.__file__)"
    output = run(environment | {"PYTHONPATH": str(SCRIPTS)}, python_of(release), "-P", "-c", code)
    assert Path(output.strip()).is_relative_to(release)


def test_ledger_measurements_of_the_comparison_benchmark_run(environment):
    code = """if True:
        from benchmarks.comparisons import own_systems
        from benchmarks.rigs import traffic
        paths = traffic.prepare_records(2_000)
        assert own_systems.measure_four(list(traffic.read_batches(paths, 2_000)))
        assert own_systems.measure_one(paths, 2_000)
        assert own_systems.measure_intake()
    """
    run_warm(environment, "-c", code)


def test_every_module_of_the_scripts_can_be_imported():
    modules = [
        ".".join(path.relative_to(SCRIPTS).with_suffix("").parts)
        for path in SCRIPTS.rglob("*.py")
        if path.parent.name != "packaging" and not path.stem.startswith("__")
    ]
    assert len([import_module(module) for module in modules]) > 100


def test_a_simulation_runs(environment):
    assert "every invariant held" in run(environment, SCRIPTS / "simulate", "--seed", "1", "--slots", "2")


@pytest.mark.parametrize("name", ["bundle-jssip", "check-lowest", "docs", "lock", "package", "release", "sanitize"])
def test_a_script_that_downloads_or_compiles_has_valid_syntax(environment, name):
    run(environment, "bash", "-n", SCRIPTS / name)


@pytest.mark.parametrize("option", ["-h", "--help"])
@pytest.mark.parametrize(
    ("interpreter", "name", "first_words"),
    [
        ("sh", "bundle-jssip", "Makes ledgerd/explorer/vendor/jssip.js"),
        ("bash", "check-javascript", "Check the JavaScript"),
        ("bash", "lock", "Regenerate requirements.lock"),
        ("python", "make-tables", "Compute the G.107"),
    ],
)
def test_a_script_prints_its_help(environment, interpreter, name, first_words, option):
    program = sys.executable if interpreter == "python" else interpreter
    assert run(environment, program, SCRIPTS / name, option).startswith(first_words)


@pytest.mark.parametrize("name", ["make-reference", "make-devnet"])
def test_a_generator_starts_without_an_activated_venv(name):
    """Both import the project before they read their options."""
    plain = {key: value for key, value in os.environ.items() if key not in {"VIRTUAL_ENV", "PYTHONPATH"}}
    python_outside_venv = Path(sys.executable).resolve()
    assert run(plain, python_outside_venv, SCRIPTS / name, "--help").startswith(f"usage: {name}")


def test_release_library_check_script_runs(environment):
    run_warm(environment, SCRIPTS / "packaging" / "try_libraries.py")
